"""What VM operations need from the guest networks; :mod:`novacron.orchestration.networks` has it."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from typing import Protocol

from novacron.orchestration.requests import CreateVm
from novacron.vm.spec import Publish, Vm


def networks_of(vm: Vm) -> frozenset[str]:
    return frozenset(nic.network for nic in vm.nics if nic.network)


class Reservations(Protocol):
    """Keeps the MACs, addresses and published ports of NICs unique in the cluster."""

    async def with_default_network(self, request: CreateVm) -> CreateVm: ...

    async def check_request(self, request: CreateVm) -> None: ...

    def has_private_network(self, request: CreateVm) -> bool: ...

    async def plan(self, vm: Vm, request: CreateVm) -> Vm: ...

    def creating(self, vm: Vm, request: CreateVm) -> AbstractAsyncContextManager[Vm]: ...

    def editing(self, before: Vm, after: Vm) -> AbstractAsyncContextManager[Vm]: ...

    async def adopt(self, vm: Vm, *, exactly: bool = False) -> Vm: ...

    async def release_deleted(self, vm: Vm) -> None: ...


class Availability(Protocol):
    """Whether this node can connect a VM's NICs. The checks raise VmError."""

    def ready_networks(self) -> list[str]: ...

    async def check(self, vm: Vm, what: str, *, arriving: bool) -> None: ...

    def check_now(self, vm: Vm, what: str, *, arriving: bool) -> None: ...

    def check_addresses(self, vm: Vm, what: str) -> None: ...

    def check_host_ports(self, vm: Vm, ports: list[Publish]) -> None: ...
