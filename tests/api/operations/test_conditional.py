"""ETag, If-Match and If-None-Match on real nodes: every operation that takes the header, and the races."""

from __future__ import annotations

import os
import tempfile
import time
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio

from novacron.api import forwarded, relayed
from novacron.api.operations.conditional import (
    CONDITIONAL_CHANGES,
    TAGGED_RESPONSES,
    gives_etag,
    takes_if_match,
)
from novacron.cluster.collections.service import Collections
from novacron.orchestration.component import Orchestration
from novacron.parsing.entity_tags import tag_of
from tests.api import vm_layer
from tests.api.grpc.client import connected, failure, waited
from tests.api.logins.directory.mock import mock_directory
from tests.api.logins.people import PASSWORD, Visitor, admin_of
from tests.api.logins.people import cheap_hashes as cheap_hashes
from tests.api.logins.people import patience as patience
from tests.api.nodes import Node, Pair, running
from tests.api.projects.teams import add_project, token, upload
from tests.api.routes import OPERATIONS
from tests.api.vm_layer import MIB, HeldTask, create_vm
from tests.identity_provider_profiles import SECRET, Standard, serving
from tests.orchestration.sites.paired import paired_sites
from tests.vm.backups.repositories import PASSWORD as VAULT_PASSWORD
from tests.vm.backups.repositories import isolate_restic, quick_repository
from tests.waiting import DEADLINE

STALE, STALE_CODE = f'"{tag_of("stale")}"', "api.stale_etag"
NEW = "If-None-Match"
"""In place of a tag, it sends that header."""
ROWS = {row.name: row for row in OPERATIONS}

_REFUSING = {
    "creates something": """
        vm.create vm.clone image.import network.create project.create user.add site.add site.join
        token.create account.token.create join_token.create transfer.start replica.clone
        backup.create backup.restore backup.restore_all alert.receiver.add trash.restore
        source.add source.import image.create""",
    "changes no configuration": """
        vm.pause vm.resume vm.exec vm.recover vm.name.release backup.attach backup.detach
        backup.give backup.verify backup.target.prune backup.target.unlock pool.check alert.test
        environment.refresh node.doctor certificate.renew task.cancel cluster.test cluster.scrub
        cluster.backup cluster.upload_backup provider.test.begin provider.test.finish directory.test
        login.password login.redirect.begin login.redirect.finish login.device.begin
        login.device.finish transfer.pause transfer.resume transfer.cancel transfer.limit
        source.scan vm.import.limit saved.volumes saved.folder
        ml.train ml.promote ml.rollback""",
    "concerns a node or many resources": """
        node.join node.remove node.cordon node.uncordon node.drain node.undrain node.address.set
        node.address.remove cluster.shutdown cluster.shutdown.cancel cluster.rebalance
        cluster.balancing.set cluster.cpu.set cluster.recover cluster.restore site.test site.switch site.promote site.migrate
        pool.give_up pool.accept pool.add_lvm pool.grow pool.unlock pool.restore pool.adopt""",
    "holds the VM only for its last step": "backup.replace vm.import.cancel",
    "only replaces credentials": """
        token.rotate account.token.rotate account.change backup.target.add pool.add
        pool.add_shared""",
    "removes what has no settings to edit": """
        token.revoke account.token.revoke user.token.revoke login.revoke certificate.revoke
        backup.delete backup.target.remove pool.remove replica.delete trash.purge site.discard
        alert.receiver.remove""",
}
REFUSING = {name for names in _REFUSING.values() for name in names.split()}


def test_every_change_either_checks_if_match_or_is_known_to_refuse_it() -> None:
    changes = {row.name for row in OPERATIONS if row.method != "GET" and row.dry_run != "always"}
    assert changes - CONDITIONAL_CHANGES.keys() == REFUSING
    assert [row.name for row in OPERATIONS if row.method == "PATCH" and row.name in REFUSING] == []


