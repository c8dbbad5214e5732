"""Saves the settings of a VM that its host's port filter enforces, and puts them into effect."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from functools import partial

from novacron.orchestration.host import Host
from novacron.orchestration.host.claim_rules import Use
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.host.power import check_not_handed_over
from novacron.orchestration.host.promises import Change
from novacron.orchestration.host.record_size import check_record_growth
from novacron.tasks import conditions
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmError, VmUnavailableError
from novacron.vm.spec import Vm


class _TaskBegunError(Exception):
    """A task has taken the VM while the change waited for its record."""


class PortSettings:
    """*sync* applies the saved VMs to this host's guest networks."""

    def __init__(self, host: Host, fence: Fence, sync: Callable[[], Awaitable[None]]) -> None:
        self._inventory = host.inventory
        self._tasks = host.tasks
        self._claims = host.power.claims
        self._releases = host.admission.releases
        self._fence = fence
        self._sync = sync

    async def change(self, id: VmId, change: Callable[[Vm], Vm]) -> Vm:
        """Apply *change* to a VM's spec, its ports and its fail-over record. Raises VmError."""

        def unless_busy(vm: Vm) -> Vm:
            conditions.check("VM", vm)
            check_not_handed_over(vm)
            if self._tasks.busy(vm.id):
                raise _TaskBegunError
            return self._checked(vm, change(vm))

        id = self._inventory.get(id).id
        while True:
            await self._claims.wait_turn(Use.EDIT, id)
            self._check_no_active_task(self._inventory.get(id))
            with contextlib.suppress(_TaskBegunError):
                vm = await self._inventory.modify(id, unless_busy)
                break
        try:
            await self._sync()
        except VmError as exc:
            raise VmUnavailableError(
                f"the change to {vm.name} is saved, but not yet in effect",
                why=f"{exc.what}: {exc.why}" if exc.why else exc.what,
                remedy=exc.remedy or "see `novacron doctor`",
            ) from exc
        await self.share(vm)
        await self._inventory.wait_recoverable(id)
        return vm

    def plan(self, id: VmId, change: Callable[[Vm], Vm]) -> Change:
        """Describe what :meth:`change` would do."""
        return Change(
            edited=[change(self._inventory.get(id))], check=partial(self.check, id, change)
        )

    async def check(self, id: VmId, change: Callable[[Vm], Vm]) -> None:
        """Raise what :meth:`change` would refuse with."""
        await self._claims.wait_turn(Use.EDIT, id)
        vm = self._inventory.get(id)
        self._check_no_active_task(vm)
        self._checked(vm, change(vm))

    def _checked(self, vm: Vm, changed: Vm) -> Vm:
        self._releases.check_change(vm, changed)
        check_record_growth(f"cannot change {vm.name}", changed, vm)
        return changed

    def _check_no_active_task(self, vm: Vm) -> None:
        """A migration has already sent the spec, and a rollback would bring the old one back."""
        check_not_handed_over(vm)
        if busy := self._tasks.busy(vm.id):
            raise VmConflictError(
                f"cannot change {vm.name} now",
                why=f"the VM is busy with a task ({busy})",
                remedy="wait for the task, or cancel it: novacron task list",
            )

    async def apply(self) -> None:
        """Give every saved NIC its port filter, and no other. Raises VmError."""
        await self._sync()

    async def share(self, vm: Vm) -> None:
        """Wait until a fail-over would start the saved *vm*. Raises VmUnavailableError."""
        await self._fence.share(vm)
