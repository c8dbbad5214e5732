"""Keeps this host's guest networks equal to the cluster's records, and publishes what it has."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.state.errors import StateError
from novacron.observe import Gauge
from novacron.orchestration.frame.controller import loop_pass
from novacron.orchestration.frame.peers import Node, Peers
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.networks import underlay
from novacron.orchestration.networks.host_description import describe_host
from novacron.orchestration.networks.ledger import NicLedger
from novacron.orchestration.networks.local_nics import LocalNic, LocalNics
from novacron.orchestration.networks.records import (
    GATEWAYS,
    NETWORKS,
    NICS,
    NODES,
    GuestNetwork,
    NodeRecord,
)
from novacron.orchestration.networks.survey import NodeSurvey, Surveyor
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.orchestration.networks.underlay import why_versions_clash
from novacron.orchestration.networks.vm_filters import VmFilters
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.units import VmId
from novacron.vm.errors import VmError, VmUnavailableError
from novacron.vm.networks.description import overlay_mtu
from novacron.vm.networks.host_service import NetworkService
from novacron.vm.networks.messages import PortDescriptors, Status
from novacron.vm.spec import Nic, Vm

if TYPE_CHECKING:
    from novacron.cluster.state.service import ClusterStateService
    from novacron.orchestration.networks.underlay import Underlay
    from novacron.vm.networks.description import HostDescription

log = logging.getLogger("novacron.orchestration")

ANNOUNCEMENTS: Final = 3
COALESCE_SECONDS: Final = 0.05
REFRESH_SECONDS: Final = 10.0
"""No event tells of a new bridge, a changed address, or a service that has lost its description."""
RETRY_SECONDS: Final = 2.0
LOAD_SECONDS: Final = 30.0
LOOKUP_SECONDS: Final = 5.0
APPLIED_WAIT_SECONDS: Final = 30.0
POLL_SECONDS: Final = 0.05

READY: Final = Gauge(
    "novacron_guest_network_ready",
    "1 if this node can attach NICs to the guest network, 0 if it cannot.",
    ("network",),
)


class HostNetworks:
    """This node's share of the guest networks. Does nothing until the cluster has one."""

    def __init__(
        self,
        own: Node,
        service: NetworkService,
        topology: NetworkTopology,
        inventory: Inventory,
        nics: LocalNics,
        peers: Peers,
    ) -> None:
        self.own = own
        self.service = service
        self.nics = nics
        self._vm_filters = VmFilters(topology, inventory)
        self._topology = topology
        self._inventory = inventory
        self.peers = peers
        self._surveyor = Surveyor(own, service, peers, self._find_underlay)
        self.ready: frozenset[str] = frozenset()
        """The names of the networks to which this node can attach a NIC."""
        self.problems: dict[str, str] = {}
        """Why it lacks each of the others."""
        self.gateway_problems: dict[str, str] = {}
        """Why it fails, or last failed, as a network's gateway."""
        self.wait_gateway_active: Callable[[str, str], Awaitable[None]] | None = None
        """Given a network and its owner's id; a gateway is recorded before it works."""
        self._failed_gateways: dict[str, GuestNetwork] = {}
        self._gateways: frozenset[str] = frozenset()
        self._availability = {"cordoned": False, "shuts_down": False}
        self._applied: HostDescription | None = None
        self._status: Status | None = None
        self._underlay: Underlay | None = None
        self.networks_in_use: set[str | None] = set()
        self._obstacles: dict[str, str] = {}
        self._faults: set[str] = set()
        self._has_tried = False
        self._published: NodeRecord | None = None
        self._is_stale = True
        self._refreshed_at = float("-inf")
        self._wakeup = trio.Event()
        self._in_use = trio.Event()
        self._lock = trio.Lock()
        inventory.observers.append(self._note_vm_change)

    async def survey(self, candidate: GuestNetwork) -> list[NodeSurvey]:
        """Ask this and every other node whether it could have *candidate*. Changes nothing."""
        return await self._surveyor.survey(candidate)

    async def wait_in_use(self) -> ClusterStateService:
        """Wait until the cluster has a guest network, and return the cluster state."""
        await self._in_use.wait()
        return await self._topology.cluster.wait_started()

    async def run(self) -> None:
        """Apply every change of the records, the members and the local VMs."""
        cluster = self._topology.cluster
        state = await cluster.wait_started()
        changes = [(one, self._note_change) for one in (NETWORKS, NICS, NODES, GATEWAYS)]
        async with trio.open_nursery() as nursery:
            await nursery.start(
                cluster.follow, [*changes, (VMS, self._note_listed_vm)], self._note_reload
            )
            nursery.start_soon(self._follow_members, state)
            while True:
                await self._apply_next_change()

    async def _apply_next_change(self) -> None:
        self._wakeup = trio.Event()
        if not self._has_work():
            await self._wakeup.wait()
            return
        self._in_use.set()
        if self._own_gateways():
            # A gateway enforces a part of the firewalls of other nodes' VMs.
            self._topology.cluster.keep_current(2 * REFRESH_SECONDS)
        # The failure is in the problems, which are logged.
        with contextlib.suppress(VmError), loop_pass():
            await self._apply(refresh=trio.current_time() >= self._refresh_time())
        self._forget_removed_nodes()
        with trio.move_on_at(self._refresh_time()):
            await self._wakeup.wait()
            await trio.sleep(COALESCE_SECONDS)

    def _refresh_time(self) -> float:
        fails = self._applied is None or self.gateway_problems.keys() & self._own_gateways()
        return self._refreshed_at + (RETRY_SECONDS if fails else REFRESH_SECONDS)

    def _has_work(self) -> bool:
        """Return whether there is a network, or one was deleted and may still be on the host."""
        had_networks = self._applied is not None and bool(self._applied.networks)
        return bool(self._topology.networks) or had_networks or self.own.id in self._topology.nodes

    async def _follow_members(self, state: ClusterStateService) -> None:
        members = state.network.members
        while True:
            await members.wait_changed(members.version)
            self._refreshed_at = float("-inf")
            self._note_change()

    def _note_change(self, key: str = "") -> None:
        self._is_stale = True
        self._wakeup.set()

    def _note_listed_vm(self, id: VmId) -> None:
        if self._vm_filters.has_changed(id):
            self._note_change()

    def _note_reload(self) -> None:
        self._published = None
        self._note_change()

    def _note_vm_change(self, before: Vm | None, after: Vm | None) -> None:
        old, new = ((vm.nics, vm.firewall) if vm else ((), None) for vm in (before, after))
        if old != new and any(nic.network for nic in (*old[0], *new[0])):
            self._note_change()

    async def load_records(self) -> None:
        """Wait for the saved replica; a state component that has failed never loads it."""
        with trio.move_on_after(LOAD_SECONDS):
            await self._topology.cluster.load()

    async def sync(self, *, refresh: bool = False) -> None:
        """Apply the current records and local VMs now. Raises VmError.

        With *refresh*, examine the host again and apply them even if they are unchanged.
        """
        await self.load_records()
        if self._has_work():
            await self._apply(refresh=refresh)

    async def open_port(self, vm: Vm, nic: Nic) -> PortDescriptors:
        """Create the filtered tap of a NIC in a lan or private network. Raises VmError."""
        network = await self._find_network(nic.network or "")
        self.nics.add_opening(vm, nic)
        local = self._inventory.vms.get(vm.id)
        is_described = local is not None and nic in local.nics and self._applied is not None
        if self._is_stale or self._lock.locked() or not is_described:
            await self._apply()
        if network.name in self.ready:
            with contextlib.suppress(VmError):
                return await self.service.open_port(nic.mac, nic.queues)
        # The cause may be gone, or the service may have lost the description.
        await self._apply(refresh=True)
        if network.name not in self.ready:
            raise VmUnavailableError(
                f"cannot connect {vm.name} to network {network.name} on {self.own.name}",
                why=self.problems.get(network.name, "the network was deleted"),
                remedy=f"see which nodes have it with `novacron network show {network.name}`",
            )
        return await self.service.open_port(nic.mac, nic.queues)

    async def announce_trunks(self, vm: Vm) -> None:
        """Tell the switches in the tagged VLANs that *vm* now runs here. Logs a failure."""
        # Repeated, because a broadcast may be lost.
        for mac in [nic.mac for nic in vm.nics if nic.trunk] * ANNOUNCEMENTS:
            try:
                await self.service.announce_trunk(mac)
            except VmError as exc:
                log.warning("cannot announce %s in its VLANs: %s", vm.name, exc)

    async def _find_network(self, name: str) -> GuestNetwork:
        await self.load_records()
        state = self._state
        if name not in self._topology.networks and state is not None:
            try:
                # The replica may lag behind a new network, or may have been lost.
                await state.collections.read(NETWORKS, name, within=LOOKUP_SECONDS)
                with trio.move_on_after(LOOKUP_SECONDS):
                    await state.collections.synchronized.wait()
            except StateError as exc:
                raise _records_missing_error() from exc
        return self._topology.find(name)

    async def wait_applied(self, name: str) -> None:
        """Wait, for a limited time, until the nodes have network *name* and it has a gateway."""
        with trio.move_on_after(APPLIED_WAIT_SECONDS):
            with contextlib.suppress(VmError):
                await self.sync()
            if name not in self._topology.networks:
                return
            surveys = await self.survey(self._topology.networks[name])
            awaited = [one.node.id for one in surveys if one.reachable]
            while not self._is_applied(name, awaited):  # noqa: ASYNC110
                await trio.sleep(POLL_SECONDS)
            owner = self._topology.gateways.get(name)
            if owner is not None and owner.node in awaited and self.wait_gateway_active:
                await self.wait_gateway_active(name, owner.node)

    def _is_applied(self, name: str, node_ids: Collection[str]) -> bool:
        network = self._topology.networks.get(name)
        if network is None:
            return True
        nodes = [self._topology.nodes.get(id) for id in node_ids]
        ready = [node for node in nodes if node and network.id in node.ready]
        if not all(node and (node in ready or name in node.problems) for node in nodes):
            return False
        return network.kind == "lan" or not ready or name in self._topology.gateways

    async def describe_gateways(self, names: Collection[str]) -> None:
        """Describe these gateways besides the replica's; each works only with a lease."""
        self._gateways = frozenset(names)
        applied = self._applied.private_networks() if self._applied else []
        described = {network.name for network in applied if network.gateway}
        if (self._gateways & self._topology.networks.keys()) - described:
            await self._apply()

    def _own_gateways(self) -> set[str]:
        owners = self._topology.gateways
        return {name for name in owners if owners[name].node == self.own.id} | self._gateways

    def set_availability(self, *, cordoned: bool, shuts_down: bool) -> None:
        """Tell the other nodes whether this one wants gateways."""
        availability = {"cordoned": cordoned, "shuts_down": shuts_down}
        if availability != self._availability:
            self._availability = availability
            self._publish_node_record()

    def set_obstacles(self, obstacles: dict[str, str]) -> None:
        """Tell the other nodes what is in the way of each network on this host."""
        if obstacles != self._obstacles:
            self._obstacles = obstacles
            self._publish_node_record()

    @property
    def health_problem(self) -> str:
        """The problem of a network that a running VM of this node uses, or an empty string."""
        names = sorted(name for name in self.problems if name in self.networks_in_use)
        return f"network {names[0]} is unavailable: {self.problems[names[0]]}" if names else ""

    @property
    def _state(self) -> ClusterStateService | None:
        return self._topology.cluster.service

    def peer_records(self) -> dict[str, NodeRecord]:
        """Return the records of the other nodes that are still members, by node id."""
        state = self._state
        gone = {*state.network.members.removed, *state.network.members.revoked} if state else set()
        nodes = self._topology.nodes
        return {id: nodes[id] for id in nodes if id != self.own.id and id not in gone}

    async def _find_underlay(self) -> Underlay:
        await self.load_records()
        if self._state is None:
            return underlay.Underlay()
        members = self._state.network.members
        known = {id: one.address for id, one in self.peer_records().items() if one.address}
        peers = [known.get(one.node_id, one.address) for one in members.all()]
        return await trio.to_thread.run_sync(
            underlay.find_underlay, members.own.address, peers, abandon_on_cancel=True
        )

    async def _apply(self, *, refresh: bool = False) -> None:
        async with self._lock:
            self._is_stale = False
            try:
                nics = await self.nics.all()
                self._require_records(nics)
                try:
                    await self._send_description(nics, refresh=refresh)
                except VmError as exc:
                    self._set_outcome((), dict.fromkeys(self._topology.networks, str(exc)))
                    raise
            except BaseException:
                self._applied = None
                raise
            finally:
                if refresh:
                    self._refreshed_at = trio.current_time()

    def _require_records(self, nics: Collection[LocalNic]) -> None:
        """Refuse to mistake a replica that is missing or behind for deleted networks."""
        state, networks = self._state, self._topology.networks
        self.networks_in_use = {one.nic.network for one in nics if one.in_use}
        if state is None or not (
            state.collections.synchronized.is_set()
            or (networks and self.networks_in_use <= networks.keys())
        ):
            raise _records_missing_error()

    async def _send_description(self, nics: Collection[LocalNic], *, refresh: bool) -> None:
        if self._topology.networks and (refresh or self._status is None):
            self._status = await self.service.status()
        underlay = self._underlay
        if refresh or underlay is None or underlay.problem:
            found = await self._find_underlay()
            # A link that is down for a moment must not take the tunnels with it.
            if underlay is not None and found.problem:
                found = underlay._replace(problem=found.problem)
            underlay = self._underlay = found
        self._require_records(nics)
        networks, gateways = dict(self._topology.networks), self._own_gateways()
        description, problems, faults = describe_host(
            networks,
            NicLedger(self._topology).in_force(),
            self.peer_records(),
            self._topology.gateways,
            nics,
            gateways,
            underlay.source if networks else None,
            nodes=self._topology.nodes.values(),
            vms=self._vm_filters.all(),
        )
        for fault in set(faults) - self._faults:
            log.warning("ignoring an invalid record of a guest network: %s", fault)
        self._faults = set(faults)
        if refresh or description != self._applied:
            failures = await self.service.apply(description)
            self._applied = description
            problems = {**self._tunnel_problems(networks, underlay), **problems}
            self._judge_networks(networks, gateways, problems, failures)
        self._publish_node_record()

    def _tunnel_problems(
        self, networks: Mapping[str, GuestNetwork], underlay: Underlay
    ) -> dict[str, str]:
        private = {name: one for name, one in networks.items() if one.kind == "private"}
        peers = {one.name: one.address for one in self.peer_records().values() if one.address}
        if why := underlay.problem or why_versions_clash(underlay.address or "", peers):
            return dict.fromkeys(private, why)
        problems = {}
        for name, network in private.items() if underlay.address else ():
            fits = overlay_mtu(
                underlay.mtu, ipv6_underlay=underlay.is_ipv6, encrypted=network.encrypted
            )
            if fits < network.mtu:
                problems[name] = (
                    f"the route to another node has MTU {underlay.mtu}, but the network needs "
                    f"{underlay.mtu + network.mtu - fits}; raise the MTU of the host's interface"
                )
        return problems

    def _judge_networks(
        self,
        networks: Mapping[str, GuestNetwork],
        gateways: Collection[str],
        problems: dict[str, str],
        failures: Mapping[int, VmError],
    ) -> None:
        """Sort the service's *failures* into those of a network and those of its gateway only."""
        before = self._topology.nodes.get(self.own.id)
        # A failed gateway is remembered, or it would be handed back and forth; an edit may cure it.
        self._failed_gateways = {
            name: network
            for name, network in self._failed_gateways.items()
            if networks.get(name) == network and name not in gateways
        }
        gateway_problems = {name: self.gateway_problems[name] for name in self._failed_gateways}
        for name, network in networks.items():
            if name in problems or network.id not in failures:
                continue
            was_ready = name in self.ready or (before is not None and network.id in before.ready)
            if name in gateways and was_ready:
                self._failed_gateways[name] = network
                gateway_problems[name] = str(failures[network.id])
            else:
                problems[name] = str(failures[network.id])
        for name, why in gateway_problems.items() - self.gateway_problems.items():
            log.warning("the gateway of network %s fails on this node: %s", name, why)
        self.gateway_problems = gateway_problems
        self._set_outcome(networks.keys() - problems.keys(), problems)

    def _set_outcome(self, ready: Collection[str], problems: dict[str, str]) -> None:
        for name, why in problems.items() - self.problems.items():
            log.warning("network %s is unavailable on this node: %s", name, why)
        self.ready, self.problems, self._has_tried = frozenset(ready), problems, True
        READY.values.clear()
        for name in (*ready, *problems):
            READY.set(float(name in ready), name)
        self._publish_node_record()

    def _publish_node_record(self) -> None:
        state, networks, status = self._state, self._topology.networks, self._status
        if state is None or not self._has_tried:
            return
        record, stored, underlay = None, self._topology.nodes.get(self.own.id), self._underlay
        # The record outlives the last network until that is off the host, also across a restart.
        if networks or self._applied is None or self._applied.networks:
            # What cannot be examined now stays as published, since the tunnels still work.
            last = stored or NodeRecord(name=self.own.name)
            record = NodeRecord(
                name=self.own.name,
                address=underlay.address if underlay else last.address,
                other_addresses=_other_addresses(underlay, networks)
                if underlay
                else last.other_addresses,
                wireguard_key=status.wireguard_key if status else last.wireguard_key,
                vhost_net=status is not None and status.vhost_net,
                ready=tuple(sorted(networks[name].id for name in self.ready if name in networks)),
                problems=self.problems,
                gateway_problems=self.gateway_problems,
                obstacles=self._obstacles,
                cordoned=self._availability["cordoned"],
                shuts_down=self._availability["shuts_down"],
            )
        # A write that is still pending must be replaced even by what is stored already.
        if record != stored or self._published not in (None, record):
            self._published = record
            state.collections.publish(NODES, self.own.id, lambda _: record)

    def _forget_removed_nodes(self) -> None:
        state = self._state
        if state is not None:
            removed = state.network.members.removed
            for id in removed.keys() & self._topology.nodes.keys():

                def unless_back(old: NodeRecord | None, id: str = id) -> NodeRecord | None:
                    return None if id in removed else old

                state.collections.publish(NODES, id, unless_back)


def _other_addresses(underlay: Underlay, networks: Mapping[str, GuestNetwork]) -> tuple[str, ...]:
    outside = {address for network in networks.values() for address in network.outside_addresses}
    return tuple(sorted({*underlay.host_addresses} - outside - {underlay.address}))


def _records_missing_error() -> VmError:
    return VmUnavailableError(
        "this node does not have the records of the guest networks",
        why="its replica of the cluster state lacks them, and it has not reached a quorum yet",
        remedy="check the voters with `novacron cluster status`",
    )
