"""The API on whole nodes with real backups and snapshots, and a stand-in for the reader's guest."""

import io
import json
import random
import tarfile

import httpx
import pytest
import trio

from novacron.orchestration.backups.holds import HOLDS
from novacron.orchestration.component import Orchestration
from novacron.orchestration.saved_files import reader
from novacron.orchestration.saved_files.readers import Readers
from novacron.orchestration.sites.copies.records import COPIES
from novacron.system import unix_sockets
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.storage.nbd import Export
from tests.api.calling import on_record
from tests.api.conftest import node as node
from tests.api.conftest import pair as pair
from tests.api.nodes import Node
from tests.api.projects.teams import add_project, assert_like_nonexistent, call, other_id, token
from tests.api.vm_layer import create_vm, create_vm_with_data, ended
from tests.orchestration.saved_files.stand_in import file, folder, stand_in_readers
from tests.orchestration.sites.paired import paired_sites
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository
from tests.waiting import until

VOLUMES, FOLDER, DOWNLOAD = (f"/saved-files/{one}" for one in ("volumes", "folder", "download"))
MONDAY = {"vm": "web", "snapshot": "monday"}
MOTD = {"volume": "root", "path": "/etc/motd"}


@pytest.fixture
def readers(tmp_path, monkeypatch):
    isolate_restic(tmp_path, monkeypatch)
    monkeypatch.setattr(reader, "POLL_SECONDS", 0.05)
    with stand_in_readers() as world:
        yield world


async def back_up(node, tmp_path, *names):
    target = {"location": str(quick_repository(tmp_path / "vault")), "password": PASSWORD}
    await call(node, "POST", "/backup-targets", {"name": "vault", **target})
    tasks = [await call(node, "POST", f"/vms/{one}/backups", {"target": "vault"}) for one in names]
    return [task["result"]["backup"]["id"] for task in tasks]


async def snapshot(node, vm="web", name="monday"):
    await call(node, "POST", f"/vms/{vm}/snapshots", {"name": name})


async def opened(client, disks):
    response = await client.post(VOLUMES, json=disks | {"wait": 60})
    assert response.json().get("state") == "ready", response.text
    return response.json()


async def served_bytes(started, length):
    """Read the first disk as the reader's QEMU does."""
    async with await unix_sockets.connect(started.directory / "saved-0") as stream:
        return bytes(await (await Export.open_foreign(stream)).read(0, length))


async def test_any_node_lists_and_sends_the_files_of_a_backup(readers, pair, tmp_path):
    odd = b'<b>"caf\xe9"\r\n.html'
    readers.tree = folder({odd: file(b"<script>"), b"a": file(), b"z": file(b"last")})
    await create_vm(pair.b)
    [id] = await back_up(pair.b, tmp_path, "web")
    async with pair.a.client() as a, pair.b.client() as b:
        first = await opened(b, {"target": "vault", "source": "web"})
        assert first["disks"]["source"] == id
        cluster = pair.a.real[Orchestration].context.cluster
        await until(lambda: cluster.view(HOLDS))
        assert await opened(a, {"target": "vault", "source": "web"}) == first
        disks = {"target": "vault", "source": id, "volume": "root"}
        page = (await a.post(FOLDER, json=disks | {"limit": 1})).json()
        [name] = [one["name"] for one in page["entries"]]
        assert (name, page["total"]) == ('<b>"caf%E9"%0D%0A.html', 3)
        page = (await a.post(FOLDER, json=disks | {"cursor": page["next_cursor"]})).json()
        assert ([one["name"] for one in page["entries"]], page["next_cursor"]) == (["a", "z"], None)
        for client in (a, b):
            sent = await client.get(DOWNLOAD, params=disks | {"path": name})
            assert (sent.content, sent.headers["content-length"]) == (b"<script>", "8")
            assert sent.headers["content-type"] == "application/octet-stream"
            assert sent.headers["x-content-type-options"] == "nosniff"
            assert sent.headers["content-disposition"] == (
                'attachment; filename="_3Cb_3E_22caf_E9_22_0D_0A.html"; '
                "filename*=UTF-8''%253Cb%253E%2522caf%25E9%2522%250D%250A.html"
            )
            assert (await client.get(DOWNLOAD, params=disks | {"path": "/no"})).status_code == 404
            assert (await client.get(DOWNLOAD, params=disks | {"path": "/"})).status_code == 422
        sent = await a.get(DOWNLOAD, params=disks | {"path": "/", "format": "tar"})
        with tarfile.open(fileobj=io.BytesIO(sent.content)) as members:
            assert members.extractfile("files/z").read() == b"last"
        assert len(readers.started) == 1
        assert [vm["name"] for vm in (await pair.b.get("/vms"))["vms"]] == ["web"]

        refused = await a.delete(f"/backup-targets/vault/backups/{id}")
        task = await ended(pair.a, refused.json()["task"]) if refused.is_success else refused.json()
        assert "is open for reading single files" in json.dumps(task)
    for one, subject in ((pair.a, {"backup": id}), (pair.b, {"name": "web"})):
        audited = [record["details"] for record in on_record(one, "vm.files")]
        assert any(facts.items() >= (subject | {"path": name}).items() for facts in audited)


