"""A point-in-time capture of a VM, which a clone or export reads while the VM runs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from novacron.orchestration.vms.overlays import Overlays
from novacron.pacing import clock
from novacron.record import Record
from novacron.tasks.queue import TaskContext
from novacron.vm.devices import state_files
from novacron.vm.live import overlays as live_layers
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Vm
from novacron.vm.storage.pools import Pools


class Capture(Record):
    vm: Vm
    """The VM, with disks that refer to volumes no longer written to."""
    state: Mapping[str, bytes]
    """The content of its state files, by name."""
    frozen: bool = False
    """Whether the guest was running and its thaw has confirmed the freeze."""
    taken_at: float | None = None
    """When a running guest's writes began to go elsewhere. Its task may end seconds later."""
    notes: Sequence[str] = ()
    """Why a freeze has failed, for the warning of the task."""


async def capture(
    task: TaskContext,
    pools: Pools,
    layers: Overlays,
    vm: Vm,
    guest: Guest | None,
    bitmap: str = "",
    *,
    freezes: bool,
) -> Capture:
    """Capture *vm*, which *task* holds, by adding overlays that the next merge removes.

    If *bitmap* is given, a dirty bitmap of that name records all later writes.
    """
    task.progress(f"creating overlays for the disks of {vm.name}")
    overlays = await layers.prepare(task, vm)
    tracked = overlays if bitmap else ()
    if guest is None:
        for driver, _, overlay in tracked:
            await driver.add_bitmap(overlay, bitmap)
        return Capture(vm, await state_files.read_all(pools, vm, {}))
    async with guest.frozen(is_wanted=freezes) as freeze:
        # Before the switch, which carries it over, so that no write is missed.
        for driver, current, _ in tracked:
            await driver.add_bitmap(current, bitmap, guest)
        await live_layers.switch_overlays(guest, overlays)
        taken_at = clock.wall()
        state = await state_files.read_all(pools, vm, {})
    return Capture(vm, state, freeze.has_held, taken_at, freeze.notes())
