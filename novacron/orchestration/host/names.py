"""Reserves a VM name from the moment it is checked until the VM's record is saved."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator

from novacron.orchestration.frame.cluster_records import is_released
from novacron.orchestration.host.hooks import Hooks
from novacron.orchestration.host.inventory import Inventory
from novacron.tasks import conditions
from novacron.units import VmId
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import NO_VM_ID


class VmNameGuard:
    """Ensures that newly assigned VM names are unique. A VM that moves retains its name anyway."""

    def __init__(self, inventory: Inventory, hooks: Hooks) -> None:
        self._cluster = hooks.vm_names
        self._inventory = inventory
        self._reserved: dict[str, str] = {}

    def reserved_for(self, name: str) -> str | None:
        """Return the id of the VM for which *name* is reserved on this node, if any."""
        return self._reserved.get(name.lower())

    async def check(self, name: str, vm_id: VmId = NO_VM_ID) -> None:
        """Raise VmConflictError if a VM other than *vm_id* has the name on any node."""
        if self._vm_already_has_name(name, vm_id) or is_released(name):
            return
        self._check_name_free_locally(name)
        await (await self._cluster.use()).check(name, vm_id)

    @contextlib.asynccontextmanager
    async def reserving(self, name: str, vm_id: VmId) -> AsyncIterator[None]:
        """Reserve *name* while the block adds the VM to the inventory. Raises VmConflictError."""
        if self._vm_already_has_name(name, vm_id):
            yield
            return
        cluster = await self._cluster.use()
        self._check_name_free_locally(name)
        self._reserved[name.lower()] = vm_id
        try:
            await cluster.reserve(name, vm_id)
            yield
        finally:
            del self._reserved[name.lower()]
            cluster.reconcile(name)

    def _vm_already_has_name(self, name: str, vm_id: VmId) -> bool:
        return any(vm.id == vm_id for vm in self._inventory.vms_named(name))

    def _check_name_free_locally(self, name: str) -> None:
        self._inventory.check_name(name)
        if name.lower() in self._reserved:
            conditions.check_absent("VM", exists=True)
            raise VmConflictError(
                f"VM {name} already exists",
                why="another operation is assigning that name right now",
                remedy="choose another name",
            )
