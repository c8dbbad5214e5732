"""Gives NICs their MACs, addresses and published ports, unique in the cluster.

A NIC in a guest network needs a quorum to be reserved, but none to be used. A NIC on a host bridge
is checked against the replica and published later. A reservation that no VM has yet lasts while a
task holds the VM's id.
"""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from ipaddress import ip_address, ip_network
from typing import Final

import trio

from novacron.cluster.state.errors import StateUnavailableError
from novacron.cluster.state.store import Revision
from novacron.files.stored import new_id
from novacron.orchestration.frame.cluster_records import assumed, is_released
from novacron.orchestration.frame.requests import CreateVm, NewNic
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.networks.addresses import (
    addresses_of,
    allowed_vlans,
    check_trunk,
    first_free,
    parse_mac,
    parse_one_per_version,
    static_addressing,
    why_misfit,
    why_unusable,
)
from novacron.orchestration.networks.ledger import (
    NetworkChangedError,
    NicLedger,
    TakenError,
    address_key,
    has_default_route,
    port_label,
    taken_error,
)
from novacron.orchestration.networks.listeners import Listeners
from novacron.orchestration.networks.nic_publisher import NicPublisher
from novacron.orchestration.networks.published_ports import checked_ports
from novacron.orchestration.networks.records import NETWORKS, NICS, GuestNetwork, NicRecord
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.orchestration.vms.blueprint import new_mac, with_published_ports
from novacron.parsing.project_names import project_of
from novacron.record import Record
from novacron.tasks.queue import Tasks
from novacron.units import VmId
from novacron.vm.devices.pci import free_nic_slot
from novacron.vm.errors import VmCapacityError, VmConflictError, VmInvalidError, VmNotFoundError
from novacron.vm.networks.description import MAX_DEFAULT_QUEUES
from novacron.vm.networks.drivers import USER_NETWORK
from novacron.vm.networks.trunks import parse_trunk
from novacron.vm.qemu import loopback_guard
from novacron.vm.settings import NicModel
from novacron.vm.spec import Nic, Publish, Vm

LOAD_SECONDS: Final = 3.0
"""How long a VM that may need no guest network waits for the saved replica."""
PROMISE_SECONDS: Final = 60.0
"""How long a new NIC stays reserved without a VM or a task."""
QUORUM_SECONDS: Final = 10.0
MAX_ATTEMPTS: Final = 100


class _Draft(Record):
    """A NIC to reserve. Its MAC and addresses are replaced if they are taken, unless fixed."""

    nic: Nic
    fixed_mac: bool = False
    fixed_addresses: bool = False


