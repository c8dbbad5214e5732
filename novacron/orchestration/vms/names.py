"""Reserves the name of a VM from the moment it is checked until the VM is on record with it."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import Protocol

from novacron.orchestration.vms.inventory import Inventory
from novacron.vm.errors import VmConflictError


class ClusterNames(Protocol):
    """The names of the other nodes' VMs. Both checks raise VmConflictError if another VM has the name."""

    async def check(self, name: str, vm_id: str) -> None: ...

    async def reserve(self, name: str, vm_id: str) -> None: ...

    def reconcile(self, name: str) -> None:
        """A reservation of this node has ended."""


class Names:
    """Only giving a name is checked. A VM that has one keeps it wherever it goes, also beside a duplicate."""

    def __init__(self, inventory: Inventory) -> None:
        self.cluster: ClusterNames | None = None
        self._inventory = inventory
        self._reserved: dict[str, str] = {}

    def reserved_for(self, name: str) -> str | None:
        """Id of the VM that is about to get *name* on this node."""
        return self._reserved.get(name.lower())

    async def check(self, name: str, vm_id: str = "") -> None:
        """Raises VmConflictError: another VM than *vm_id* has the name, on any node."""
        if self._has(name, vm_id):
            return
        self._check_here(name)
        if self.cluster is not None:
            await self.cluster.check(name, vm_id)

    @contextlib.asynccontextmanager
    async def reserving(self, name: str, vm_id: str) -> AsyncIterator[None]:
        """Keep the name for the VM, which is to be in the inventory with it when the block ends. Otherwise
        the name is free again. Raises as :meth:`check`."""
        if self._has(name, vm_id):
            yield
            return
        self._check_here(name)
        self._reserved[name.lower()] = vm_id
        try:
            if self.cluster is not None:
                await self.cluster.reserve(name, vm_id)
            yield
        finally:
            del self._reserved[name.lower()]
            if self.cluster is not None:
                self.cluster.reconcile(name)

    def _has(self, name: str, vm_id: str) -> bool:
        return any(vm.id == vm_id for vm in self._inventory.named(name))

    def _check_here(self, name: str) -> None:
        self._inventory.check_name(name)
        if name.lower() in self._reserved:
            raise VmConflictError(
                f"there is a virtual machine {name} already",
                why="it is getting that name right now",
                remedy="choose another name",
            )