async def send(at: Visitor, name: str, tag: str | None = None, /, **fields: Any) -> httpx.Response:
    row = ROWS[name]
    rest = {key: value for key, value in fields.items() if key not in row.path_fields}
    query = "" if row.has_body else f"?{httpx.QueryParams(rest)}"
    route = f"{row.method} {row.path.format(**fields)}{query}"
    headers = {} if tag is None else {NEW: "*"} if tag == NEW else {"if-match": tag}
    return await at.send(route, rest if row.has_body else None, headers)


async def ok(at: Visitor, name: str, tag: str | None = None, /, **fields: Any) -> httpx.Response:
    response = await send(at, name, tag, **fields)
    assert response.is_success, (name, response.text)
    assert ("etag" in response.headers) == gives_etag(ROWS[name]), name
    if response.status_code == 202:
        await vm_layer.done(at.node, response)
    return response


async def etag(at: Visitor, path: str) -> str:
    response = await at.send(f"GET {path}")
    assert response.is_success, response.text
    return response.headers["etag"]


def assert_stale(response: httpx.Response) -> None:
    assert (response.status_code, response.json().get("code")) == (412, STALE_CODE), response.text


def assert_exists(response: httpx.Response) -> None:
    assert (response.status_code, response.json().get("code")) == (412, "api.exists"), response.text


async def create_once(at: Visitor, name: str, /, **fields: Any) -> httpx.Response:
    created = await ok(at, name, NEW, **fields)
    assert_exists(await send(at, name, NEW, **fields))
    return created


class Walk:
    """Makes each change of one resource with a stale tag, and then with the current one."""

    def __init__(self, at: Visitor, tag: str, **subject: Any) -> None:
        self.at, self.tag, self.subject = at, tag, subject
        self.seen: set[str] = set()

    async def __call__(self, name: str, /, *, same: bool = False, **fields: Any) -> None:
        """*same*: the change leaves the tag as it is."""
        fields = self.subject | fields
        assert_stale(await send(self.at, name, STALE, **fields))
        # That the earlier tag still fits shows that the refusal has changed nothing.
        response = await ok(self.at, name, self.tag, **fields)
        self.seen.add(name)
        tag = response.headers.get("etag")
        if "vm" in fields and name != "vm.delete":
            read = await etag(self.at, f"/vms/{fields['vm']}")
            assert tag in (None, read), name
            tag = read
        if tag is not None:
            assert (tag == self.tag) == same, name
            self.tag = tag
            await self._assert_reads_agree(name, fields)

    async def _assert_reads_agree(self, name: str, fields: dict[str, Any]) -> None:
        """Each single read that the change's fields can address has the tag, if it finds anything."""
        for row in OPERATIONS:
            is_read = row.method == "GET" and set(row.path_fields) <= fields.keys()
            if is_read and TAGGED_RESPONSES.get(row.answer) == CONDITIONAL_CHANGES[name]:
                read = await self.at.send(f"GET {row.path.format(**fields)}")
                assert read.status_code == 404 or read.headers["etag"] == self.tag, row.name

    def assert_covers(self, kind: str, *elsewhere: str) -> None:
        names = {name for name in ROWS if CONDITIONAL_CHANGES.get(name) == kind}
        assert names - self.seen == set(elsewhere)


