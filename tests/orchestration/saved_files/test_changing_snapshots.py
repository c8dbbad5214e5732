"""The real reader on the snapshot of a VM that runs, writes and is rolled back meanwhile."""

import contextlib
import json
import random
import subprocess

import httpx
import pytest
import trio

from guest.file_reader.build import build
from novacron.orchestration.component import Orchestration
from novacron.orchestration.storage.ceph.component import Ceph
from tests.api.nodes import running
from tests.api.projects.teams import call
from tests.api.vm_layer import create_vm, done
from tests.orchestration.replicas import write
from tests.orchestration.saved_files.test_requests import DOWNLOAD, FOLDER, opened, snapshot
from tests.orchestration.storage.lvm.nodes import lun_with_hosts
from tests.vm.launching import nothing_left
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

MONDAY = {"vm": "db", "snapshot": "monday"}
FILES = {name: random.Random(name).randbytes(2**20) for name in "abcd"}
"""Each is read once, so that none comes from the reader's cache."""


@pytest.fixture(scope="module")
def disk(tmp_path_factory):
    build(print)
    root = tmp_path_factory.mktemp("disk")
    (root / "tree").mkdir()
    for name, data in FILES.items():
        (root / "tree" / name).write_bytes(data)
    subprocess.run(["mke2fs", "-qt", "ext4", "-d", root / "tree", root / "raw", "16M"], check=True)
    return (root / "raw").read_bytes()


@pytest.fixture
async def node(tmp_path):
    async with contextlib.AsyncExitStack() as afterwards, running(tmp_path / "node") as made:
        # Ceph's worker process would outlive the test, and a running node starts it again.
        afterwards.push_async_callback(made.real[Ceph].close_pools)
        yield made


@contextlib.asynccontextmanager
async def running_db(node, disk, pool):
    """Yield a client of the node, whose VM db has the snapshots sunday and monday."""
    with nothing_left(node.directory):
        async with node.client() as client:
            upload = f"/images/upload?name=base&kind=disk&pool={pool}"
            await done(node, await client.put(upload, content=disk))
            await create_vm(node, "db", image="base", start=True, pool=pool)
            for name in ("sunday", "monday"):
                await call(node, "POST", "/vms/db/snapshots", {"name": name, "memory": False})
            yield client


async def fetched(client, name):
    response = await client.get(DOWNLOAD, params=MONDAY | {"volume": "root", "path": name})
    return response.content == FILES[name] or response.text[:300]


async def check_reading_beside_changes(node, client):
    host = node.real[Orchestration].host
    await opened(client, MONDAY)
    readers = [*host.hypervisor.launcher.run_root.glob("reader-*")]
    await write(host, "write -P 1 0 16M")
    assert await fetched(client, "a") is True
    await snapshot(node, "db", "tuesday")
    await call(node, "POST", "/vms/db/restore", {"snapshot": "monday"})
    await write(host, "write -P 2 0 16M")
    assert await fetched(client, "b") is True
    await call(node, "DELETE", "/vms/db/snapshots/tuesday")
    assert await fetched(client, "c") is True
    assert [*host.hypervisor.launcher.run_root.glob("reader-*")] == readers

    # Its merge changes the files of monday, so another reader takes over.
    await call(node, "DELETE", "/vms/db/snapshots/sunday")
    await until(lambda: not readers[0].exists())
    assert await fetched(client, "d") is True


async def test_a_snapshot_in_a_directory_keeps_its_files(node, disk):
    async with running_db(node, disk, "local") as client:
        await check_reading_beside_changes(node, client)


async def test_a_snapshot_in_an_lvm_pool_keeps_its_files(disk, tmp_path):
    with lun_with_hosts(tmp_path / "lun", "a") as (_, hosts):
        async with running(tmp_path / "node", {"vm.lvm_service": str(hosts["a"].socket)}) as node:
            await call(
                node, "POST", "/lvm-pools", {"name": "san", "device": str(hosts["a"].device)}
            )
            async with running_db(node, disk, "san") as client:
                await check_reading_beside_changes(node, client)


@pytest.fixture
async def in_ceph(ceph, node, disk):
    await trio.to_thread.run_sync(ceph.new_pool)
    await call(node, "POST", "/pools", ceph.request())
    async with running_db(node, disk, "fast") as client:
        yield client


def clone_of_db(ceph):
    listed = json.loads(ceph.rbd("ls", "-l", "--format=json"))
    return next(one for one in listed if "parent" in one)


async def test_a_snapshot_in_ceph_keeps_its_files(node, in_ceph):
    await check_reading_beside_changes(node, in_ceph)


async def test_a_snapshot_that_is_removed_in_ceph_is_not_read(ceph, node, in_ceph):
    await opened(in_ceph, MONDAY)
    assert await fetched(in_ceph, "a") is True
    await write(node.real[Orchestration].host, "write -P 1 0 16M")
    await trio.to_thread.run_sync(lambda: ceph.rbd("snap", "purge", clone_of_db(ceph)["image"]))
    response = await in_ceph.post(FOLDER, json=MONDAY | {"volume": "root"})
    assert "it was removed in Ceph" in response.text


async def test_a_snapshot_whose_image_is_flattened_meanwhile_is_not_read_as_zeros(ceph, in_ceph):
    def flatten_and_remove_parent():
        one = clone_of_db(ceph)
        ceph.rbd("flatten", one["image"])
        ceph.rbd("snap", "purge", one["parent"]["image"])
        ceph.rbd("rm", one["parent"]["image"])

    await opened(in_ceph, MONDAY)
    assert await fetched(in_ceph, "a") is True
    await trio.to_thread.run_sync(flatten_and_remove_parent)
    with contextlib.suppress(httpx.RemoteProtocolError):
        response = await in_ceph.get(DOWNLOAD, params=MONDAY | {"volume": "root", "path": "d"})
        assert response.is_error or response.content == FILES["d"], set(response.content)
    await opened(in_ceph, MONDAY)
    assert await fetched(in_ceph, "d") is True
