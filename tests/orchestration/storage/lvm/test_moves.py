"""Guests run from logical volumes, and their disks move between pools and nodes."""

import contextlib
import os
from unittest.mock import patch

import pytest
import trio

from novacron.orchestration.frame.requests import EditVm, OfVm, StopVm
from novacron.orchestration.imports.requests import SendVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.storage.images.requests import ChangeCdrom
from novacron.orchestration.storage.requests import (
    AddDisk,
    DeleteSnapshot,
    ResizeDisk,
    RestoreSnapshot,
    TakeSnapshot,
)
from novacron.units import KIB
from novacron.vm.devices import state_files
from novacron.vm.devices.firmware import VARIABLES_NAME
from novacron.vm.errors import VmError
from novacron.vm.live import migration
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.images.file_streams import Upload
from novacron.vm.storage.lvm.group import group_of
from tests.orchestration.availability.replication.test_replication import replica
from tests.orchestration.backups.nodes import migrate
from tests.orchestration.disk_contents import assert_clean, mebibytes, move
from tests.orchestration.qemu_host import MIB, bring, create, do, ended, failure, state, until
from tests.orchestration.replicas import next_round, write
from tests.orchestration.storage.lvm.nodes import POOL, add_pool, lun_with_hosts, san_cluster
from tests.orchestration.storage.test_archive_imports import parts_of
from tests.vm.foreign.samples import pack
from tests.vm.qemu.test_passed_devices import modes
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow

DB = {"disk_bytes": 3 * MIB, "restart": "no"}


def guest(parts):
    return parts.power.state(vm_named(parts.inventory, "db").id).guest


async def stop(parts):
    await do(parts, parts.commands.stop, StopVm(vm="db", force=True))


async def start(parts):
    await do(parts, parts.commands.start, OfVm(vm="db"))


async def take(parts, name, *, memory=False):
    await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name=name, memory=memory))


async def restore(parts, name):
    await do(parts, parts.snapshots.restore, RestoreSnapshot(vm="db", snapshot=name))


async def device_states(parts):
    return await state_files.read_all(parts.pools, vm_named(parts.inventory, "db"), {})


async def mark_variables(parts, byte):
    """Write to the UEFI variables as the firmware would, which must be paused. Returns them."""
    line = {"command-line": f'qemu-io variables "write -P {byte} 64k 512"'}
    assert await guest(parts).execute("human-monitor-command", line) == ""
    found = await device_states(parts)
    assert found[VARIABLES_NAME][64 * KIB :].startswith(bytes([byte]) * 512)
    return found[VARIABLES_NAME]


async def variables(parts):
    return (await device_states(parts))[VARIABLES_NAME]


async def error_policy(parts):
    device = {"path": "/machine/peripheral/device-root"}
    return [
        await guest(parts).execute("qom-get", device | {"property": name})
        for name in ("werror", "rerror")
    ]


async def test_disks_move_between_directories_and_two_groups(host, tmp_path):
    with (
        lun_with_hosts(tmp_path / "lun", "a") as (_, hosts),
        lun_with_hosts(tmp_path / "second", "a") as (_, others),
        contextlib.ExitStack() as stack,
    ):
        stack.callback(host.end)  # A QEMU would keep the loop devices.
        others["a"].stop()
        hosts["a"].also_see(others["a"].device)
        host.vm["lvm_service"] = str(hosts["a"].socket)
        async with host.running() as a:
            await add_pool(a, hosts["a"])
            await add_pool(a, others["a"], "second")
            await create(a, "db", firmware="uefi", tpm=True, **DB)
            await write(a, "write -P 1 0 2M")
            await take(a, "first", memory=True)

            assert "instead of pausing it" in (await move(a, POOL))["warning"]
            await write(a, "write -P 2 1M 1M")
            await take(a, "second")
            await write(a, "write -P 3 0 1M")
            await guest(a).pause()
            marked = await mark_variables(a, 2)

        async with host.running() as a:  # It adopts QEMU, and finds its volumes.
            await until(lambda: state(a, "db")["state"] == "paused")
            assert "pausing" not in (await move(a, "second"))["warning"]
            assert await variables(a) == marked
            marked = await mark_variables(a, 3)
            assert await mebibytes(a) == [3, 2, 0]
            await move(a, "local")
            assert await variables(a) == marked
            await guest(a).resume()
            assert modes(guest(a)) == {}

            await stop(a)
            for pool in (POOL, "second", "local"):
                await move(a, pool)
                assert await mebibytes(a) == [3, 2, 0]
            await restore(a, "second")
            assert vm_named(a.inventory, "db").disks[0].pool == POOL
            assert await mebibytes(a) == [1, 2, 0]
            await assert_clean(a)


