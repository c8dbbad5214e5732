"""Creates, shows, changes and deletes guest networks."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol, cast

import trio

from novacron.cluster.members import MEMBERS
from novacron.cluster.state.errors import StateUnavailableError
from novacron.orchestration.frame.cluster_records import assumed_networks, is_released, with_assumed
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.host.projects import ProjectGuard
from novacron.orchestration.host.promises import Change, RecordChange
from novacron.orchestration.networks import definition, host_fit
from novacron.orchestration.networks.addresses import blocked_vlans
from novacron.orchestration.networks.ledger import address_key
from novacron.orchestration.networks.listeners import published_everywhere
from novacron.orchestration.networks.network_changes import endings_of_edit
from novacron.orchestration.networks.network_store import change_network
from novacron.orchestration.networks.records import NETWORKS, GuestNetwork, NicRecord
from novacron.orchestration.networks.reservations import NicReservations
from novacron.orchestration.networks.survey import NodeSurvey
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.orchestration.networks.vm_filters import VmFilters
from novacron.orchestration.vms.views import port_view
from novacron.parsing.address import host_of
from novacron.parsing.project_names import project_of
from novacron.tasks import conditions
from novacron.vm.errors import VmConflictError, VmNotFoundError
from novacron.vm.networks.description import domain_of
from novacron.vm.networks.trunks import format_trunk

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.networks.requests import CreateNetwork, EditNetwork

MAX_NAMED_VMS: Final = 10
READ_SECONDS: Final = 2.0


class Hosts(Protocol):
    """The nodes' shares of the networks."""

    async def survey(self, candidate: GuestNetwork) -> Sequence[NodeSurvey]: ...

    async def wait_applied(self, name: str) -> None: ...


class Gateways(Protocol):
    async def hand_over(self, network: str, node: str) -> object: ...