async def walk_vm(admin: Visitor) -> None:
    web = await create_vm(admin.node)
    change = Walk(admin, await etag(admin, "/vms/web"), vm="web")
    await change("vm.edit", cpus=2)
    await change("vm.edit", cpus=2, same=True)
    await change("vm.stop", same=True)
    await change("vm.stop", force=True, same=True)
    for name in ("vm.snapshot", "vm.restore", "vm.revert", "vm.snapshot.delete"):
        await change(name, same=True, **{"name" if name == "vm.snapshot" else "snapshot": "s"})
    await change("vm.disk.add", name="data", size_bytes=MIB)
    assert_exists(await send(admin, "vm.disk.add", NEW, vm="web", name="data", size_bytes=MIB))
    await change("vm.disk.resize", disk="data", size_bytes=2 * MIB)
    await change("vm.disk.limit", disk="data", limit_iops=100)
    await change("vm.disk.move", disk="data", pool="fast")
    await change("vm.disk.remove", disk="data")
    for iso in ("one", "two"):
        await upload(admin.node, iso, "iso")
        await change("vm.cdrom.change", drive="cdrom", iso=iso)
    await change("vm.firmware.change", firmware="uefi")
    await upload(admin.node, "newer", "disk")
    await change("vm.rebuild", image="newer")
    mac = "52:54:00:00:00:01"
    await change("vm.nic.add", network="lan", mac=mac)
    await change("vm.nic.edit", nic=mac, limit_bits_per_second=10**8)
    await change("vm.firewall.add", traffic="tcp:22")
    await change("vm.firewall.remove", rule=1)
    added = await ok(admin, "vm.firewall.add", vm="web", traffic="tcp:80")
    change.tag = added.headers["etag"]
    await change("vm.firewall.rule.remove", rule_id=added.json()["rule_id"])
    await change("vm.firewall.edit", outbound="deny")
    for row in OPERATIONS:
        if row.method == "GET" and gives_etag(row) and set(row.path_fields) == {"vm"}:
            assert (await ok(admin, row.name, change.tag, vm="web")).headers["etag"] == change.tag
    await change("vm.firewall.edit", reset=True)
    await change("vm.nic.remove", nic=mac)

    # All wait behind a task, and then behind a change that has the same tag.
    held, tasks = await HeldTask.start(admin.node, [web["id"]]), []
    for name in ("vm.disk.add", "vm.start", "vm.restart", "vm.delete"):
        fields = {"name": "first", "size_bytes": MIB} if name == "vm.disk.add" else {}
        assert_stale(await send(admin, name, STALE, vm="web", **fields))
        tasks.append((await send(admin, name, change.tag, vm="web", **fields)).json()["task"])
    await held.finish()
    first, *others = [await vm_layer.ended(admin.node, task) for task in tasks]
    assert first["state"] == "done"
    assert [(one["state"], one["error"]["code"]) for one in others] == [("failed", STALE_CODE)] * 3
    # Or a second attempt would take the task's own change for someone else's.
    assert vm_layer.parts(admin.node).tasks.matching(first["id"])[0].if_match == ()
    change.tag = await etag(admin, "/vms/web")
    await change("vm.delete")
    change.assert_covers("VM", "vm.start", "vm.restart", "vm.migrate")

    await create_vm(admin.node)
    assert_stale(await send(admin, "vm.delete", change.tag, vm="web"))


async def walk_records(admin: Visitor) -> None:
    change = Walk(admin, await etag(admin, "/networks/lan"), network="lan")
    await change("network.edit", default=True)
    await change("network.delete")
    change.assert_covers("network")

    for name in ("image.delete", "cluster.image.delete"):
        await upload(admin.node, "base")
        change = Walk(admin, await etag(admin, "/images/base"), image="base")
        assert await etag(admin, "/cluster/images/base") == change.tag
        await change(name)

    created = await create_once(admin, "project.create", name="shop")
    change = Walk(admin, created.headers["etag"], project="shop")
    await change("project.edit", cpus=4)
    await change("project.rename", name="store")
    change.tag = await etag(admin, "/projects/store")
    await change("project.delete", project="store")
    change.assert_covers("project")
    await Walk(admin, await etag(admin, "/projects/default"))(
        "project.edit", project="default", vms=9
    )

    added = await create_once(admin, "user.add", name="ada", password=PASSWORD, role="viewer")
    await admin.log_in("ada")
    change = Walk(admin, added.headers["etag"], user="ada")
    await change("user.edit", role="operator")
    await change("user.reset", password=PASSWORD + "!")
    await change("grant.set", project="default", role="viewer")
    await change("grant.remove", project="default")
    await change("user.remove")
    change.assert_covers("user")

    assert_stale(await send(admin, "group.map", "*", group="ops", role="viewer"))
    mapped = await create_once(admin, "group.map", group="ops", role="viewer")
    change = Walk(admin, mapped.headers["etag"], group="ops")
    await change("group.map", role="operator")
    await change("group.unmap")

    await create_once(admin, "site.add", name="dr", storage_bytes=MIB)
    change = Walk(admin, await etag(admin, "/sites/dr"), site="dr")
    await change("site.edit", may_start=True)
    await change("site.revoke")

    change = Walk(admin, await etag(admin, "/cluster/data-network"))
    await change("cluster.data_network.set", subnet="127.0.0.0/8")
    assert_exists(await send(admin, "cluster.data_network.set", NEW, subnet="127.0.0.0/9"))
    await change("cluster.data_network.remove")

    with serving(Standard) as provider:
        client = {"issuer": provider.issuer, "client_id": "novacron", "client_secret": SECRET}
        assert_stale(await send(admin, "provider.set", "*", **client))
        await create_once(admin, "provider.set", **client)
        change = Walk(admin, await etag(admin, "/provider"))
        await change("provider.set", **client, label="ID")
        await change("provider.edit", label="Login")
        await change("provider.remove")

    with tempfile.TemporaryDirectory() as folder:
        async with mock_directory(Path(folder)) as directory:
            assert_stale(await send(admin, "directory.set", "*", **directory.request()))
            await create_once(admin, "directory.set", **directory.request())
            change = Walk(admin, await etag(admin, "/directory"))
            await change("directory.set", **directory.request(), label="Corp")
            await change("directory.edit", label="Office")
            await change("directory.remove")


