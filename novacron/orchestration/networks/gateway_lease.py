"""This node's lease on its gateways, and its view of the other owners' leases.

The network service runs a gateway only until the deadline that it was given. That deadline counts
from before a heartbeat, and is given only for gateways that a later read shows as this node's. A
takeover commits only if the owner's heartbeat is still the one that has been unchanged for a whole
lease. So either the read sees the takeover, or the takeover comes after the deadline.

A node that stops takes a long lease, and entrusts each gateway to a deputy node. The network service
then runs the gateway only while the deputy's host responds to it, so the deputy alone may take over
early: see :mod:`novacron.vm.networks.kernel.beacons`. The next heartbeat ends that right.

The heartbeats are apart from those for fail-over VMs, so that losing a gateway fences no VM.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.fence.core import HEARTBEAT_SECONDS, LEASE_SECONDS, HeartbeatMonitor
from novacron.cluster.fence.heartbeat import Heartbeat, parse_lease_seconds
from novacron.cluster.state.store import (
    GATEWAY_HEARTBEAT_PREFIX,
    Entry,
    Expect,
    Put,
    Revision,
    StateStore,
)
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.networks.host import HostNetworks
from novacron.orchestration.networks.records import GATEWAYS, GatewayRecord
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.pacing import clock
from novacron.vm.errors import VmError

if TYPE_CHECKING:
    from novacron.cluster.state.service import ClusterStateService

HEARTBEAT_PREFIX: Final = GATEWAY_HEARTBEAT_PREFIX
"""Followed by the node id. Outside the collections, or every node would save each heartbeat."""
DEPUTIES_SUFFIX: Final = "/deputies"
"""Follows a heartbeat's key. The value has node ids by network id, and holds if it is the later."""
STANDBY_SECONDS: Final = 60.0


def gateway_change(network: str, node: Node) -> Put:
    """Return the change that makes *node* the gateway of *network*."""
    return GATEWAYS.put(
        network, GatewayRecord(node=node.id, node_name=node.name, since=clock.wall())
    )


class GatewayLease:
    """Methods raise StateError without a quorum, and VmError if the network service fails.

    *seconds* returns the length that the lease should have now.
    """

    def __init__(
        self,
        state: ClusterStateService,
        topology: NetworkTopology,
        host: HostNetworks,
        seconds: Callable[[], float],
        now: Callable[[], float],
    ) -> None:
        self._state = state
        self._topology = topology
        self._host = host
        self.seconds = seconds
        self._now = now
        self._heart = Heartbeat(state.store, host.own.id, lambda: None, now, HEARTBEAT_PREFIX)
        self._lock = trio.Lock()
        self.owned: dict[str, Revision] = {}
        """The revisions of this node's gateway records, as last read."""
        self._deadline = 0.0
        self._enforced_deadline = 0.0
        self._withdrawn: set[str] = set()
        self._standby_until: dict[str, float] = {}
        self._needs_heartbeat = True
        """Whether a hand-over, perhaps by an earlier run of the node, may still commit."""
        self._has_deputies = False

    def serves(self, network: str) -> bool:
        """Return whether this node's gateway of *network* is active."""
        is_held = network in self.owned and network not in self._withdrawn
        return is_held and self._now() < min(self._deadline, self._enforced_deadline)

    @property
    def is_needed(self) -> bool:
        """Whether this node has to send heartbeats."""
        owners = self._topology.gateways.values()
        is_owner = any(one.node == self._host.own.id for one in owners)
        return bool(self._needs_heartbeat or self.owned or is_owner or self._standby())

    def _standby(self) -> set[str]:
        return {name for name, until in self._standby_until.items() if self._now() < until}

    async def renew(self) -> None:
        """Send a heartbeat, and pass the new deadline of this node's gateways to the service."""
        async with self._lock:
            if self._enforced_deadline != self._deadline and not self._has_deputies:
                # No heartbeat until the service responds: its gateways expire, and need a new node.
                await self._pass_deadlines()
            await self._send_heartbeat()
            await self._confirm_ownership()

    async def activate(self) -> None:
        """Start the gateways that have become this node's, if possible without a new heartbeat."""
        async with self._lock:
            is_short = self._heart.lease.seconds_left(self._now()) < LEASE_SECONDS / 2
            if is_short or self._needs_heartbeat or self._has_deputies:
                await self._send_heartbeat()
            await self._confirm_ownership()

    async def stand_by(self, networks: Collection[str]) -> None:
        """Get a lease and describe the gateways of *networks*, so that they can start at once."""
        self._standby_until |= dict.fromkeys(networks, self._now() + STANDBY_SECONDS)
        await self.renew()

    async def withdraw(self, network: str) -> None:
        """Stop the gateway of *network* until :meth:`end_withdrawal`."""
        async with self._lock:
            if self._has_deputies:  # the deadlines that follow do not depend on them
                await self._send_heartbeat()
            self._withdrawn.add(network)
            await self._pass_deadlines()

    def end_withdrawal(self, network: str) -> None:
        """Let the next renewal start the gateway of *network* if it is still this node's."""
        self._withdrawn.discard(network)

    async def entrust(self, deputies: Mapping[int, str]) -> None:
        """Let the nodes *deputies*, by network id, take over if this host falls silent."""
        nodes = self._host.peer_records()
        addresses = {id: at for id, node in deputies.items() if (at := nodes[node].address)}
        async with self._lock:
            if entrusted := await self._host.service.entrust_gateways(addresses):
                self._has_deputies = True
                value = json.dumps({id: deputies[id] for id in entrusted}).encode()
                changes = [Put(HEARTBEAT_PREFIX + self._host.own.id + DEPUTIES_SUFFIX, value)]
                await self._state.store.commit([self._heart.unchanged()], changes)

    async def transfer(self, network: str, to: Node) -> bool:
        """Make *to* the owner of a withdrawn gateway; return False if the records have changed."""
        async with self._lock:
            if network not in self.owned:
                return False
            # If this commit gets no response, the next heartbeat makes sure that it cannot follow.
            expected = [GATEWAYS.expect(network, self.owned.pop(network)), self._heart.unchanged()]
            self._needs_heartbeat = True
            changes = [gateway_change(network, to)]
            return bool(
                await self._state.collections.commit(expected, changes, within=HEARTBEAT_SECONDS)
            )

    async def _send_heartbeat(self) -> None:
        await self._heart.send(self.seconds())
        self._needs_heartbeat = self._has_deputies = False

    async def _confirm_ownership(self) -> None:
        listing = await self._state.store.list(GATEWAYS.prefix, within=HEARTBEAT_SECONDS)
        self.owned = {}
        for entry in listing.entries:
            with contextlib.suppress(ValueError):
                if GATEWAYS.decode(entry.value).node == self._host.own.id:
                    name = entry.key.removeprefix(GATEWAYS.prefix)
                    self.owned[name] = entry.revision
                    if name not in self._withdrawn:
                        self._standby_until.pop(name, None)
        now = self._now()
        self._deadline = now + self._heart.lease.seconds_left(now)
        # The gateways that are described already need their deadline all the same.
        with contextlib.suppress(VmError):
            await self._host.describe_gateways(self.owned.keys() | self._standby())
        await self._pass_deadlines()

    async def _pass_deadlines(self) -> None:
        active = self.owned.keys() - self._withdrawn
        await self._host.service.renew_gateways(
            {
                network.id: self._deadline if name in active else 0.0
                for name, network in self._topology.networks.items()
                if network.kind == "private"
            }
        )
        self._enforced_deadline = self._deadline
        if self._deadline <= self._now() + LEASE_SECONDS:
            self._heart.mark_watchdog_updated()


