"""The state of a VM at one instant, which a clone or an export reads while the VM carries on."""

from __future__ import annotations

from collections.abc import Mapping

from novacron.orchestration.tasks.queue import TaskContext
from novacron.orchestration.vms.layers import Layers
from novacron.record import Record
from novacron.vm.devices import state_files
from novacron.vm.live import live_layers
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Vm
from novacron.vm.storage.pools import Pools


class Capture(Record):
    vm: Vm
    """Its disks name volumes that nothing writes to."""
    state: Mapping[str, bytes]
    """The content of its state files, by name."""
    frozen: bool = False
    """Whether its guest was running, and had frozen its file systems."""


async def capture(
    task: TaskContext, pools: Pools, layers: Layers, vm: Vm, guest: Guest | None
) -> Capture:
    """Put an overlay on each disk of *vm*, which *task* holds. The next merge takes them off again."""
    task.progress(f"creating overlays for the disks of {vm.name}")
    overlays = await layers.prepare(task, vm)
    if guest is None:
        return Capture(vm, await state_files.read_all(pools, vm, {}))
    async with guest.frozen() as frozen:
        await live_layers.put_on(guest, overlays)
        state = await state_files.read_all(pools, vm, {})
    return Capture(vm, state, frozen)
