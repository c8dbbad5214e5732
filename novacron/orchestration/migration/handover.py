"""The source's part of the downtime, up to its request that the destination take the VM."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Sequence

import trio

from novacron.orchestration.containment import contained
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.migration.offer import Offer
from novacron.vm.errors import VmConflictError
from novacron.vm.live import migration, mirroring
from novacron.vm.live.mirroring import Mirror
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Move, Vm


class Handover:
    def __init__(self, inventory: Inventory, offer: Offer, move: Move) -> None:
        self._inventory = inventory
        self._offered = offer.machine
        self._move = move
        self._earlier_move = inventory.find_vm(offer.machine.id).move

    async def switch_over(self, guest: Guest, mirrors: Sequence[Mirror]) -> None:
        """Bring the rest of a guest that QEMU has paused to the destination. Raises VmError."""
        await mirroring.complete_mirrors(guest, mirrors)
        await migration.send_rest(guest)
        await self.record()  # While QEMU is busy anyway.
        # Until then, QEMU itself would resume the guest after a failure.
        await migration.wait_completed(guest)

    async def record(self) -> None:
        """Record the VM as leaving, so that even a restarted source does not run it."""

        def mark_leaving(vm: Vm) -> Vm:
            self.check_still_wanted()
            return vm.model_copy(update={"move": self._move})

        await self._inventory.modify(self._offered.id, mark_leaving)

    def check_still_wanted(self) -> None:
        """Raise VmConflictError if the VM was force-stopped since its offer."""
        vm = self._inventory.find_vm(self._offered.id)
        if vm.wanted != self._offered.wanted:
            raise VmConflictError(
                f"{vm.name} was stopped during its migration", remedy="retry the migration"
            )

    async def revoke(self) -> None:
        """Undo :meth:`record`. If that fails, the rollback asks the destination."""
        vm = self._inventory.vms.get(self._offered.id)
        if vm is not None and vm.move == self._move:
            with trio.CancelScope(shield=True), contained("revoke a hand-over", vm.name):
                await self._inventory.update(vm.id, move=self._earlier_move)


@contextlib.asynccontextmanager
async def preparing_handover(
    inventory: Inventory, offer: Offer, move: Move
) -> AsyncIterator[Handover]:
    """Revoke the hand-over if the block fails, so that the guest need not wait for the other node.

    That is safe because the destination runs nothing before ``vm.take``, which follows the block.
    """
    handover = Handover(inventory, offer, move)
    try:
        yield handover
        await trio.lowlevel.checkpoint_if_cancelled()
        handover.check_still_wanted()
    except BaseException:
        await handover.revoke()
        raise