class NetworkAdministration:
    """The operations on networks. Changes need a quorum; views use this node's replica."""

    def __init__(
        self,
        context: NodeContext,
        topology: NetworkTopology,
        inventory: Inventory,
        reservations: NicReservations,
        hosts: Hosts,
        gateways: Gateways,
    ) -> None:
        self._own = context.own
        self._topology = topology
        self._inventory = inventory
        self._vm_filters = VmFilters(topology, inventory)
        self._reservations = reservations
        self._peers = context.peers
        self._projects = ProjectGuard(context.hooks)
        self._hosts = hosts
        self._gateways = gateways

    async def create(self, request: CreateNetwork) -> responses.GuestNetwork:
        """Create a network on all nodes that can have it. A refusal changes nothing."""
        network = await self.check_new(request)
        what = f"cannot create network {network.name}"

        def add(networks: Mapping[str, GuestNetwork], nics: Sequence[NicRecord]) -> GuestNetwork:
            definition.check_new(network, networks.values(), what)
            return network.model_copy(update={"id": definition.new_id(networks.values())})

        async with self._projects.reserving_network(network.name):
            await change_network(self._topology, network.name, add)
        await self._hosts.wait_applied(network.name)
        return await self.view(network.name)

    async def plan(self, request: CreateNetwork) -> responses.GuestNetwork:
        return self._describe(await self.check_new(request), 0) | {"nodes": []}

    async def plan_create(self, request: CreateNetwork) -> Change:
        async def fitted_to_hosts() -> Change:
            return Change(records=self._records_with(await self.check_new(request)))

        await self._topology.cluster.load()
        draft = definition.define(request)
        definition.check_new(
            draft, self._topology.networks.values(), f"cannot create network {draft.name}"
        )
        return Change(records=self._records_with(draft), refine=fitted_to_hosts)

    def _records_with(self, network: GuestNetwork) -> Sequence[RecordChange]:
        """Return the records that saving *network* changes: a new default displaces the old one."""
        displaced = [
            other.model_copy(update={"default": False})
            for other in _others(self._topology.networks, network.name)
            if network.default and definition.is_default_beside(network.name, other)
        ]
        return [RecordChange(NETWORKS.name, one.name, one) for one in (network, *displaced)]

    async def check_new(self, request: CreateNetwork) -> GuestNetwork:
        """Return the network that :meth:`create` would make, or raise its refusal."""
        draft = definition.define(request)
        what = f"cannot create network {draft.name}"
        # First, because the hosts would report another network's subnet as a mere route.
        definition.check_new(draft, await self._current_networks(), what)
        await self._check_outside_addresses(draft.outside_addresses, what)
        return host_fit.fitted(draft, request, await self._hosts.survey(draft))

    async def edit(self, request: EditNetwork) -> responses.GuestNetwork:
        """Change a network's settings, and then its gateway node."""
        before = await self._reservations.find_network(request.network)
        name, node = before.name, await self._check_hosts(before, request)
        with_nics = request.outside_addresses is not None
        await change_network(
            self._topology, name, partial(_edited, name, request), with_nics=with_nics
        )
        if node is not None:
            await self._gateways.hand_over(name, node.name)
        await self._hosts.wait_applied(name)
        return await self.view(name)

    async def plan_edit(self, request: EditNetwork) -> Change:
        before = await self._reservations.find_network(request.network)
        name, after = before.name, definition.edited(before, request)
        nics = self._nics_in(name)

        async def check() -> None:
            await self._check_hosts(before, request)
            _edited(name, request, self._topology.networks, self._nics_in(name))

        return Change(
            records=self._records_with(after),
            endings=[*endings_of_edit(before, after, nics, self._vm_filters)],
            check=check,
        )

    def _nics_in(self, name: str) -> Sequence[NicRecord]:
        return [
            nic
            for nic in self._topology.nics.values()
            if nic.network == name and not is_released(nic.vm_id)
        ]

    async def _check_hosts(self, before: GuestNetwork, request: EditNetwork) -> Node | None:
        """Raise what the hosts have against *request*, and return the gateway's new node, if any."""
        name, what = before.name, f"cannot change network {before.name}"
        after = definition.edited(before, request)
        definition.check_outside_addresses(after, _others(self._topology.networks, name), what)
        added = [one for one in after.outside_addresses if one not in before.outside_addresses]
        await self._check_outside_addresses(added, what)
        if added:
            candidate = after.model_copy(update={"outside_addresses": tuple(added)})
            host_fit.check_addresses_free(await self._hosts.survey(candidate), what)
        node = self._gateway_candidate(before, request.gateway_node, what)
        if node is not None:
            await self._check_ports_free(name, node, what)

        return node

    async def delete(self, name: str) -> responses.DeletedNetwork:
        """Delete a network that no NIC and no firewall rule uses."""
        name = (await self._reservations.find_network(name)).name
        await self._reservations.publisher.settle()
        await change_network(
            self._topology, name, partial(self._check_unused, name), with_nics=True
        )
        return {"name": name}

    async def plan_delete(self, name: str) -> Change:
        name = (await self._reservations.find_network(name)).name

        async def check() -> None:
            await self._reservations.publisher.settle()
            self._check_unused(name, self._topology.networks, self._nics_in(name))

        return Change(
            records=[RecordChange(NETWORKS.name, name, None)],
            concerns=[nic.vm_id for nic in self._nics_in(name)],
            check=check,
        )

    def _check_unused(
        self, name: str, networks: Mapping[str, GuestNetwork], nics: Sequence[NicRecord]
    ) -> None:
        what = f"cannot delete network {name}"
        _existing(networks, name)
        # A local VM may lack its reservation, as when another VM has its address.
        users = [nic.vm_name for nic in nics] + [
            vm.name
            for vm in self._inventory.vms.values()
            if any(nic.network == name for nic in vm.nics) and not is_released(vm.id)
        ]
        if users:
            raise VmConflictError(
                what,
                why=f"the network is in use by {_listed(users)}",
                remedy=f"delete those VMs, or remove their NICs: novacron vm nic remove {min(users)} {name}",
            )
        if users := [*self._vms_with_rules_for(name)]:
            raise VmConflictError(
                what,
                why=f"the network is in use by firewall rules of {_listed(users)}",
                remedy=f"remove those rules; `novacron vm firewall {min(users)}` lists them",
            )

    async def view(self, name: str) -> responses.GuestNetwork:
        network = await self._reservations.find_network(name)
        conditions.show("network", network)
        blocked = self._blocked_vlans(network)
        nics: list[responses.NetworkNic] = [
            {
                "vm": nic.vm_name,
                "mac": mac,
                "addresses": [*nic.addresses],
                "publish": [port_view(port) for port in nic.publish],
                "blocked_vlans": blocked.get(mac) or None,
            }
            for mac, nic in sorted(self._topology.nics.items(), key=lambda one: one[1].vm_name)
            if nic.network == network.name
        ]
        return self._describe(network, len(nics)) | {"nics": nics}

    async def list(self, counts_vm: Callable[[str], bool] = bool) -> responses.NetworkList:
        """List the networks, counting the NICs of the VMs whose names *counts_vm* accepts."""
        await self._topology.cluster.load()
        nics = self._topology.nics.values()
        counts = Counter(nic.network for nic in nics if counts_vm(nic.vm_name))
        networks = sorted(self._topology.networks.items())
        return {"networks": [self._describe(one, counts[name]) for name, one in networks]}

    def _blocked_vlans(self, network: GuestNetwork) -> dict[str, str]:
        """Return, by MAC, the VLANs that trunks list although *network* does not allow them."""
        vms = self._vm_filters.all().values() if network.kind == "lan" else ()
        return {
            nic.mac.lower(): format_trunk(blocked_vlans(nic.trunk, network))
            for vm in vms
            for nic in vm.nics
            if nic.network == network.name
        }

    def _describe(self, network: GuestNetwork, nic_count: int) -> responses.GuestNetwork:
        private = network.kind == "private"
        gateway = self._topology.gateways.get(network.name) if private else None
        nodes = sorted(self._nodes(), key=lambda node: node.name)
        # The record's fields are public as they are, and in their order, which depends on the values.
        stored = network.model_dump(mode="json", include=set(GuestNetwork.model_fields))
        return cast("responses.GuestNetwork", stored) | {
            "project": project_of(network.name),
            "domain": domain_of(network.name) if private else None,
            "gateway_node": gateway.node_name if gateway else None,
            "encryption_why": network.encryption_why
            if private
            else "a lan's traffic crosses the LAN as it is",
            "managed_by": network.managed_by,
            "trunk": network.trunk,
            "nic_count": nic_count,
            "nics": [],
            "nodes": [self._describe_node(network, node) for node in nodes],
        }

    def _describe_node(self, network: GuestNetwork, node: Node) -> responses.NetworkNode:
        if why := self._why_lacking(network, node):
            return {"name": node.name, "ready": False, "why": why}
        record = self._topology.nodes[node.id]
        failure = record.gateway_problems.get(network.name, "")
        why = failure and f"cannot be the gateway: {failure}"
        return {
            "name": node.name,
            "ready": True,
            "why": why or record.obstacles.get(network.name, ""),
        }

    def _nodes(self) -> Sequence[Node]:
        return [self._own, *self._peers.all_nodes()]

    def _why_lacking(self, network: GuestNetwork, node: Node) -> str:
        record = self._topology.nodes.get(node.id)
        if node != self._own and node.id not in self._peers.round_trips():
            return "node is unreachable"
        if network.name in assumed_networks():
            return ""
        if record is None:
            return "node has not reported its networks; its release may be too old"
        if network.id in record.ready:
            return ""
        return record.problems.get(network.name) or "node has not set the network up yet"

    def _gateway_candidate(
        self, network: GuestNetwork, reference: str | None, what: str
    ) -> Node | None:
        if reference is None:
            return None
        given = reference.strip().lower()
        found = [one for one in self._nodes() if given in (one.name.lower(), one.id)]
        found = found or [one for one in self._nodes() if given[3:] and one.id.startswith(given)]
        if len(found) != 1:
            raise VmNotFoundError(
                what,
                why=f"node {reference} not found",
                remedy="see `novacron node list`",
                missing="node",
            )
        if why := self._why_lacking(network, found[0]):
            raise VmConflictError(
                what,
                why=f"{found[0].name} cannot be the gateway: {why}",
                remedy=f"choose another node; `novacron network show {network.name}` lists them",
            )
        return found[0]

    async def _check_ports_free(self, name: str, node: Node, what: str) -> None:
        """Refuse a move that nothing forces, if it would take a port from a program on *node*."""
        owner, ports = self._topology.gateways.get(name), published_everywhere(name, self._topology)
        if owner is not None and owner.node == node.id:
            return
        if used := await self._reservations.listeners.used_on(node, ports):
            protocol, number = used[0]
            raise VmConflictError(
                what,
                why=f"{ports[used[0]]} publishes {protocol} port {number}, which is in use by a process on {node.name}",
                remedy="stop that process, choose another node, or publish the port on an outside address",
            )

    async def _current_networks(self) -> Collection[GuestNetwork]:
        """Return all networks without starting the cluster state, which a refusal must not do."""
        await self._topology.cluster.load()
        if self._topology.own_id:
            with contextlib.suppress(StateUnavailableError):
                collections = await self._topology.cluster.start()
                stored = await collections.read_all(NETWORKS, within=READ_SECONDS)
                return with_assumed(NETWORKS, stored).values()
        return [*self._topology.networks.values()]

    async def _check_outside_addresses(self, addresses: Sequence[str], what: str) -> None:
        if not addresses:
            return
        own = await trio.to_thread.run_sync(host_fit.host_addresses)
        users = {one.address or "": f"node {one.name}" for one in self._topology.nodes.values()}
        if self._topology.own_id:
            members = (await self._topology.cluster.start()).view(MEMBERS).values()
            users |= {
                host_of(one.address): f"node {one.name}" for one in members if not one.removed
            }
        for address in addresses:
            for name, network in self._topology.networks.items():
                if holder := self._reservations.ledger.holder(address_key(name, address), address):
                    users[address] = holder.vm_name
                elif address in network.outside_addresses:
                    users[address] = f"network {name}"
            host_fit.check_outside_address(address, own, users, what)

    def _vms_with_rules_for(self, name: str) -> Sequence[str]:
        local = self._inventory.vms
        found = [
            vm.name
            for vm in local.values()
            if vm.firewall and any(rule.peer_network == name for rule in vm.firewall.rules)
            if not is_released(vm.id)
        ]
        for id, record in self._topology.vms.items():
            rules = (record.spec.get("firewall") or {}).get("rules", ())
            if record.node != self._own.id and id not in local and not is_released(id):
                found += [record.name for rule in rules if rule.get("peer_network") == name]
        return found


