"""Each way to copy a running VM takes all its disks at one instant, in every kind of pool.

The guest (two_disks.s) writes each number to the disk root, and then to the disk data. It has no
agent, so nothing freezes it. Unless it is paused, it gets to write between any two steps of the node.
"""

import contextlib
import json
import os
from functools import partial
from pathlib import Path

import pytest
import trio

from novacron.orchestration.backups.requests import AddBackupTarget, RestoreBackup
from novacron.orchestration.frame.requests import DeleteVm, OfVm
from novacron.orchestration.storage.ceph.requests import AddPool
from novacron.orchestration.storage.requests import AddDisk, CloneVm, TakeSnapshot
from novacron.vm.devices.registry import writable_disks
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.registry import DRIVERS
from tests.orchestration.availability.replication.test_replication import replica
from tests.orchestration.backups.nodes import back_up
from tests.orchestration.qemu_host import MIB, bring, create, do, empty_trash, ended
from tests.orchestration.replicas import next_round
from tests.orchestration.sharing import cluster_of
from tests.orchestration.sites.rounds import test_vms as rounds
from tests.orchestration.storage.lvm.nodes import san_cluster
from tests.orchestration.storage.test_archive_imports import parts_of
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository
from tests.vm.storage.blob_pools import blobs as blobs
from tests.vm_names import id_of, vm_named
from tests.waiting import DEADLINE

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_firmware")]

NUMBER_ADDRESS, NUMBER_OFFSET = 0x8000, 512
POOLS = {"directory": "local", "lvm": "san", "rbd": "fast", "blobs": "blobs"}
"""By driver."""


class CountingGuest:
    """The guest of the VM db, which writes further numbers before each of the node's steps."""

    def __init__(self, parts, monkeypatch):
        vm = vm_named(parts.inventory, "db")
        guest = parts.power.guest_of(vm)
        self._execute = guest.execute
        monkeypatch.setattr(guest, "execute", self._execute_after_writes)
        # Ceph switches a disk without any command to QEMU.
        for driver in {type(driver_for(parts.pools, disk.pool)) for disk in writable_disks(vm)}:
            monkeypatch.setattr(driver, "switch_actions", self._after_writes(driver.switch_actions))

    def _after_writes(self, step):
        async def write_and_step(*arguments):
            await self.write_more()
            return await step(*arguments)

        return write_and_step

    async def _execute_after_writes(self, command, *arguments, **options):
        if not command.startswith("query-"):
            await self.write_more()
        return await self._execute(command, *arguments, **options)

    async def number(self):
        """The number that the guest writes now, or wrote last."""
        line = {"command-line": f"xp /1wu {NUMBER_ADDRESS}"}
        return int((await self._execute("human-monitor-command", line, within=DEADLINE)).split()[1])

    async def write_more(self):
        """Wait until both disks have two more numbers, which no instant can mix with the present."""
        goal = await self.number() + 3
        with trio.fail_after(DEADLINE):
            while await self.number() < goal:
                if not (await self._execute("query-status", within=DEADLINE))["running"]:
                    return
                await trio.sleep(0.01)

    async def assert_one_instant(self, copy):
        """The partial *copy* makes a copy, and returns the content of its disks by name."""
        await self.write_more()
        earliest = await self.number() - 1
        disks = await copy()
        root, data = (
            int.from_bytes(disks[name][NUMBER_OFFSET : NUMBER_OFFSET + 4], "little")
            for name in ("root", "data")
        )
        way = copy.func.__name__
        assert root - data in (0, 1), f"{way}: the disks have the numbers {root} and {data}"
        assert 0 < earliest <= data <= await self.number(), f"{way}: the copy is of another time"
        assert (await self._execute("query-status", within=DEADLINE))["running"]


async def start_counting(parts, root_pool, data_pool, tmp_path, monkeypatch, **more):
    image, code = tmp_path / "guest.img", tmp_path / "guest.o"
    for command in (
        ["as", "--32", "-o", code, Path(__file__).with_name("two_disks.s")],
        ["objcopy", "-O", "binary", "-j", ".text", code, image],
    ):
        await trio.run_process(command)
    os.truncate(image, MIB)
    await bring(parts, "counter", image, "disk")
    await create(parts, "db", image="counter", pool=root_pool, start=False, restart="no", **more)
    await do(parts, parts.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB, pool=data_pool))
    await do(parts, parts.commands.start, OfVm(vm="db"))
    return CountingGuest(parts, monkeypatch)


