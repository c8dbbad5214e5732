"""Gives every private network one gateway node, and replaces one that is lost or fails."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.fence.core import (
    HEARTBEAT_SECONDS,
    LEASE_SECONDS,
    SHUTDOWN_LEASE_SECONDS,
    TAKEOVER_MARGIN_SECONDS,
)
from novacron.cluster.fence.heartbeat import POLL_INTERVAL_SECONDS
from novacron.cluster.state.errors import StateError
from novacron.errors import NovaCronError
from novacron.observe import Gauge
from novacron.orchestration.frame.controller import loop_pass
from novacron.orchestration.networks import gateway_core
from novacron.orchestration.networks.gateway_lease import (
    DEPUTIES_SUFFIX,
    HEARTBEAT_PREFIX,
    GatewayLease,
    OwnerMonitor,
    gateway_change,
)
from novacron.orchestration.networks.handover import GatewayHandover
from novacron.orchestration.networks.host import HostNetworks
from novacron.orchestration.networks.records import GATEWAYS, NETWORKS, NODES, GuestNetwork
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.pacing import clock
from novacron.tasks.events import Events

if TYPE_CHECKING:
    from novacron.cluster.state.service import ClusterStateService

log = logging.getLogger("novacron.orchestration")

RETRY_SECONDS: Final = 0.5
LEAVE_TIMEOUT_SECONDS: Final = 4.0
FAILING_SECONDS: Final = 5.0
"""How long a gateway must fail to be handed over, since that may end its connections."""

OWNED: Final = Gauge(
    "novacron_guest_network_gateway",
    "1 if this node is the active gateway of the private network, otherwise 0.",
    ("network",),
)
MISSING: Final = Gauge(
    "novacron_guest_network_gateway_missing",
    "1 if this node knows of no working gateway for the private network, otherwise 0.",
    ("network",),
)


class GatewayOwnership:
    """This node's part in owning gateways.

    Args:
      why_no_failover: Returns why the cluster cannot tolerate a node loss; empty if it can.
    """

    def __init__(
        self,
        topology: NetworkTopology,
        host: HostNetworks,
        events: Events,
        is_cordoned: Callable[[], bool],
        why_no_failover: Callable[[ClusterStateService], str],
        now: Callable[[], float] = clock.boot,
    ) -> None:
        self._own = host.own
        self._topology = topology
        self._host = host
        self._peers = host.peers
        self._events = events
        self._is_cordoned = is_cordoned
        self._why_no_failover = why_no_failover
        self._now = now
        self.handover = GatewayHandover(topology, host, host.peers, self._wake)
        self._lease: GatewayLease | None = None
        self._is_stopping = False
        self._has_left = False
        self._renewal_failure = ""
        self._quorum_at = now()
        self._vacant_since: dict[str, float] = {}
        self._failing_since: dict[str, float] = {}
        self._forgotten: set[str] = set()
        self.missing: dict[str, str] = {}
        """Why each private network has no working gateway, as far as this node knows."""
        self._wakeups = [trio.Event(), trio.Event()]

    async def hand_over(self, network: str, node: str) -> None:
        """Move the gateway of *network* to the node with that name or id. Raises NovaCronError."""
        await self.handover.request(network, node)

    def serves(self, network: str) -> bool:
        """Return whether this node is the active gateway of *network*."""
        return self._lease is not None and self._lease.serves(network)

    @property
    def health_problem(self) -> str:
        for name, why in sorted(self.missing.items()):
            return f"network {name} has no working gateway: {why}"
        return ""

    async def run(self) -> None:
        """Hold this node's gateways and claim vacant ones, from the first guest network on."""
        self._is_stopping = self._has_left = False  # Its component may have been restarted.
        await self._host.wait_in_use()
        await self._topology.cluster.run_with_service(self._hold_gateways)

    async def _hold_gateways(self, state: ClusterStateService) -> None:
        lease = GatewayLease(
            state, self._topology, self._host, lambda: self._lease_seconds(state), self._now
        )
        self._lease = lease
        self.handover.start(lease)
        self._quorum_at = self._now()
        changes = [(one, self._wake) for one in (NETWORKS, NODES, GATEWAYS)]
        async with trio.open_nursery() as nursery:
            await nursery.start(
                self._topology.cluster.follow, [(GATEWAYS, self._publish_event), *changes]
            )
            nursery.start_soon(self._renew_forever, state, lease)
            nursery.start_soon(self._supervise_forever, state, lease, nursery)

    async def leave(self) -> None:
        """Extend the lease before a planned stop, so that the gateways keep working. Idempotent."""
        lease = self._lease
        # On a host that powers off, a long lease would only delay the takeover.
        if self._has_left or lease is None or not lease.owned or self.handover.shuts_down:
            return
        self._is_stopping = True
        failure = "cannot reach a quorum"
        with trio.move_on_after(LEAVE_TIMEOUT_SECONDS):
            while failure:
                try:
                    await lease.renew()
                    failure = ""
                except NovaCronError as exc:
                    failure = str(exc)
                    await trio.sleep(RETRY_SECONDS)
        self._has_left = True
        if failure:
            log.warning("cannot extend the lease of this node's gateways: %s", failure)
        elif lease.seconds() == SHUTDOWN_LEASE_SECONDS:
            with trio.move_on_after(LEAVE_TIMEOUT_SECONDS):
                try:
                    await lease.entrust(self.handover.deputies(lease.owned))
                except NovaCronError as exc:
                    log.warning("cannot entrust this node's gateways to other nodes: %s", exc)

    def _lease_seconds(self, state: ClusterStateService) -> float:
        return gateway_core.lease_seconds(
            can_fail_over=bool(self._peers.all_nodes()) and not self._why_no_failover(state),
            is_stopping=self._is_stopping,
        )

    def _private_networks(self) -> dict[str, GuestNetwork]:
        return {name: one for name, one in self._topology.networks.items() if one.kind == "private"}

    def _wake(self, key: str = "") -> None:
        for event in self._wakeups:
            event.set()

    def _publish_event(self, network: str) -> None:
        if (owner := self._topology.gateways.get(network)) is not None:
            log.info("%s is the gateway of network %s", owner.node_name, network)
            self._events.publish("node", owner.node, owner.node_name, gateway_of=network)

    async def _renew_forever(self, state: ClusterStateService, lease: GatewayLease) -> None:
        while not self._is_stopping:
            self._wakeups[0] = wakeup = trio.Event()
            due = float("inf")
            if lease.is_needed and self._private_networks():
                began = trio.current_time()
                try:
                    with loop_pass():
                        await lease.renew()
                except NovaCronError as exc:
                    # A node without a network service is no gateway; that problem is logged.
                    if str(exc) != self._renewal_failure and lease.owned:
                        log.warning("cannot renew the lease of this node's gateways: %s", exc)
                    self._renewal_failure, due = str(exc), began + RETRY_SECONDS
                else:
                    # Alone, a heartbeat only repairs a service that has lost its deadlines.
                    interval = HEARTBEAT_SECONDS if self._peers.all_nodes() else 6 * LEASE_SECONDS
                    self._renewal_failure, due = "", began + interval
                    self._quorum_at = self._now()
            with trio.move_on_at(due):
                await wakeup.wait()
                await trio.sleep(RETRY_SECONDS / 10)

    async def _supervise_forever(
        self, state: ClusterStateService, lease: GatewayLease, nursery: trio.Nursery
    ) -> None:
        monitor = OwnerMonitor(state.store, self._now)
        while not self._is_stopping:
            self._wakeups[1] = wakeup = trio.Event()
            self._host.set_availability(
                cordoned=self._is_cordoned(), shuts_down=self.handover.shuts_down
            )
            pause_seconds = POLL_INTERVAL_SECONDS
            try:
                with loop_pass():
                    pause_seconds = await self._claim_vacant_gateways(state, lease, monitor)
                    await self._delete_leftovers(state)
            except NovaCronError as exc:
                log.debug("cannot check the gateways of other nodes: %s", exc)
                pause_seconds = RETRY_SECONDS / 5 if isinstance(exc, StateError) else pause_seconds
            self._shed_failing_gateways(lease, nursery)
            self._report(lease, monitor)
            with trio.move_on_after(pause_seconds if self._private_networks() else float("inf")):
                await wakeup.wait()

    def _has_lapsed(self, state: ClusterStateService, monitor: OwnerMonitor, node: str) -> bool:
        # A removed node is nobody's tunnel peer, so its gateway serves no one whatever its lease.
        is_removed = node in state.network.members.removed
        seconds = LEASE_SECONDS if is_removed else monitor.lease_seconds(node)
        return monitor.has_been_silent(node, seconds)

    async def _claim_vacant_gateways(
        self, state: ClusterStateService, lease: GatewayLease, monitor: OwnerMonitor
    ) -> float:
        """Claim the gateways that are this node's turn; return the seconds until the next check."""
        others = {one.node for one in self._topology.gateways.values()} - {self._own.id}
        await monitor.poll(others)
        if others:
            self._quorum_at = self._now()
        lost = {id for id in others if self._has_lapsed(state, monitor, id)}
        owners = {name: one.node for name, one in self._topology.gateways.items()}
        vacant = {
            name: network
            for name, network in self._private_networks().items()
            if name not in owners or owners[name] in lost
        }
        nodes = {id: one for id, one in self._host.peer_records().items() if id not in lost}
        if own := self._topology.nodes.get(self._own.id):
            nodes[self._own.id] = own
        delays = gateway_core.claim_delays(self._own.id, vacant.values(), nodes, owners)
        now = self._now()
        self._vacant_since = {name: self._vacant_since.get(name, now) for name in delays}
        waits = {
            name: self._vacant_since[name] + delay - now
            for name, delay in delays.items()
            if name in self._host.ready
        }
        waits |= await self._entrusted_waits(
            monitor, {name: owners[name] for name in owners.keys() - vacant.keys()}
        )
        if due := {name: owners.get(name) for name, seconds in waits.items() if seconds <= 0}:
            await self._claim(state, lease, monitor, due)
        coming = (seconds for seconds in waits.values() if seconds > 0)
        return min(POLL_INTERVAL_SECONDS, monitor.seconds_to_next_expiry(), *coming)

    async def _entrusted_waits(
        self, monitor: OwnerMonitor, owners: Mapping[str, str]
    ) -> dict[str, float]:
        """Return the seconds until this node may take each gateway whose deputy it is."""
        ids = {
            name: network.id
            for name, network in self._private_networks().items()
            if name in owners.keys() & self._host.ready
            and monitor.deputy(owners[name], network.id) == self._own.id
        }
        silent = await self._host.service.silent_seconds() if ids else {}
        needed = LEASE_SECONDS + TAKEOVER_MARGIN_SECONDS
        return {name: needed - silent[id] for name, id in ids.items() if id in silent}

    async def _claim(
        self,
        state: ClusterStateService,
        lease: GatewayLease,
        monitor: OwnerMonitor,
        lost_owners: Mapping[str, str | None],
    ) -> None:
        records = state.collections
        for name, lost in lost_owners.items():
            owner, revision = await records.read(GATEWAYS, name, within=HEARTBEAT_SECONDS)
            network, exists = await records.read(NETWORKS, name, within=HEARTBEAT_SECONDS)
            if network is None or (owner.node if owner else None) != lost:
                continue
            expected = [GATEWAYS.expect(name, revision), NETWORKS.expect(name, exists)]
            if lost is not None:
                expected.append(monitor.unchanged(lost))
            changes = [gateway_change(name, self._own)]
            if await records.commit(expected, changes, within=HEARTBEAT_SECONDS) and owner:
                log.warning("took the gateway of network %s over from %s", name, owner.node_name)
        await lease.activate()
        # Only an active gateway shows whether it works.
        await self._host.sync(refresh=True)

    async def _delete_leftovers(self, state: ClusterStateService) -> None:
        """Delete the gateway records of deleted networks, and the heartbeats of removed nodes."""
        for name in self._topology.gateways.keys() - self._topology.networks.keys():
            expected, changes = [NETWORKS.expect(name, None)], [GATEWAYS.delete(name)]
            await state.collections.commit(expected, changes, within=HEARTBEAT_SECONDS)
        owners = {one.node for one in self._topology.gateways.values()}
        for id in state.network.members.removed.keys() - owners - self._forgotten:
            for key in (id, id + DEPUTIES_SUFFIX):
                await state.store.delete(HEARTBEAT_PREFIX + key, within=HEARTBEAT_SECONDS)
            self._forgotten.add(id)

    def _shed_failing_gateways(self, lease: GatewayLease, nursery: trio.Nursery) -> None:
        now = self._now()
        failing = lease.owned.keys() & {*self._host.problems, *self._host.gateway_problems}
        self._failing_since = {name: self._failing_since.get(name, now) for name in failing}
        for name, since in self._failing_since.items():
            if now - since >= FAILING_SECONDS:
                self._failing_since[name] = now
                nursery.start_soon(self._shed, name)

    async def _shed(self, network: str) -> None:
        # The gateway's own problem is reported, and the next round tries again.
        with contextlib.suppress(NovaCronError):
            await self.handover.shed(network)

    def _report(self, lease: GatewayLease, monitor: OwnerMonitor) -> None:
        networks = self._private_networks()
        reasons = {name: self._why_missing(name, lease, monitor) for name in networks}
        self.missing = {name: why for name, why in reasons.items() if why}
        OWNED.values.clear()
        MISSING.values.clear()
        for name in networks:
            OWNED.set(float(lease.serves(name)), name)
            MISSING.set(float(name in self.missing), name)

    def _why_missing(self, network: str, lease: GatewayLease, monitor: OwnerMonitor) -> str:
        owner = self._topology.gateways.get(network)
        has_quorum = self._now() - self._quorum_at < LEASE_SECONDS
        if owner is None:
            return "no node that has the network has become its gateway"
        if owner.node == self._own.id:
            why = self._host.gateway_problems.get(network) or self._host.problems.get(network, "")
            return why if lease.serves(network) else self._renewal_failure or why
        seconds = monitor.lease_seconds(owner.node)
        if not has_quorum and seconds == LEASE_SECONDS:
            return f"this node cannot reach a quorum; without one, the gateway on {owner.node_name} stops"
        if monitor.has_been_silent(owner.node, min(seconds, SHUTDOWN_LEASE_SECONDS)):
            return f"{owner.node_name} does not respond"
        node = self._topology.nodes.get(owner.node)
        why = node.gateway_problems.get(network) or node.problems.get(network, "") if node else ""
        return why and f"on {owner.node_name}: {why}"