class OwnerMonitor:
    """Times the heartbeats of the other nodes that own a gateway."""

    def __init__(self, store: StateStore, now: Callable[[], float]) -> None:
        self._store = store
        self._now = now
        self._monitors: dict[str, HeartbeatMonitor] = {}
        self._beats: dict[str, Entry] = {}

    async def poll(self, owners: Collection[str]) -> None:
        """Read the heartbeats of the nodes *owners*. Raises StateError."""
        self._monitors = {id: self._monitors.get(id) or HeartbeatMonitor() for id in owners}
        if owners:
            listing = await self._store.list(HEARTBEAT_PREFIX, within=HEARTBEAT_SECONDS)
            self._beats = {one.key.removeprefix(HEARTBEAT_PREFIX): one for one in listing.entries}
            for id, monitor in self._monitors.items():
                monitor.observe(self._now(), self.unchanged(id))

    def unchanged(self, node: str) -> Expect:
        """Return the condition that *node* has sent no heartbeat since the last poll."""
        beat = self._beats.get(node)
        return Expect(HEARTBEAT_PREFIX + node, beat.revision if beat else None)

    def deputy(self, node: str, network: int) -> str | None:
        """Return the id of the node to which *node* has entrusted its gateway of *network*."""
        beat, entry = self._beats.get(node), self._beats.get(node + DEPUTIES_SUFFIX)
        if beat is None or entry is None or entry.revision <= beat.revision:
            return None
        deputies: dict[str, str] = json.loads(entry.value)
        return deputies.get(str(network))

    def lease_seconds(self, node: str) -> float:
        beat = self._beats.get(node)
        return parse_lease_seconds(beat.value) if beat else LEASE_SECONDS

    def has_been_silent(self, node: str, lease_seconds: float) -> bool:
        """Return whether a lease of that length has expired, including the takeover margin."""
        monitor = self._monitors.get(node)
        return monitor is not None and monitor.is_expired(self._now(), lease_seconds)

    def seconds_to_next_expiry(self) -> float:
        now = self._now()
        due = (one.takeover_time(LEASE_SECONDS) - now for one in self._monitors.values())
        return min((seconds for seconds in due if seconds > 0), default=float("inf"))