async def contents(parts, vm):
    found = {}
    for disk in writable_disks(vm):
        driver, raw = driver_for(parts.pools, disk.pool), parts.pools.get("local").new_temp_path()
        await driver.prepare(disk.file)
        source = "json:" + json.dumps(driver.blockdev(disk.file))
        await trio.run_process(["qemu-img", "convert", "-U", source, raw])
        found[disk.name] = raw.read_bytes()
        raw.unlink()
    return found


async def read_and_delete_copy(parts):
    found = await contents(parts, vm_named(parts.inventory, "copy"))
    await do(parts, parts.vms.delete, DeleteVm(vm="copy"))
    await empty_trash(parts)
    return found


async def clone(parts, snapshot=None):
    await do(parts, parts.clones.clone, CloneVm(vm="db", name="copy", snapshot=snapshot))
    return await read_and_delete_copy(parts)


async def snapshot_of_disks(parts):
    await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="disks", memory=False))
    return await clone(parts, "disks")


async def snapshot_with_memory(parts):
    await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="whole", memory=True))
    return await clone(parts, "whole")


async def export(parts):
    data = b"".join([chunk async for chunk in parts.exports.send(id_of(parts, "db"), "test")])
    await ended(parts, await parts.imports.receive("copy", len(data), "test", parts_of(data), None))
    return await read_and_delete_copy(parts)


async def backup(parts):
    await back_up(parts)
    request = RestoreBackup(target="vault", source="db", name="copy")
    await do(parts, parts.backups.restores.restore, request)
    return await read_and_delete_copy(parts)


async def site_round(parts):
    """The node's own pool plays the other site."""
    rounds.equip(parts)
    async with contextlib.aclosing(parts.copies):
        copy = parts.copies.copy("dr", "", vm_named(parts.inventory, "db").id)
        round = await rounds.send(parts, copy)
        return await contents(parts, await rounds.restore(parts, copy, round))


async def replica_round(parts, holder):
    await next_round(parts)
    return await replica(holder)


WAYS = (clone, export, backup, site_round, snapshot_of_disks, snapshot_with_memory)


@pytest.fixture
def nodes_with(request, blobs, new_data_directory, tmp_path):
    @contextlib.asynccontextmanager
    async def running(names, drivers):
        """Yield the parts of nodes, of which the first has a pool of each of *drivers*."""
        settings = {"a": {"pools": {POOLS["blobs"]: blobs}, "shared_pools": ()}}
        arguments = names, new_data_directory, tmp_path
        async with contextlib.AsyncExitStack() as stack:
            if "lvm" in drivers:
                cluster = san_cluster(*arguments, blind=names[1:], **settings)
                members = (await stack.enter_async_context(cluster)).members
            else:
                members = await stack.enter_async_context(cluster_of(*arguments, **settings))
            if "rbd" in drivers:
                ceph = request.getfixturevalue("ceph")
                ceph.new_pool()
                stack.push_async_callback(members[0].parts.rbd_pools.close)
                await members[0].parts.ceph.add(AddPool(**ceph.request(POOLS["rbd"])))
            yield [member.parts for member in members]

    return running


@pytest.mark.parametrize(
    "drivers",
    [*((one, one) for one in (*DRIVERS, "blobs")), ("lvm", "directory"), ("directory", "rbd")],
    ids="+".join,
)
async def test_every_copy_of_a_running_vm_is_of_one_instant(
    drivers, nodes_with, tmp_path, monkeypatch
):
    isolate_restic(tmp_path, monkeypatch)
    vault = str(quick_repository(tmp_path / "vault"))
    async with nodes_with("a", drivers) as [a]:
        await a.backups.targets.add(
            AddBackupTarget(name="vault", location=vault, password=PASSWORD)
        )
        guest = await start_counting(a, *(POOLS[one] for one in drivers), tmp_path, monkeypatch)
        for way in WAYS:
            await guest.assert_one_instant(partial(way, a))


@pytest.mark.parametrize("driver", ["directory", "lvm"])  # No other pool can have a replica.
async def test_a_replica_is_of_one_instant(driver, nodes_with, tmp_path, monkeypatch):
    async with nodes_with("ab", [driver]) as [a, b]:
        pool = POOLS[driver]
        guest = await start_counting(a, pool, pool, tmp_path, monkeypatch, replicate_seconds=3600)
        await guest.assert_one_instant(partial(replica_round, a, b))