async def refusals_and_spellings(admin: Visitor) -> None:
    tag = await etag(admin, "/vms/web")
    for spelling in ("*", f"W/{tag}", tag.strip('"'), f"{STALE}, {tag}"):
        await ok(admin, "vm.edit", spelling, vm="web", cpus=1)
    assert_stale(await send(admin, "vm.edit", "nonsense", vm="web", cpus=2))
    assert_stale(await send(admin, "vm.read", STALE, vm="web"))
    assert (await send(admin, "vm.edit", "*", vm="none", cpus=2)).status_code == 404
    refused = [
        await send(admin, "vm.edit", "", vm="web", cpus=2),
        await admin.send("PUT /images/upload?name=x&kind=disk", None, {"if-match": "*"}),
    ]
    refused += [
        await send(admin, row.name, "*", **dict.fromkeys(row.path_fields, "x"))
        for row in OPERATIONS
        if not takes_if_match(row) and row.name != "node.join"  # That needs a join token.
    ]
    for response in refused:
        assert response.status_code == 422, (response.url, response.text)
        assert response.json()["errors"][0]["where"] == "header.If-Match", response.url
    assert await etag(admin, "/vms/web") == tag

    for route, headers in (
        ("DELETE /vms/web", {NEW: "*"}),
        ("POST /projects", {NEW: tag}),
        ("POST /backup-schedules", {NEW: "*", "if-match": "*"}),
    ):
        [error] = (await admin.send(route, None, headers)).json()["errors"]
        assert error["where"] == "header.If-None-Match", route
    assert (await admin.send("GET /vms/web", None, {NEW: tag})).status_code == 200
    await create_once(admin, "vm.snapshot", vm="web", name="once")
    assert_exists(await send(admin, "vm.clone", NEW, vm="web", name="web"))


async def follow_the_guide(node: Node) -> None:
    page = await trio.Path(Path(__file__).parents[3], "docs/reference/api-changes.md").read_text()
    script = "\n".join(line for line in page.splitlines() if line.startswith("    "))
    given = {"NODE": node.real.url.removeprefix("http://"), "TOKEN": node.real.admin_token}
    ran = await trio.run_process(
        ["sh", "-ec", script], env=given | {"PATH": os.environ["PATH"]}, capture_stdout=True
    )
    assert ran.stdout.split() == [b"200", b"412"]
    assert (await node.get("/vms/web"))["description"] == "mine"


