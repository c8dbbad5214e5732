"""What happens to a VM until its late writes are shut out. Run it by name."""

from __future__ import annotations

import os

import pytest
import trio

from novacron.orchestration.fence.hosted import SURRENDER_LABEL, Description, Surrender
from novacron.orchestration.requests import OfVm, StopVm
from novacron.vm.spec import Taken, Vm
from novacron.vm.storage.directory import late_writes
from tests.orchestration.qemu_host import create, disk_path, do, state

pytestmark = pytest.mark.slow


async def test_a_stop_ends_the_copy_and_the_next_start_makes_it(host, monkeypatch):
    is_copying = trio.Event()

    async def copy_for_ever(*arguments):
        is_copying.set()
        await trio.sleep_forever()

    async with host.running() as parts:
        vm = await create(parts, "db", start=False)
        taken = Taken(node="a", node_name="a", at=0, late_writes=True)
        await parts.inventory.update(vm.id, wanted="running", taken=taken)
        with monkeypatch.context() as patch:
            patch.setattr(late_writes, "replace_files", copy_for_ever)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(parts.fencing.hosted.start_if_desired, vm.id)
                await is_copying.wait()
                assert state(parts, "db")["why"].startswith("copying the VM's disks")
                await do(parts, parts.commands.stop, StopVm(vm="db"))
        assert vm.id not in parts.power.guests
        with disk_path(parts, vm.disks[0]).open("rb") as before:
            await do(parts, parts.commands.start, OfVm(vm="db"))
            assert os.fstat(before.fileno()).st_nlink == 0
        assert not parts.inventory.find_vm("db").taken.late_writes


def test_earlier_releases_refuse_a_vm_until_its_late_writes_are_shut_out():
    def labels(description):
        return Description.model_validate_json(description.encode()).machine.where

    vm = Vm(name="db")
    surrender = Surrender(why="", lacking=(), to="b", at=0, late_writes=False)
    taken = Taken(node="a", node_name="a", at=0, late_writes=True)
    exposed = Description(machine=vm.model_copy(update={"taken": taken}))
    for description in (Description(machine=vm, surrender=surrender), exposed):
        assert SURRENDER_LABEL in labels(description)
        assert Description.decode(description.encode()) == description
    assert b"surrender" not in Description(machine=vm).encode()