def _edited(
    name: str, request: EditNetwork, networks: Mapping[str, GuestNetwork], nics: Sequence[NicRecord]
) -> GuestNetwork:
    what = f"cannot change network {name}"
    old = _existing(networks, name)
    new = definition.edited(old, request)
    definition.check_outside_addresses(new, _others(networks, name), what)
    for address in set(old.outside_addresses) - set(new.outside_addresses):
        if users := [
            nic.vm_name for nic in nics if any(port.host_address == address for port in nic.publish)
        ]:
            raise VmConflictError(
                what,
                why=f"the outside address {address} has published ports of {_listed(users)}",
                remedy="change those first with `novacron vm edit --publish`",
            )
    return new


def _existing(networks: Mapping[str, GuestNetwork], name: str) -> GuestNetwork:
    if name not in networks:
        raise VmNotFoundError(
            f"network {name} does not exist",
            remedy="see `novacron network list`",
            missing="network",
        )
    return networks[name]


def _others(networks: Mapping[str, GuestNetwork], name: str) -> list[GuestNetwork]:
    return [one for key, one in networks.items() if key != name]


def _listed(names: Iterable[str]) -> str:
    found = sorted(set(names))
    more = f" and {len(found) - MAX_NAMED_VMS} more" if found[MAX_NAMED_VMS:] else ""
    return ", ".join(found[:MAX_NAMED_VMS]) + more