async def by_grpc(node: Node) -> None:
    async with connected(node) as client:
        bearer = client.options["metadata"]
        request = client.messages.VmReadRequest(vm="web")
        _, read = await waited(client.stub.VmRead.with_call, request, metadata=bearer)
        tag = dict(read.initial_metadata())["etag"]
        assert tag == await etag(admin_of(node), "/vms/web")
        client.options["metadata"] = [*bearer, ("if-match", tag)]
        assert (await client.call("VmEdit", vm="web", cpus=3)).cpus == 3
        status, _, trailers = await failure(client.call("VmEdit", vm="web", cpus=4))
        assert (status, trailers["novacron-code"]) == ("ABORTED", STALE_CODE)
        assert (await failure(client.call("VmPause", vm="web")))[0] == "INVALID_ARGUMENT"
        client.options["metadata"] = [*bearer, ("if-none-match", "*")]
        status, _, trailers = await failure(client.call("VmSnapshot", vm="web", name="once"))
        assert (status, trailers["novacron-code"]) == ("ABORTED", "api.exists")


@pytest.mark.slow
async def test_each_change_on_one_node_needs_the_current_tag(tmp_path: Path) -> None:
    (tmp_path / "fast").mkdir()
    settings = {"vm.pools": {"fast": str(tmp_path / "fast")}}
    async with running(tmp_path / "node", settings) as node:
        admin = admin_of(node)
        await create_once(admin, "network.create", name="lan", bridge="br0")
        await walk_vm(admin)
        await refusals_and_spellings(admin)
        await by_grpc(node)
        await follow_the_guide(node)
        await walk_records(admin)
        other = await create_vm(node, "other")
        paths = ("/vms/web", "/projects/default")
        before, tag = [await etag(admin, path) for path in paths], await etag(admin, "/vms/other")
        await HeldTask.start(node, [other["id"]])
        await send(admin, "vm.disk.add", vm="other", name="data", size_bytes=MIB)
        waiting = (await send(admin, "vm.delete", tag, vm="other")).json()["task"]
    async with running(tmp_path / "node", settings) as node:
        assert [await etag(admin_of(node), path) for path in paths] == before
        assert (await vm_layer.ended(node, waiting))["error"]["code"] == STALE_CODE


async def race(*calls: Any, lost: Any = assert_stale) -> None:
    """Make *calls* at once: one must win, and the others be stale."""
    responses: list[httpx.Response] = []

    async def make(call: Any) -> None:
        responses.append(await call())

    async with trio.open_nursery() as nursery:
        for call in calls:
            nursery.start_soon(make, call)
    winner, *losers = sorted(responses, key=lambda response: response.status_code)
    assert winner.is_success, winner.text
    for loser in losers:
        lost(loser)


async def race_to_commit(prefix: str, first: Any, second: Any, lost: Any = assert_stale) -> None:
    """Race two calls so that both have passed their check before either commits."""
    commit, arrived, both = Collections.commit, [], trio.Event()

    async def commit_together(self: Collections, expected: Any, changes: Any, **more: Any) -> Any:
        if any(prefix in change.key for change in changes):
            arrived.append(self)
            if len(arrived) == 2:
                both.set()
            await both.wait()
        return await commit(self, expected, changes, **more)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Collections, "commit", commit_together)
        await race(first, second, lost=lost)
    assert both.is_set()


async def agreed_etag(path: str, *readers: Visitor) -> str:
    """A node's copy of a cluster record follows a moment after the change."""
    with trio.fail_after(DEADLINE):
        while len(tags := {await etag(reader, path) for reader in readers}) > 1:
            await trio.sleep(0.02)
    return tags.pop()


