"""What happens to a VM until its late writes are shut out."""

from __future__ import annotations

import errno
import os

import pytest
import trio

from novacron.orchestration.availability.failover.requests import RecoverVm
from novacron.orchestration.fence.hosted import SURRENDER_LABEL, Description, Surrender
from novacron.orchestration.frame.requests import OfVm, StopVm
from novacron.vm.qemu import local_processes
from novacron.vm.spec import Taken, Vm
from novacron.vm.storage.directory import late_writes
from tests.orchestration.qemu_host import MIB, create, disk_path, do, failure, state, until
from tests.orchestration.sharing import cluster_of
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow
EXPOSED = Taken(node="a", node_name="a", at=0, late_writes=True)


async def test_a_stop_ends_the_copy_and_the_next_start_makes_it(host, monkeypatch):
    is_copying = trio.Event()

    async def copy_for_ever(*arguments):
        is_copying.set()
        await trio.sleep_forever()

    async with host.running() as parts:
        vm = await create(parts, "db", start=False)
        await parts.inventory.update(vm.id, wanted="running", taken=EXPOSED)
        with monkeypatch.context() as patch:
            patch.setattr(late_writes, "replace_files", copy_for_ever)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(parts.fencing.hosted.start_if_desired, vm.id)
                await is_copying.wait()
                assert state(parts, "db")["why"].startswith("copying the VM's disks")
                await do(parts, parts.commands.stop, StopVm(vm="db"))
        assert not parts.power.state(vm.id).has_qemu
        with disk_path(parts, vm.disks[0]).open("rb") as before:
            await do(parts, parts.commands.start, OfVm(vm="db"))
            assert os.fstat(before.fileno()).st_nlink == 0
        assert not vm_named(parts.inventory, "db").taken.late_writes


async def test_the_copy_before_an_autostart_holds_up_no_other_and_ends_with_a_stop(
    host, monkeypatch
):
    copies = []

    async def copy_for_ever(pool, id, *arguments):
        copies.append(id)
        try:
            await trio.sleep_forever()
        finally:
            copies.remove(id)

    monkeypatch.setattr(late_writes, "replace_files", copy_for_ever)
    async with host.running() as parts, trio.open_nursery() as nursery:
        db, web = [await create(parts, name, start=False) for name in ("db", "web")]
        await parts.inventory.update(db.id, wanted="running", taken=EXPOSED)
        await parts.inventory.update(web.id, wanted="running")
        slots = trio.CapacityLimiter(1)
        nursery.start_soon(parts.power.start_when_possible, db.id, slots)
        await until(lambda: copies, "the copy")
        assert slots.available_tokens == 1
        await parts.power.start_when_possible(web.id, slots)
        await do(parts, parts.commands.stop, StopVm(vm="db"))
        await until(lambda: not copies, "the end of the copy")
        assert [guest.id for guest in parts.power.all_guests()] == [web.id]


async def test_only_a_host_that_has_lacked_the_pool_since_its_boot_has_no_late_writes(
    host, tmp_path, monkeypatch
):
    mount, boot_id = tmp_path / "mount", tmp_path / "boot_id"
    mount.mkdir()
    monkeypatch.setattr(local_processes, "boot_id", boot_id.read_text)
    host.vm |= {"pools": {"team": str(mount)}, "shared_pools": ("team",)}

    def may_have_written(parts):
        return parts.outages._relocation.may_have_written(vm.id, [("pool", "team")])

    boot_id.write_text("first")
    async with host.running() as parts:
        vm = await create(parts, "db", pool="team", start=False)
    unmounted = mount.rename(tmp_path / "unmounted")
    async with host.running() as parts:
        assert may_have_written(parts)
    boot_id.write_text("second")
    async with host.running() as parts:
        assert not may_have_written(parts)
        unmounted.rename(mount)
        await parts.pools.require_present(["team"])
        assert may_have_written(parts)


async def test_a_recovery_whose_copy_fails_says_where_the_vm_is_and_what_to_do(
    new_data_directory, tmp_path, monkeypatch
):
    async def fill_the_pool(*arguments):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(late_writes, "replace_files", fill_the_pool)
    async with cluster_of("ab", new_data_directory, tmp_path) as (a, b):
        vm = await create(a.parts, "db", pool="team", start=False)
        await a.parts.inventory.update(vm.id, taken=EXPOSED)
        await b.is_indexed(vm, lambda record: record.vm().has_late_writes)
        await a.catalog.save_in_pool(vm.id)
        await a.stop()
        request = RecoverVm(name="db", node_is_off=True)
        error = await failure(b.parts, await b.failover.recovery.submit(vm.id, request, "test"))
        assert error["what"].startswith(
            "db was recovered on b, but its former host may still write"
        )
        assert error["why"].endswith("No space left on device")
        assert "novacron vm start db" in error["remedy"]
        assert vm_named(b.parts.inventory, "db").has_late_writes


def test_earlier_releases_refuse_a_vm_until_its_late_writes_are_shut_out():
    def labels(description):
        return Description.model_validate_json(description.encode()).machine.where

    vm = Vm(name="db", memory_bytes=64 * MIB)
    surrender = Surrender(why="", lacking=(), to="b", at=0, late_writes=False)
    exposed = Description(machine=vm.model_copy(update={"taken": EXPOSED}))
    for description in (Description(machine=vm, surrender=surrender), exposed):
        assert SURRENDER_LABEL in labels(description)
        assert Description.decode(description.encode()) == description
    assert b"surrender" not in Description(machine=vm).encode()