class NicReservations:
    """The NIC reservations of this node's VMs."""

    def __init__(
        self, topology: NetworkTopology, inventory: Inventory, tasks: Tasks, listeners: Listeners
    ) -> None:
        self._topology = topology
        self.listeners = listeners
        self._inventory = inventory
        self.ledger = NicLedger(topology)
        self.publisher = NicPublisher(topology, self.ledger, inventory, tasks)
        self._in_flight: set[str] = set()
        """The keys of the addresses that this node is committing."""
        self._next_offset: dict[tuple[int, int], int] = {}
        """By network id and IP version, so that a search need not pass all used addresses."""

    async def with_default_network(self, request: CreateVm) -> CreateVm:
        """Return *request* with a NIC in the default network, if it asks for no other."""
        with trio.move_on_after(LOAD_SECONDS):
            await self._topology.cluster.load()
        default = self._topology.default_for(request.name)
        if request.nics or request.bridge or default is None:
            return request
        return request.model_copy(update={"nics": (NewNic(network=default.name),)})

    async def shared_with(self, project: str) -> Collection[str]:
        with trio.move_on_after(LOAD_SECONDS):
            await self._topology.cluster.load()
        return self._topology.shared_with(project)

    async def peer_names(self) -> Mapping[VmId, str]:
        with trio.move_on_after(LOAD_SECONDS):
            await self._topology.cluster.load()
        names = {nic.vm_id: nic.vm_name for nic in self._topology.nics.values()}
        return names | {id: vm.name for id, vm in self._inventory.vms.items()}

    async def check_request(self, request: CreateVm, id: VmId) -> None:
        """Raise VmError if no node could give a new VM its NICs, before images are fetched.

        *id* is that of a VM whose addresses and ports count as free, or empty.
        """
        if request.nics:
            vm = Vm(id=id or new_id(), name=request.name, memory_bytes=request.memory_bytes)
            await self.plan(vm, request)

    async def check_free(self, vm: Vm, fixed_macs: Collection[str]) -> None:
        """Raise what reserving the NICs of *vm* would, by the replica, and reserve nothing.

        What its record on this node has already is free. *fixed_macs* is as in :meth:`creating`.
        """
        had = current.nics if (current := self._inventory.find(vm.id)) else ()
        for nic in vm.nics:
            if nic.kind == "user" or nic in had:
                continue
            draft = _Draft(nic, (nic.network or nic.kind) in fixed_macs, fixed_addresses=True)
            if all(old.mac.lower() != nic.mac.lower() for old in had):
                self._with_free_mac(vm, draft, set())
            if nic.network is None:
                continue
            network = await self.find_network(nic.network)
            if all(old.network != nic.network for old in had):
                self._with_free_addresses(vm, draft, network, set())
                self._check_subnets_after_earlier_steps(vm, network)
            ports = held = next((old.publish for old in had if old.id == nic.id), ())
            if nic.kind == "private" and nic.publish != held:
                ports = await checked_ports(vm, nic, network, self._topology, self.listeners, held)
            self.ledger.check_free(
                self.ledger.record_of(vm, nic.model_copy(update={"publish": ports}))
            )

    def _check_subnets_after_earlier_steps(self, vm: Vm, network: GuestNetwork) -> None:
        """A dry run assigns no address, so the NICs of its earlier steps are counted."""
        added = taken.nics.get(network.name, 0) if (taken := assumed()) else 0
        nics = self._topology.nics
        for subnet in map(ip_network, network.subnets if network.kind == "private" else ()):
            left = subnet.num_addresses - 3 - added  # Less its first, its last and the gateway.
            # A VM that is replaced has the new one's id.
            others = (one.network == network.name and one.vm_id != vm.id for one in nics.values())
            if added > 0 and left <= len(nics) and left <= sum(others):
                raise _subnet_full_error(vm, network, str(subnet))

    def has_private_network(self, request: CreateVm) -> bool:
        networks = (self._topology.networks.get(one.network.lower()) for one in request.nics)
        return any(one is not None and one.kind == "private" for one in networks)

    async def plan(self, vm: Vm, request: CreateVm) -> Vm:
        """Return a new VM with the NICs that *request* asks for; reserve nothing. Raises VmError."""
        if not request.nics:
            return vm
        ports = [port.to_stored_port() for port in request.publish]
        vm = vm.model_copy(update={"nics": vm.nics if request.bridge else ()})
        for wanted in request.nics:
            model = {"model": wanted.model or request.nic_model}
            nic = await self.draft_nic(vm, wanted.model_copy(update=model))
            if nic.kind == "user":
                nic = nic.model_copy(update={"host_loopback": request.host_loopback})
            vm = vm.model_copy(update={"nics": (*vm.nics, nic)})
        if request.host_loopback and all(nic.kind != "user" for nic in vm.nics):
            raise VmInvalidError(
                f"cannot let {vm.name} reach the host's loopback",
                why="the VM would have no NIC on the user network",
                remedy="add --network user, or omit --host-loopback",
            )
        vm = vm.model_copy(update={"nics": with_published_ports(vm.nics, ports)})
        for nic in vm.nics:
            if nic.kind == "private":
                network = self._topology.find(nic.network or "")
                await checked_ports(vm, nic, network, self._topology, self.listeners)
        return vm

    @contextlib.asynccontextmanager
    async def creating(self, vm: Vm, fixed_macs: Collection[str]) -> AsyncIterator[Vm]:
        """Reserve the NICs of a planned VM for the block, which must queue its task.

        A MAC that is taken is replaced, except in the networks *fixed_macs*.
        """
        drafts = [
            _Draft(nic, (nic.network or nic.kind) in fixed_macs, fixed_addresses=True)
            for nic in vm.nics
            if nic.kind != "user"
        ]
        async with self._reserving(vm, drafts) as reserved:
            yield reserved

    async def new_nic(self, vm: Vm, request: NewNic) -> Nic:
        """Validate and reserve another NIC for *vm*. Raises VmError or StateError."""
        nic = await self.draft_nic(vm, request)
        if nic.kind == "user":
            return nic
        extended = vm.model_copy(update={"nics": (*vm.nics, nic)})
        draft = _Draft(nic, fixed_mac=bool(request.mac), fixed_addresses=True)
        async with self._reserving(extended, [draft]) as reserved:
            self.publisher.promise(reserved.nics[-1].mac, PROMISE_SECONDS)
            return reserved.nics[-1]

    @contextlib.asynccontextmanager
    async def readdressing(
        self, vm: Vm, old: Nic, ips: Sequence[str] | None, mac: str | None
    ) -> AsyncIterator[Nic]:
        """Reserve other addresses for a NIC while the block saves it; then release the old ones."""
        new = await self.draft_addresses(vm, old, ips, mac)
        drafts = [_Draft(new, fixed_mac=True, fixed_addresses=True)] if new.network else []
        try:
            async with self._reserving(_with_nic(vm, old, new), drafts) as reserved:
                new_nic = next(one for one in reserved.nics if one.id == old.id)
                yield new_nic.model_copy(update={"trunk": old.trunk})
            if new.mac != old.mac.lower():
                await self.release(old)
        finally:
            await self.publisher.settle([old.mac.lower(), new.mac] if new.network else [])

    async def draft_addresses(
        self, vm: Vm, old: Nic, ips: Sequence[str] | None, mac: str | None
    ) -> Nic:
        """Validate a request for other addresses, and return the NIC with them."""
        had = addresses_of(old)
        others = vm.model_copy(update={"nics": tuple(one for one in vm.nics if one.id != old.id)})
        wanted = NewNic(
            network=old.network or old.kind,
            mac=mac or old.mac,
            ips=tuple(had if ips is None else ips),
        )
        checked = await self.draft_nic(others, wanted)
        changes: dict[str, object] = {"mac": checked.mac}
        for field in ("ipv4", "ipv6"):
            if getattr(checked, field) or old.kind != "private":
                changes[field] = getattr(checked, field)
        return old.model_copy(update=changes)

    async def adopt(self, vm: Vm, *, exactly: bool = False) -> Vm:
        """Reserve those NICs of *vm* that it does not have on this node yet. Call it in a task.

        Each keeps its MAC, addresses and ports if they are free; otherwise it gets new ones and
        no port, or with *exactly* TakenError is raised. Raises VmError or StateError.
        """
        with trio.move_on_after(LOAD_SECONDS):
            await self._topology.cluster.load()
        current = self._inventory.vms.get(vm.id)
        has = {_identity(nic) for nic in current.nics} if current else set()
        for now in current.nics if current and not exactly else ():
            if now.network:  # It may have got other addresses since a snapshot recorded it.
                vm = _with_nic(vm, now, now)
        drafts = [
            _Draft(nic, fixed_mac=exactly, fixed_addresses=exactly)
            for nic in vm.nics
            if nic.kind != "user" and _identity(nic) not in has
        ]
        for draft in drafts:  # An archive may contain anything.
            parse_one_per_version(addresses_of(draft.nic), f"cannot connect {vm.name}")
        async with self._reserving(vm, drafts) as reserved:
            return reserved

    async def notes_on_taken(self, vm: Vm) -> list[str]:
        with trio.move_on_after(LOAD_SECONDS):
            await self._topology.cluster.load()
        return self.ledger.notes_on_taken(vm)

    @contextlib.asynccontextmanager
    async def editing(self, before: Vm, after: Vm) -> AsyncIterator[Vm]:
        """Reserve the ports that an edit adds while the block saves it; then release the rest."""
        held = {nic.id: nic.publish for nic in before.nics}
        changed = [
            nic for nic in after.nics if nic.kind == "private" and nic.publish != held.get(nic.id)
        ]
        try:
            with contextlib.ExitStack() as holds:
                for nic in changed:
                    if nic.publish:
                        holds.enter_context(self.publisher.holding(nic.mac))
                        after = _with_nic(after, nic, await self._add_ports(before, nic))
                yield after
        finally:
            if changed or before.name != after.name:
                await self.publisher.settle(nic.mac for nic in after.nics if nic.network)

    async def release(self, nic: Nic) -> None:
        """Release a NIC that was removed from its VM, or never added. Needs no quorum."""
        mac = nic.mac.lower()

        def is_obsolete(record: NicRecord) -> bool:
            own = record.node == self._topology.own_id or record.vm_id in self._inventory.vms
            return own and record.vm_id not in self.publisher.local.get(mac, ())

        await self.publisher.release([mac] if nic.kind != "user" else [], is_obsolete)

    async def release_deleted(self, vm: Vm) -> None:
        """Release the NICs of a VM that was deleted here, unless it lives on elsewhere."""
        if vm.is_migrating:
            return
        own_id, generation = self._topology.own_id, vm.current_generation()
        await self.publisher.release(
            [nic.mac.lower() for nic in vm.nics if nic.network],
            lambda old: old.vm_id == vm.id and (old.node == own_id or old.generation < generation),
        )

    async def release_forgotten(self, vm_id: VmId) -> None:
        """Release the NICs of a VM that an operator has declared lost."""
        macs = [mac for mac, one in self._topology.nics.items() if one.vm_id == vm_id]
        await self.publisher.release(macs, lambda old: old.vm_id == vm_id)

    async def find_network(self, name: str, *, latest: bool = False) -> GuestNetwork:
        """Return a network, even one that has not reached the replica. Raises VmNotFoundError.

        *latest*: with the changes that have not reached it either, if there is a quorum.
        """
        await self._topology.cluster.load()
        if (latest or name.lower() not in self._topology.networks) and self._topology.own_id:
            with contextlib.suppress(StateUnavailableError):
                collections = await self._topology.cluster.start()
                await collections.read(NETWORKS, name.lower(), within=LOAD_SECONDS)
        return self._topology.find(name)

    async def draft_nic(self, vm: Vm, request: NewNic) -> Nic:
        """Validate a request for another NIC, and build it without assigned addresses."""
        name = request.network.lower()
        what = f"cannot connect {vm.name} to network {name}"
        slot = free_nic_slot(vm, what)
        if any((nic.network or nic.kind) == name and nic.kind != "bridge" for nic in vm.nics):
            raise VmConflictError(
                what, why="the VM already has a NIC in that network", remedy="use each network once"
            )
        mac = parse_mac(request.mac, what) if request.mac else new_mac()
        if any(nic.mac.lower() == mac for nic in vm.nics):
            raise taken_error(vm.name, mac, "MAC address", None)
        default: NicModel = "e1000e" if vm.os == "windows" else "virtio"
        model = request.model or (vm.nics[0].model if vm.nics else default)
        if name == USER_NETWORK:
            if request.ips or request.limit_bits_per_second or not request.anti_spoofing:
                raise VmInvalidError(
                    what,
                    why="the user network has no fixed addresses, rate limits or anti-spoofing",
                    remedy="omit these options, or use a network from `novacron network list`",
                )
            if request.trunk:
                raise VmInvalidError(
                    what,
                    why="the user network has no VLANs",
                    remedy="put the trunk on a lan from `novacron network list`",
                )
            # One QEMU serves all user NICs of a VM, so they share the setting.
            return Nic(
                mac=mac, slot=slot, model=model, host_loopback=not loopback_guard.is_wanted(vm)
            )
        network = await self.find_network(name, latest=bool(request.trunk))
        addresses = {one.version: str(one) for one in parse_one_per_version(request.ips, what)}
        for address in addresses.values():
            if why := self._why_unusable(vm, address, network):
                remedy = f"choose a free address in {' or '.join(network.subnets)}, or omit --ip"
                if not network.subnets:
                    remedy = "omit --ip to use the LAN's DHCP, or create the network with --subnet"
                raise VmInvalidError(what, why=why, remedy=remedy)
            await self._check_address_free(vm, network, address)
        nic = Nic(
            kind=network.kind,
            network=network.name,
            mac=mac,
            slot=slot,
            ipv4=addresses.get(4),
            ipv6=addresses.get(6),
            mtu=network.mtu,
            model=model,
            queues=self._queues(vm, network) if model == "virtio" else 1,
            anti_spoofing=request.anti_spoofing,
            limit_bits_per_second=request.limit_bits_per_second,
            trunk=parse_trunk(request.trunk),
        )
        check_trunk(nic, network, what)
        return nic

    async def _check_address_free(self, vm: Vm, network: GuestNetwork, address: str) -> None:
        """Raise TakenError early. The replica may be behind, so it only tells whom to look up."""
        claim = self._topology.claims.get(address_key(network.name, address))
        for mac in list(claim.holders.values()) if claim else ():
            await self.publisher.settle([mac])
            collections = await self._topology.cluster.start()
            holder, _ = await collections.read(NICS, mac, within=QUORUM_SECONDS)
            if holder is None or holder.vm_id == vm.id or is_released(holder.vm_id):
                continue
            if address in holder.addresses:
                raise taken_error(vm.name, address, "address", holder.vm_name)

    def _why_unusable(self, vm: Vm, address: str, network: GuestNetwork) -> str:
        for other in self._topology.networks.values():
            if address in other.outside_addresses:
                is_own = other is network or project_of(other.name) == project_of(vm.name)
                owner = f"network {other.name}" if is_own else "a network of another project"
                return f"{address} is the outside address of {owner}"
        for node in self._topology.nodes.values():
            if address == node.address:
                return f"{address} is the address of node {node.name}"
        return why_unusable(ip_address(address), network)

    def _queues(self, vm: Vm, network: GuestNetwork) -> int:
        """Return a NIC's number of queues; without vhost-net one thread would serve them all."""
        nodes = [one for one in self._topology.nodes.values() if network.id in one.ready]
        has_vhost = nodes and all(one.vhost_net for one in nodes)
        return min(vm.cpus, MAX_DEFAULT_QUEUES) if has_vhost else 1

    @contextlib.asynccontextmanager
    async def _reserving(self, vm: Vm, drafts: Sequence[_Draft]) -> AsyncIterator[Vm]:
        """Reserve all of *drafts* or none, and release them if the block fails."""
        if any(draft.nic.network for draft in drafts):
            await self.publisher.settle()
        reserved: list[Nic] = []
        with contextlib.ExitStack() as holds:
            try:
                for draft in drafts:
                    reserved.append(await self._reserve(vm, draft, holds))
                    vm = _with_nic(vm, draft.nic, reserved[-1])
                yield vm
            except Exception:
                for nic in reserved:
                    if nic.network:
                        await self.release(nic)
                raise

    async def _reserve(self, vm: Vm, draft: _Draft, holds: contextlib.ExitStack) -> Nic:
        lost: set[str] = set()
        """The MACs, addresses and ports that others turned out to have."""
        ports: tuple[Publish, ...] = ()
        for _ in range(MAX_ATTEMPTS):
            try:
                if draft.nic.network is None:
                    return self._with_free_mac(vm, draft, lost)
                network, revision = await self._read_network(vm, draft.nic.network)
                ports = await self._usable_ports(vm, draft, network, lost)
                nic = self._with_free_mac(vm, draft, lost).model_copy(update={"publish": ports})
                nic = self._with_free_addresses(vm, draft._replace(nic=nic), network, lost)
                holds.enter_context(self.publisher.holding(nic.mac))
                await self._commit(vm, nic, network, revision)
            except NetworkChangedError:
                continue
            except TakenError as exc:
                fixed = [draft.nic.mac.lower()] if draft.fixed_mac else []
                fixed += addresses_of(draft.nic) if draft.fixed_addresses else ()
                fixed += map(port_label, ports) if draft.fixed_addresses else ()
                if exc.taken in fixed:
                    raise
                lost.add(exc.taken)
            else:
                return nic
        raise StateUnavailableError(
            f"cannot reserve an address for {vm.name}",
            why="too many concurrent reservations from other nodes",
            remedy="try again",
        )

    async def _usable_ports(
        self, vm: Vm, draft: _Draft, network: GuestNetwork, lost: set[str]
    ) -> tuple[Publish, ...]:
        """Return the ports to reserve. An imported VM loses those that it cannot have here."""
        if draft.fixed_addresses:
            return await checked_ports(vm, draft.nic, network, self._topology, self.listeners)
        found: list[Publish] = []
        for port in draft.nic.publish if network.kind == "private" else ():
            with contextlib.suppress(VmConflictError, VmInvalidError):
                trial = draft.nic.model_copy(update={"publish": (*found, port)})
                checked = await checked_ports(
                    vm, trial, network, self._topology, self.listeners, found
                )
                if port_label(checked[-1]) not in lost:
                    found.append(checked[-1])
        return tuple(found)

    async def _read_network(self, vm: Vm, name: str) -> tuple[GuestNetwork, Revision | None]:
        await self.find_network(name)
        try:
            collections = await self._topology.cluster.start()
            network, revision = await collections.read(NETWORKS, name, within=QUORUM_SECONDS)
        except StateUnavailableError as exc:
            raise StateUnavailableError(
                f"cannot make a reservation for {vm.name} in network {name}",
                why=f"that needs a quorum: {exc.why or exc.what}",
                remedy="see `novacron cluster status`",
            ) from exc
        if network is None:
            raise VmNotFoundError(
                f"network {name} does not exist",
                remedy="see `novacron network list`",
                missing="network",
            )
        return network, revision

    def _with_free_mac(self, vm: Vm, draft: _Draft, lost: set[str]) -> Nic:
        mac = draft.nic.mac.lower()
        while mac in lost or (holder := self._holder_of_mac(mac, vm, draft.nic)):
            if draft.fixed_mac:
                raise taken_error(vm.name, mac, "MAC address", holder)
            mac = new_mac()
        return draft.nic.model_copy(update={"mac": mac})

    def _holder_of_mac(self, mac: str, vm: Vm, nic: Nic) -> str:
        """Return the name of the VM that is known to have *mac* on another NIC, or nothing."""
        for id in self.publisher.local.get(mac, ()):
            holder = self._inventory.vms[id]
            own = id == vm.id and (nic.id, mac) in (
                (one.id, one.mac.lower()) for one in holder.nics
            )
            if not (own or is_released(id)):
                return holder.name
        record = self._topology.nics.get(mac)
        is_free = record is None or record.vm_id == vm.id or is_released(record.vm_id)
        return record.vm_name if record and not is_free else ""

    def _with_free_addresses(
        self, vm: Vm, draft: _Draft, network: GuestNetwork, lost: set[str]
    ) -> Nic:
        """Fit a NIC to *network*. Nothing may be awaited between this and :meth:`_commit`."""
        # A copy of a VM loses the VLANs that it cannot have here; a request has been refused.
        nic = draft.nic.model_copy(update={"trunk": allowed_vlans(draft.nic.trunk, network)})
        check_trunk(nic, network, f"cannot connect {vm.name} to network {network.name}")
        if (why := why_misfit(nic, network)) and draft.fixed_addresses:
            raise VmConflictError(
                f"cannot connect {vm.name} to network {network.name}",
                why=why,
                remedy=f"see `novacron network show {network.name}`",
            )
        addresses = {
            ip_address(one).version: str(ip_address(one))
            for one in addresses_of(nic)
            if draft.fixed_addresses or not (one in lost or self._why_unusable(vm, one, network))
        }
        for subnet in map(ip_network, network.subnets if network.kind == "private" else ()):
            if subnet.version in addresses:
                continue

            def is_taken(address: str) -> bool:
                key = address_key(network.name, address)
                if key in self._in_flight or address in lost or address in network.gateways:
                    return True
                claim = self._topology.claims.get(key)
                holder = self._topology.nics.get(claim.holders.get(address, "")) if claim else None
                return holder is not None and not is_released(holder.vm_id)

            start = self._next_offset.get((network.id, subnet.version), 0)
            # After losing to another node, which searches the same way, get out of its path.
            races = sum("/" not in one for one in lost - {nic.ipv4, nic.ipv6})
            start += secrets.randbelow(4 ** min(races, 8)) if races > 1 else 0
            if (free := first_free(subnet, start, is_taken)) is None:
                raise _subnet_full_error(vm, network, str(subnet))
            addresses[subnet.version] = free
            offset = int(ip_address(free)) - int(subnet.network_address)
            self._next_offset[network.id, subnet.version] = offset - 1
        changes = {"kind": network.kind, "ipv4": addresses.get(4), "ipv6": addresses.get(6)}
        fitted = nic.model_copy(update=changes)
        if draft.fixed_addresses and (nic.mtu or 0) > network.mtu:
            raise VmConflictError(
                f"cannot connect {vm.name} to network {network.name}",
                why=f"the NIC has the MTU {nic.mtu}, but the network only {network.mtu}",
                remedy=f"see `novacron network show {network.name}`",
            )
        earlier = vm.nics[: [one.id for one in vm.nics].index(nic.id)]
        routes = not has_default_route(earlier, self._topology.networks)
        static = static_addressing(fitted, network, default_route=routes)
        mtu = nic.mtu if draft.fixed_addresses else network.mtu
        return fitted.model_copy(update={"static": static, "mtu": mtu})

    async def _commit(
        self, vm: Vm, nic: Nic, network: GuestNetwork, revision: Revision | None
    ) -> None:
        def unless_taken(old: NicRecord | None) -> NicRecord:
            if old is not None and old.vm_id != vm.id:
                raise taken_error(vm.name, nic.mac, "MAC address", old.vm_name)
            return self.ledger.record_of(vm, nic)

        keys = {address_key(network.name, one) for one in addresses_of(nic)} - self._in_flight
        self._in_flight |= keys
        try:
            async with self.publisher.lock(nic.mac):
                await self.ledger.write(nic.mac, unless_taken, revision)
        finally:
            self._in_flight -= keys

    async def _add_ports(self, vm: Vm, nic: Nic) -> Nic:
        """Reserve the ports of *nic* in addition to those that it has in *vm*."""
        held = next(one for one in vm.nics if one.id == nic.id).publish
        network, revision = await self._read_network(vm, nic.network or "")
        ports = await checked_ports(vm, nic, network, self._topology, self.listeners, held)

        def with_both(old: NicRecord | None) -> NicRecord:
            if old is not None and old.vm_id != vm.id:
                raise taken_error(vm.name, nic.mac, "MAC address", old.vm_name)
            has = old.publish if old else ()
            added = [one for one in ports if not any(_same_listener(one, other) for other in has)]
            return self.ledger.record_of(vm, nic.model_copy(update={"publish": (*has, *added)}))

        async with self.publisher.lock(nic.mac):
            await self.ledger.write(nic.mac, with_both, revision)
        return nic.model_copy(update={"publish": ports})


def _subnet_full_error(vm: Vm, network: GuestNetwork, subnet: str) -> VmCapacityError:
    return VmCapacityError(
        f"cannot connect {vm.name} to network {network.name}",
        why=f"the subnet {subnet} has no free address left",
        remedy=f"delete a VM or remove a NIC; `novacron network show {network.name}` lists them",
    )


def _same_listener(one: Publish, other: Publish) -> bool:
    return one == other.model_copy(update={"guest_port": one.guest_port})


def _identity(nic: Nic) -> tuple[str | None, ...]:
    return nic.mac.lower(), nic.network, nic.ipv4, nic.ipv6


def _with_nic(vm: Vm, old: Nic, new: Nic) -> Vm:
    nics = tuple(new if nic.id == old.id else nic for nic in vm.nics)
    return vm.model_copy(update={"nics": nics})