@pytest.mark.slow
async def test_one_of_two_changes_wins_whichever_nodes_they_enter(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    await add_project("shop", pair.a, pair.b)
    await ok(admin_of(pair.a), "user.add", name="ada", role="admin", password=PASSWORD)
    await ok(admin_of(pair.a), "user.add", name="bob", password=PASSWORD)
    b = await Visitor(pair.b).log_in("ada")
    a = b.at(pair.a)
    await create_vm(pair.b, "shop_web")
    web, member = {"vm": "shop_web"}, Visitor(pair.a, await token(pair.a, "shop"))

    tag = await etag(b, "/vms/shop_web")
    assert tag == await etag(a, "/vms/shop_web") == await etag(member, "/vms/shop_web")
    await race(
        partial(send, a, "vm.edit", tag, **web, cpus=2),
        partial(send, b, "vm.edit", tag, **web, cpus=3),
        partial(send, member, "vm.edit", tag, **web, description="mine"),
    )
    await a_repeated_request_wins_over_its_stale_tag(a)
    await a_task_loses_to_an_edit_that_is_being_saved(pair, a, b)
    move = Walk(a, await etag(a, "/vms/shop_web"), **web)
    await move("vm.migrate", to="a", same=True)
    await a_running_vm_keeps_its_tag(move, pair.a)

    await ok(a, "network.create", name="lan", bridge="br0")
    tag = await agreed_etag("/networks/lan", a, b)
    await race_to_commit(
        "/networks/lan",
        partial(send, a, "network.edit", tag, network="lan", default=True),
        partial(send, b, "network.edit", tag, network="lan", trunk="10"),
    )
    # Node b is no voter, and passes these on.
    tag = await agreed_etag("/projects/shop", a, b, member)
    await race_to_commit(
        "/projects/shop",
        partial(send, a, "project.edit", tag, project="shop", cpus=8),
        partial(send, b, "project.edit", tag, project="shop", cpus=9),
    )
    tag = await agreed_etag("/users/bob", a, b)
    await race_to_commit(
        "/users/bob",
        partial(send, a, "user.edit", tag, user="bob", role="viewer"),
        partial(send, b, "grant.set", tag, user="bob", project="shop", role="viewer"),
    )
    await Walk(b, await etag(a, "/users/bob"))("user.edit", user="bob", role="operator")

    grant = {"user": "ada", "project": "shop"}
    await race_to_commit(
        "/users/ada",
        partial(send, a, "grant.set", NEW, **grant, role="viewer"),
        partial(send, b, "grant.set", NEW, **grant, role="operator"),
        assert_exists,
    )
    for at in (a, b):
        assert_exists(await send(at, "vm.create", NEW, name="shop_web", disk_bytes=MIB))
        assert_exists(await send(at, "vm.disk.add", NEW, **web, name="data", size_bytes=MIB))

    # As in b6d326f0, which looks an operation up by the name as it arrives.
    for module in (forwarded, relayed):
        monkeypatch.setattr(module, "IF_NONE_MATCH", "unknown:")
        monkeypatch.setattr(module, "IF_MATCH", "")
    for name, path, fields in (
        ("vm.edit", "/vms/shop_web", web | {"cpus": 4}),
        ("user.edit", "/users/bob", {"user": "bob", "disabled": True}),
    ):
        tag = await etag(a, path)
        assert "upgrade" in (await send(b, name, tag, **fields)).json()["remedy"]
        assert await etag(a, path) == tag
        await ok(b, name, **fields)
    assert "upgrade" in (await send(b, "grant.set", NEW, **grant, role="viewer")).json()["remedy"]


async def a_running_vm_keeps_its_tag(change: Walk, node: Node) -> None:
    """The VM is on *node*. It has no OS, and so ignores a graceful shutdown."""
    await change("vm.start", same=True)
    await change("vm.edit", memory_bytes=128 * MIB)  # Waits for the restart.
    await change("vm.migrate", to="b", same=True)
    await change("vm.restart", force=True, same=True)
    await change("vm.migrate", to="a", same=True)

    at, web = change.at, change.subject
    stop = (await send(at, "vm.stop", **web, timeout=3600)).json()["task"]
    add = await send(at, "vm.disk.add", **web, name="data", size_bytes=MIB)
    # Each would power the guest off at once, and then fail as stale behind the new disk.
    for name in ("vm.delete", "vm.restart"):
        refused = await send(at, name, change.tag, **web, force=True)
        assert refused.status_code == 409, refused.text
        assert "vm.disk.add" in refused.text
    assert (await node.get(f"/tasks/{stop['id']}"))["state"] in ("waiting", "running")
    await ok(at, "vm.stop", **web, force=True)
    await vm_layer.done(node, add)


async def a_repeated_request_wins_over_its_stale_tag(at: Visitor) -> None:
    headers = {"if-match": await etag(at, "/vms/shop_web"), "idempotency-key": "first"}
    edit = partial(at.send, "PATCH /vms/shop_web", {"description": "once"})
    for replayed in ("false", "true"):
        assert (await edit(headers)).headers["idempotent-replayed"] == replayed
    assert_stale(await edit(headers | {"idempotency-key": "second"}))


async def a_task_loses_to_an_edit_that_is_being_saved(pair: Pair, a: Visitor, b: Visitor) -> None:
    inventory, tag = pair.b.real[Orchestration].host.inventory, await etag(b, "/vms/shop_web")
    save, saving, queued = inventory._save_and_cache_vms, trio.Event(), trio.Event()

    async def save_late(*arguments: Any) -> None:
        saving.set()
        await queued.wait()
        await save(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(inventory, "_save_and_cache_vms", save_late)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(ok, b, "vm.edit", tag, vm="shop_web", description="first"))
            await saving.wait()
            task = (await send(a, "vm.delete", tag, vm="shop_web")).json()["task"]
            while task["state"] == "waiting":
                task = await pair.b.get(f"/tasks/{task['id']}?version={task['version']}&wait=20")
            queued.set()
    assert (await vm_layer.ended(pair.a, task))["error"]["code"] == STALE_CODE


@pytest.mark.slow
async def test_a_schedule_needs_the_current_tag(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    isolate_restic(tmp_path, monkeypatch)
    admin, location = admin_of(node), str(quick_repository(tmp_path / "vault"))
    await create_once(
        admin, "backup.target.add", name="vault", location=location, password=VAULT_PASSWORD
    )
    await add_project("shop", node)
    member = Visitor(node, await token(node, "shop"))
    not_soon = time.strftime("%H:%M", time.localtime(time.time() + 12 * 3600))
    fields = {"name": "shop_nightly", "target": "vault", "at": not_soon, "all": True}
    for at in (admin, member):
        assert_stale(await send(at, "backup.schedule.set", "*", **fields))
    tag = (await create_once(member, "backup.schedule.set", **fields)).headers["etag"]
    assert_exists(await send(admin, "backup.schedule.set", NEW, **fields))
    change = Walk(member, tag)
    await change("backup.schedule.set", **fields, keep_last=2)
    change.at = admin  # Theirs takes the place of the members'.
    await change("backup.schedule.set", **fields, keep_last=3)
    await change("backup.schedule.pause", schedule="shop_nightly")
    await change("backup.schedule.resume", schedule="shop_nightly")
    await race_to_commit(
        "/backup-schedules/",
        partial(send, admin, "backup.schedule.set", change.tag, **fields, keep_last=4),
        partial(send, admin, "backup.schedule.pause", change.tag, schedule="shop_nightly"),
    )
    change.tag = (await ok(admin, "backup.schedule.set", "*", **fields)).headers["etag"]
    await change("backup.schedule.delete", schedule="shop_nightly")
    create = partial(send, admin, "backup.schedule.set", NEW, **fields)
    await race_to_commit("/backup-schedules/", create, create, assert_exists)
    change.assert_covers("backup schedule")


@pytest.mark.slow
async def test_a_protection_needs_the_current_tag(tmp_path: Path) -> None:
    async with paired_sites(tmp_path, main=2) as (nodes, _):
        a, b = (admin_of(Node(node.real)) for node in nodes)
        named = {"site": "dr", "protection": "gold"}
        assert_stale(await send(a, "site.protect", "*", **named, tags=["gold"]))
        created = await create_once(a, "site.protect", **named, tags=["gold"])
        change = Walk(b, created.headers["etag"], **named)
        await change("site.protect", every_seconds=600)
        await race_to_commit(
            "/site-protections/",
            partial(send, a, "site.protect", change.tag, **named, every_seconds=700),
            partial(send, b, "site.protect", change.tag, **named, every_seconds=800),
        )
        change.tag = (await ok(a, "site.protect", "*", **named, every_seconds=60)).headers["etag"]
        unnamed = await send(a, "site.unprotect", change.tag, site="dr", tags=["gold"])
        assert unnamed.status_code == 422
        await change("site.unprotect")
