"""The host's way to the component ``guest_networks``.

While that is down, a VM without a NIC in a guest network still starts, changes and is deleted.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Collection, Mapping
from typing import TYPE_CHECKING

from novacron.parsing.project_names import DEFAULT_PROJECT, project_of
from novacron.units import VmId
from novacron.vm.errors import VmUnavailableError

if TYPE_CHECKING:
    import trio

    from novacron.orchestration.frame.requests import CreateVm
    from novacron.orchestration.host.hooks import Hooks, NetworkChecks
    from novacron.vm.networks.messages import PortDescriptors
    from novacron.vm.qemu.guest import Guest
    from novacron.vm.spec import Nic, Publish, Vm


def networks_of(vm: Vm) -> frozenset[str]:
    return frozenset(nic.network for nic in vm.nics if nic.network)


class Reservations:
    """Keeps the MACs, addresses and published ports of NICs unique in the cluster."""

    def __init__(self, hooks: Hooks) -> None:
        self._hook = hooks.nic_claims
        self._projects = hooks.projects

    async def with_default_network(self, request: CreateVm) -> CreateVm:
        request = await (await self._hook.use()).with_default_network(request)
        if request.nics or request.bridge or project_of(request.name) == DEFAULT_PROJECT:
            return request
        return await (await self._projects.use()).with_default_network(request)

    async def shared_with(self, project: str) -> Collection[str]:
        """Return the names of the other projects' networks that *project* may use."""
        return await (await self._hook.use()).shared_with(project)

    async def peer_names(self) -> Mapping[VmId, str]:
        """Return the names, by id, of the VMs that a firewall rule can mean now."""
        return await (await self._hook.use()).peer_names()

    async def check_request(self, request: CreateVm, id: VmId) -> None:
        await (await self._hook.use()).check_request(request, id)

    async def check_free(self, vm: Vm, fixed_macs: Collection[str] = ()) -> None:
        """Raise what :meth:`creating` or :meth:`editing` would, and reserve nothing."""
        if networks_of(vm) or fixed_macs:
            await (await self._hook.use()).check_free(vm, fixed_macs)

    def has_private_network(self, request: CreateVm) -> bool:
        """Call after :meth:`with_default_network`."""
        if (claims := self._hook.loaded) is None:
            raise self._hook.unavailable_error()
        return claims.has_private_network(request)

    async def plan(self, vm: Vm, request: CreateVm) -> Vm:
        return await (await self._hook.use()).plan(vm, request)

    @contextlib.asynccontextmanager
    async def creating(self, vm: Vm, fixed_macs: Collection[str]) -> AsyncIterator[Vm]:
        async with (await self._hook.use()).creating(vm, fixed_macs) as reserved:
            yield reserved

    @contextlib.asynccontextmanager
    async def editing(self, before: Vm, after: Vm) -> AsyncIterator[Vm]:
        if not networks_of(after):
            yield after
            return
        async with (await self._hook.use()).editing(before, after) as reserved:
            yield reserved

    async def adopt(self, vm: Vm, *, exactly: bool = False) -> Vm:
        if all(nic.kind == "user" for nic in vm.nics):
            return vm
        return await (await self._hook.use()).adopt(vm, exactly=exactly)

    async def notes_on_taken(self, vm: Vm) -> list[str]:
        """Name what :meth:`adopt` would have to replace or drop, without reserving anything."""
        if all(nic.kind == "user" for nic in vm.nics):
            return []
        return await (await self._hook.use()).notes_on_taken(vm)

    async def release_deleted(self, vm: Vm) -> None:
        if networks_of(vm):
            # The VM is gone already. A restored component releases what no VM holds.
            with contextlib.suppress(VmUnavailableError):
                await (await self._hook.use()).release_deleted(vm)

    async def release_forgotten(self, vm_id: VmId) -> None:
        await (await self._hook.use()).release_forgotten(vm_id)


class Availability:
    """Whether this node can connect a VM's NICs. The checks raise VmError."""

    def __init__(self, hooks: Hooks) -> None:
        self._hook = hooks.network_checks

    def ready_networks(self) -> list[str]:
        checks = self._hook.loaded
        return checks.ready_networks() if checks and not self._hook.is_down else []

    def is_down_for(self, vm: Vm) -> bool:
        """Return whether *vm* needs the component, and that has failed or is overdue."""
        return bool(networks_of(vm)) and self._hook.is_down and self._hook.loaded is None

    async def check(self, vm: Vm, what: str, *, arriving: bool) -> None:
        if networks_of(vm):
            await (await self._hook.use()).check(vm, what, arriving=arriving)

    def check_now(self, vm: Vm, what: str, *, arriving: bool) -> None:
        if networks_of(vm):
            self._checks().check_now(vm, what, arriving=arriving)

    def check_addresses(self, vm: Vm, what: str) -> None:
        if networks_of(vm):
            self._checks().check_addresses(vm, what)

    def check_host_ports(self, vm: Vm, ports: list[Publish]) -> None:
        if ports and (self._hook.loaded is not None or self._hook.is_down):
            self._checks().check_host_ports(vm, ports)

    def _checks(self) -> NetworkChecks:
        if (checks := self._hook.loaded) is None:
            raise self._hook.unavailable_error()
        return checks


class Ports:
    """Opens the taps of NICs, and connections to guests."""

    def __init__(self, hooks: Hooks) -> None:
        self._hooks = hooks

    async def open_port(self, vm: Vm, nic: Nic) -> PortDescriptors:
        return await (await self._hooks.taps.use()).open_port(vm, nic)

    async def announce_trunks(self, vm: Vm) -> None:
        if (taps := self._hooks.taps.loaded) is not None:
            await taps.announce_trunks(vm)

    async def connect(self, vm: Vm, guest: Guest, port: int) -> trio.abc.HalfCloseableStream:
        """Connect to a TCP port of the guest, on whichever network it has."""
        # Without a bridge, the hook decides which of the guest's addresses the node may dial.
        is_bridged = not networks_of(vm) and any(nic.kind == "bridge" for nic in vm.nics)
        if guest.user_netdev is not None or (is_bridged and self._hooks.connect_port.is_down):
            return await guest.connect_port(port)
        return await (await self._hooks.connect_port.use())(vm, guest, port)