async def test_a_guest_migrates_in_a_shared_group_without_a_copy(new_data_directory, tmp_path):
    async with san_cluster("ab", new_data_directory, tmp_path) as cluster:
        a, b = (one.parts for one in cluster.members)
        for name in ("one", "two"):
            (tmp_path / name).write_bytes(
                (name.encode().ljust(32768, b"\0") + b"\1CD001\1").ljust(MIB, b"\0")
            )
            await bring(a, name, tmp_path / name, "iso", POOL)
        await create(a, "db", pool=POOL, firmware="uefi", tpm=True, iso="one", **DB)
        assert await error_policy(a) == ["stop", "stop"]
        assert sorted(modes(guest(a)).values()) == [os.O_RDONLY, os.O_RDWR, os.O_RDWR]
        await do(a, a.cdroms.change, ChangeCdrom(vm="db", drive="cdrom", iso="two"))
        assert sorted(modes(guest(a)).values()) == [os.O_RDONLY, os.O_RDWR, os.O_RDWR]
        await do(a, a.cdroms.change, ChangeCdrom(vm="db", drive="cdrom"))
        await do(a, a.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB))
        await write(a, "write -P 7 0 1M", "data")
        await write(a, "write -P 1 0 2M")
        await take(a, "first")
        files = [disk.file for disk in vm_named(a.inventory, "db").disks]

        await migrate(a, "b")
        await assert_nothing_open(a)
        # The LV grows while the other host may still have it mapped with its former size.
        await do(b, b.disks.resize, ResizeDisk(vm="db", disk="root", size_bytes=64 * MIB))
        await write(b, "write -P 2 1M 62M")
        await migrate(b, "a")
        assert [disk.file for disk in vm_named(a.inventory, "db").disks] == files
        await write(a, "write -P 3 63M 1M")
        await do(a, a.snapshots.delete, DeleteSnapshot(vm="db", snapshot="first"))
        assert len(modes(guest(a))) == 3
        await assert_nothing_open(b)

        await stop(a)
        saved = await device_states(a)
        await migrate(a, "b")
        assert await mebibytes(b) == [1, *[2] * 62, 3]
        assert await mebibytes(b, disk="data") == [7]
        assert await device_states(b) == saved
        assert b"_FVH" in saved[VARIABLES_NAME][:64]
        await assert_clean(b)


async def assert_nothing_open(parts):
    """No volume of a VM is open on the host."""
    group = group_of(parts.pools.get(POOL))
    with trio.fail_after(120):
        while True:
            volumes = (await group.client.list(group.uuid)).volumes
            mapped = await group.client.mapped(group.uuid)
            if not any(mapped[lv] and group.vm_of(volumes[lv]) for lv in mapped.keys() & volumes):
                return
            await trio.sleep(0.05)


async def test_the_replica_of_a_stopped_vm_gets_only_what_has_changed(new_data_directory, tmp_path):
    async with san_cluster("ab", new_data_directory, tmp_path, blind="b") as cluster:
        a, b = (one.parts for one in cluster.members)
        await create(a, "db", pool=POOL, disk_bytes=2 * MIB, restart="no")
        await write(a, "write -P 1 0 2M")
        await a.vms.edit(EditVm(vm="db", replicate_seconds=3600))
        await next_round(a)
        await write(a, "write -P 2 1M 1M")
        await do(a, a.commands.stop, StopVm(vm="db", force=True))
        await next_round(a)
        assert (await next_round(a))["sent_bytes"] == 0
        await do(a, a.snapshots.create, TakeSnapshot(vm="db", name="first"))
        await do(a, a.snapshots.delete, DeleteSnapshot(vm="db", snapshot="first"))
        assert (await next_round(a))["sent_bytes"] <= MIB
        assert await replica(b) == {"root": b"\1" * MIB + b"\2" * MIB}


async def test_a_guest_is_copied_into_and_out_of_a_local_group(new_data_directory, tmp_path):
    async with san_cluster("ab", new_data_directory, tmp_path, blind="b") as cluster:
        a, b = (one.parts for one in cluster.members)
        config = "virtio0: local:root.raw\nbios: ovmf\nmemory: 64\n"
        (tmp_path / "100.conf").write_text(config)
        (tmp_path / "root.raw").write_bytes(b"\1" * 2 * MIB + bytes(MIB))
        package = pack([tmp_path / "100.conf", tmp_path / "root.raw"]).read_bytes()
        request, upload = SendVm(name="db", foreign=True, pool=POOL), Upload(parts_of(package))
        await ended(a, await a.foreign_imports.receive(request, "test", upload))
        await start(a)

        await a.vms.edit(EditVm(vm="db", replicate_seconds=3600))
        await next_round(a)
        await write(a, "write -P 2 1M 1M")
        assert (await next_round(a))["sent_bytes"] == MIB
        assert await replica(b) == {"root": b"\1" * MIB + b"\2" * MIB + bytes(MIB)}
        await a.vms.edit(EditVm(vm="db", replicate_seconds=0))

        await take(a, "first", memory=True)
        await write(a, "write -P 3 0 1M")
        await add_pool(b, cluster.members[1].lvm_host)
        id = vm_named(a.inventory, "db").id
        with patch.object(migration, "enable_events", side_effect=VmError("injected fault")):
            await failure(a, await a.migration.migrate(MigrateVm(vm="db", to="b"), "test"))
        await until(lambda: id not in b.inventory.vms and not b.tasks.list("active"))
        assert not await driver_for(b.pools, POOL).has_vm_directory(id)
        await migrate(a, "b")
        assert (vm_named(b.inventory, "db").pool, await mebibytes(b)) == (POOL, [3, 2, 0])
        assert not await driver_for(a.pools, POOL).vm_volume_names(id)
        await stop(b)
        saved = (await variables(b))[:-4] + b"mark"
        await state_files.write_all(b.pools, vm_named(b.inventory, "db"), {VARIABLES_NAME: saved})
        await migrate(b, "a")
        assert await variables(a) == saved
        assert await mebibytes(a) == [3, 2, 0]
        await restore(a, "first")
        assert (await mebibytes(a), state(a, "db")["state"]) == ([1, 2, 0], "running")
        for parts in (a, b):
            await assert_clean(parts)