async def test_a_node_without_the_package_asks_another_or_names_it(
    readers, pair, tmp_path, monkeypatch
):
    lacking, check = {"a"}, Readers._check_node

    async def check_node(self, what):
        if self._node_name in lacking:
            raise VmUnavailableError(what, remedy="install novacron-file-reader")
        await check(self, what)

    monkeypatch.setattr(Readers, "_check_node", check_node)
    await create_vm(pair.a)
    await back_up(pair.a, tmp_path, "web")
    disks = {"target": "vault", "source": "web"}
    async with pair.a.client() as client:
        assert (await opened(client, disks))["node"] == "b"
        # A drain begins with this.
        await call(pair.b, "POST", "/node/cordon", {})
        cluster = pair.a.real[Orchestration].context.cluster
        await until(lambda: not readers.running and not cluster.view(HOLDS))
        assert "novacron-file-reader" in (await client.post(VOLUMES, json=disks)).text
        lacking.clear()
        assert (await opened(client, disks))["node"] == "a"


async def test_an_idle_reader_leaves_nothing_and_starts_again(readers, node, tmp_path, monkeypatch):
    await create_vm(node)
    [id] = await back_up(node, tmp_path, "web")
    host = node.real[Orchestration].host
    async with node.client() as client:
        disks = {"target": "vault", "source": id}
        await opened(client, disks)
        assert [vm.memory_bytes for vm in host.admission.holders()] == [384 * 2**20]
        with monkeypatch.context() as patch:
            patch.setattr(reader, "IDLE_SECONDS", 0)
            await until(lambda: not [*host.admission.holders()])
        assert not readers.started[0].directory.exists()
        assert (await client.get(DOWNLOAD, params=disks | MOTD)).content == b"hello\n"


async def test_a_failed_start_reaches_the_client_that_polls(readers, node):
    failing = trio.Event()

    async def boot():
        await failing.wait()
        raise VmConflictError("the guest has hung")

    readers.boot = boot
    await create_vm(node)
    await snapshot(node)
    async with node.client() as client:
        assert (await client.post(VOLUMES, json=MONDAY)).json()["state"] == "starting"
        failing.set()
        await until(lambda: readers.started and not readers.running)
        assert "the guest has hung" in (await client.post(VOLUMES, json=MONDAY)).text
        readers.boot = trio.lowlevel.checkpoint
        await opened(client, MONDAY)


async def test_a_file_that_fails_after_its_last_byte_does_not_look_whole(readers, pair):
    async def fail():
        raise VmConflictError("the file system is damaged")

    readers.tree = folder({b"big": file(bytes(2**20), fail)})
    await create_vm(pair.b)
    await snapshot(pair.b)
    for one in (pair.a, pair.b):
        async with one.client() as client:
            for format in ("file", "tar"):
                with pytest.raises(httpx.RemoteProtocolError):
                    query = {"volume": "root", "path": "big", "format": format}
                    await client.get(DOWNLOAD, params=MONDAY | query)


async def test_a_snapshot_is_served_until_it_is_deleted(readers, node):
    readers.tree = folder({b"endless": file(bytes(2**20), trio.sleep_forever, b"never")})
    await create_vm_with_data(node, data := random.Random(1).randbytes(8192))
    await snapshot(node)
    async with node.client() as client:
        await opened(client, MONDAY)
        await snapshot(node, name="tuesday")
        assert await served_bytes(readers.started[0], len(data)) == data
        query = MONDAY | {"volume": "root", "path": "endless"}
        async with client.stream("GET", DOWNLOAD, params=query) as response:
            await call(node, "DELETE", "/vms/web/snapshots/monday")
            with pytest.raises(httpx.RemoteProtocolError):
                await response.aread()
        await until(lambda: not readers.running)
        assert (await client.post(VOLUMES, json=MONDAY)).status_code == 404
        assert len(readers.started) == 1


