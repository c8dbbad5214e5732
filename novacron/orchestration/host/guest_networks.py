"""The host's way to the component ``guest_networks``.

While that is down, a VM without a NIC in a guest network still starts, changes and is deleted.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

from novacron.vm.errors import VmUnavailableError

if TYPE_CHECKING:
    import trio

    from novacron.orchestration.host.hooks import Hooks
    from novacron.orchestration.requests import CreateVm
    from novacron.vm.networks.messages import PortDescriptors
    from novacron.vm.qemu.guest import Guest
    from novacron.vm.spec import Nic, Publish, Vm


def networks_of(vm: Vm) -> frozenset[str]:
    return frozenset(nic.network for nic in vm.nics if nic.network)


class Reservations:
    """Keeps the MACs, addresses and published ports of NICs unique in the cluster."""

    def __init__(self, hooks: Hooks) -> None:
        self._hook = hooks.networks

    async def with_default_network(self, request: CreateVm) -> CreateVm:
        return await (await self._hook.get()).reservations.with_default_network(request)

    async def check_request(self, request: CreateVm) -> None:
        await (await self._hook.get()).reservations.check_request(request)

    def has_private_network(self, request: CreateVm) -> bool:
        """Call after :meth:`with_default_network`."""
        return self._hook.require().reservations.has_private_network(request)

    async def plan(self, vm: Vm, request: CreateVm) -> Vm:
        return await (await self._hook.get()).reservations.plan(vm, request)

    @contextlib.asynccontextmanager
    async def creating(self, vm: Vm, request: CreateVm) -> AsyncIterator[Vm]:
        async with (await self._hook.get()).reservations.creating(vm, request) as reserved:
            yield reserved

    @contextlib.asynccontextmanager
    async def editing(self, before: Vm, after: Vm) -> AsyncIterator[Vm]:
        if not networks_of(after):
            yield after
            return
        async with (await self._hook.get()).reservations.editing(before, after) as reserved:
            yield reserved

    async def adopt(self, vm: Vm, *, exactly: bool = False) -> Vm:
        if all(nic.kind == "user" for nic in vm.nics):
            return vm
        return await (await self._hook.get()).reservations.adopt(vm, exactly=exactly)

    async def release_deleted(self, vm: Vm) -> None:
        if networks_of(vm):
            # The VM is gone already. A restored component releases what no VM holds.
            with contextlib.suppress(VmUnavailableError):
                await (await self._hook.get()).reservations.release_deleted(vm)

    async def release_forgotten(self, vm_id: str) -> None:
        await (await self._hook.get()).reservations.release_forgotten(vm_id)


class Availability:
    """Whether this node can connect a VM's NICs. The checks raise VmError."""

    def __init__(self, hooks: Hooks) -> None:
        self._hook = hooks.networks

    def ready_networks(self) -> list[str]:
        services = self._hook.loaded
        return services.availability.ready_networks() if services and self._hook.is_up else []

    async def check(self, vm: Vm, what: str, *, arriving: bool) -> None:
        if networks_of(vm):
            await (await self._hook.get()).availability.check(vm, what, arriving=arriving)

    def check_now(self, vm: Vm, what: str, *, arriving: bool) -> None:
        if networks_of(vm):
            self._hook.require().availability.check_now(vm, what, arriving=arriving)

    def check_addresses(self, vm: Vm, what: str) -> None:
        if networks_of(vm):
            self._hook.require().availability.check_addresses(vm, what)

    def check_host_ports(self, vm: Vm, ports: list[Publish]) -> None:
        # In a cluster, where a gateway may hold a port, the component loads at its start.
        if ports and (self._hook.loaded or not self._hook.is_up):
            self._hook.require().availability.check_host_ports(vm, ports)


class Ports:
    """Opens the taps of NICs, and connections to guests."""

    def __init__(self, hooks: Hooks) -> None:
        self._hook = hooks.networks

    async def open_port(self, vm: Vm, nic: Nic) -> PortDescriptors:
        return await (await self._hook.get()).host_networks.open_port(vm, nic)

    async def connect(self, vm: Vm, guest: Guest, port: int) -> trio.abc.HalfCloseableStream:
        """Connect to a TCP port of the guest, on whichever network it has."""
        if guest.user_netdev is not None or not (networks_of(vm) or self._hook.is_up):
            return await guest.connect_port(port)
        return await (await self._hook.get()).guest_ports.connect(vm, guest, port)