async def test_a_round_of_another_sites_copy_is_served_until_it_is_discarded(readers, tmp_path):
    async with paired_sites(tmp_path) as ([main], [dr]):
        main, dr = Node(main.real), Node(dr.real)
        await create_vm_with_data(main, data := random.Random(1).randbytes(8192))
        await call(main, "POST", "/site-protections", {"site": "dr", "vms": ["web"]})
        cluster = dr.real[Orchestration].context.cluster
        await until(lambda: any(one.rounds for one in cluster.view(COPIES).values()), every=0.05)
        async with dr.client() as client, dr.client(await token(dr, "default")) as member:
            first = await opened(client, {"site_copy": "web"})
            assert await opened(client, first["disks"]) == first
            assert await served_bytes(readers.started[0], len(data)) == data
            assert (await member.post(VOLUMES, json={"site_copy": "web"})).status_code == 403
        await call(dr, "DELETE", "/site-copies/web")
        await until(lambda: not readers.running)
        assert len(readers.started) == 1


async def test_members_read_only_their_own_backups_also_of_deleted_vms(readers, node, tmp_path):
    for project in ("shop", "blog"):
        await add_project(project, node)
        await create_vm(node, f"{project}_web")
    own, foreign = await back_up(node, tmp_path, "shop_web", "blog_web")
    await call(node, "DELETE", "/vms/shop_web")
    async with (
        node.client() as admin,
        node.client(await token(node, "shop")) as member,
        node.client(await token(node, "shop", role="viewer")) as viewer,
    ):
        # A running reader is no way around the owner.
        await opened(admin, {"target": "vault", "source": foreign})
        body = {"target": "vault", "source": "REF"}
        await assert_like_nonexistent(member, "POST", VOLUMES, body, foreign, other_id(foreign))
        pinned = (await opened(member, {"target": "vault", "source": "web"}))["disks"]
        assert pinned["source"] == f"shop_{own}"
        query = {"target": "vault", "source": pinned["source"]} | MOTD
        assert (await member.get(DOWNLOAD, params=query)).content == b"hello\n"
        assert (await viewer.get(DOWNLOAD, params=query)).status_code == 403


async def test_members_cannot_take_the_last_reader(readers, node):
    for project in ("shop", "blog"):
        await add_project(project, node)
        await create_vm(node, f"{project}_web")
        for name in "xyz":
            await snapshot(node, f"{project}_web", name)
    booted = trio.Event()
    readers.boot = booted.wait
    async with (
        node.client() as admin,
        node.client(await token(node, "shop")) as shop,
        node.client(await token(node, "blog")) as blog,
    ):

        async def start(client, name, vm="web"):
            response = await client.post(VOLUMES, json={"vm": vm, "snapshot": name})
            return response.json().get("state") or (response.status_code, response.json()["detail"])

        assert [await start(shop, name) for name in "xy"] == ["starting"] * 2
        status, why = await start(shop, "z")
        assert (status, "project shop has 2 file readers" in why) == (429, True)
        assert await start(blog, "x") == "starting"
        assert "the members of projects have 3" in (await start(blog, "y"))[1]
        assert await start(admin, "z", "blog_web") == "starting"
        assert "this node has 4" in (await start(admin, "z", "shop_web"))[1]

        await until(lambda: len(readers.started) == 4)
        booted.set()
        await opened(shop, {"vm": "web", "snapshot": "x"})
        await opened(shop, {"vm": "web", "snapshot": "z"})
        assert (len(readers.started), len(readers.running)) == (5, 4)


async def test_an_administrators_reader_counts_for_the_member_who_uses_it(readers, node):
    await add_project("shop", node)
    await create_vm(node, "shop_web")
    for name in "xyz":
        await snapshot(node, "shop_web", name)
    readers.boot = trio.sleep_forever  # A reader that is starting is never idle.
    async with node.client() as admin, node.client(await token(node, "shop")) as member:

        async def statuses(client):
            bodies = ({"vm": "shop_web", "snapshot": name} for name in "xyz")
            return [(await client.post(VOLUMES, json=body)).status_code for body in bodies]

        assert await statuses(admin) == [200, 200, 200]
        assert await statuses(member) == [200, 200, 429]
        assert await statuses(admin) == [200, 200, 200]


async def test_a_reader_needs_free_memory(readers, node, monkeypatch):
    await create_vm(node)
    await snapshot(node)
    monkeypatch.setattr(reader.reader_vm, "MEMORY_BYTES", 2**50)
    async with node.client() as client:
        assert (await client.post(VOLUMES, json=MONDAY)).json()["code"] == "vm.capacity"


@pytest.mark.parametrize(
    "disks", [{}, {"vm": "web"}, MONDAY | {"target": "vault", "source": "web"}]
)
async def test_a_request_names_one_origin(node, disks):
    async with node.client() as client:
        response = await client.post(VOLUMES, json=disks)
    assert (response.status_code, "or vm and snapshot" in response.text) == (422, True)
