"""Moves a working gateway to another node, with its connections if it has an outside address.

The owner prepares the target, withdraws its gateway, copies the connections, commits the new owner
and tells it to start. Until the commit the gateway is the old owner's and after it the new one's,
so after a failure at any step the owner's next renewal starts it, or its lease runs out.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable, Collection
from typing import TYPE_CHECKING, Any, Final

import trio

from novacron.cluster.state.errors import StateError
from novacron.errors import NetworkError, NovaCronError
from novacron.orchestration.frame.peer_calls import Empty, PeerCall, PeerMessage
from novacron.orchestration.frame.peers import Node, Peers
from novacron.orchestration.networks import gateway_core
from novacron.orchestration.networks.gateway_lease import GatewayLease
from novacron.orchestration.networks.host import HostNetworks
from novacron.orchestration.networks.records import GATEWAYS, NETWORKS, GuestNetwork
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.vm.errors import VmConflictError, VmError, VmInvalidError, VmUnavailableError
from novacron.vm.networks.kernel.conntrack import Connection

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.orchestration")

STEP_TIMEOUT_SECONDS: Final = 20.0
STALL_SECONDS: Final = 12.0
"""How long a step retries while the cluster state does not respond; less than its timeout."""
RETRY_SECONDS: Final = 0.2
CONNECTIONS_PER_MESSAGE: Final = 5000
CONNECTIONS_END: Final = (
    "connections to and from the outside end, and published ports change their address, "
    "because the network has no outside address"
)


class _OfGateway(PeerMessage):
    network: str


class _Connections(_OfGateway):
    connections: list[dict[str, Any]]


class _HandOver(_OfGateway):
    node: str
    node_name: str


PREPARE: Final = PeerCall("gateway.prepare", _OfGateway, Empty)
IMPORT: Final = PeerCall("gateway.import", _Connections, Empty)
ACTIVATE: Final = PeerCall("gateway.activate", _OfGateway, Empty)
HAND_OVER: Final = PeerCall("gateway.hand_over", _HandOver, Empty)


class GatewayHandover:
    """Both ends of a planned hand-over. *wake* makes this node renew its lease soon."""

    def __init__(
        self, topology: NetworkTopology, host: HostNetworks, peers: Peers, wake: Callable[[], None]
    ) -> None:
        self._own = host.own
        self._topology = topology
        self._host = host
        self._peers = peers
        self._wake = wake
        self._lease: GatewayLease | None = None
        self._started = trio.Event()
        self.shuts_down = False
        """Whether the host is about to power off, and so takes no gateway."""
        self._lock = trio.Lock()
        host.wait_gateway_active = self._wait_active
        PREPARE.serve(peers, self._prepare)
        IMPORT.serve(peers, self._import_connections)
        ACTIVATE.serve(peers, self._activate)
        HAND_OVER.serve(peers, self._hand_over_on_request)

    def start(self, lease: GatewayLease) -> None:
        self._lease = lease
        self._started.set()

    async def request(self, name: str, reference: str) -> None:
        """Have the owner of network *name*'s gateway hand it to the node *reference*."""
        network = self._topology.find(name)
        if network.kind != "private":
            raise VmInvalidError(
                f"network {network.name} has no gateway node",
                why="it is a lan, whose router is not NovaCron's",
                remedy="choose a private network; see `novacron network list`",
            )
        is_own = reference.lower() in (self._own.id, self._own.name.lower())
        target = self._own if is_own else await self._peers.find_node(reference)
        owner, _ = await (await self._topology.cluster.start()).read(GATEWAYS, network.name)
        if owner is None:
            raise VmConflictError(
                f"network {network.name} has no gateway to hand over",
                why="no node has become its gateway yet",
                remedy=f"see which nodes have the network with `novacron network show {name}`",
            )
        request = _HandOver(network=network.name, node=target.id, node_name=target.name)
        if owner.node == self._own.id:
            await self._hand_over_on_request(self._own.id, request)
        elif owner.node != target.id:
            try:
                await HAND_OVER.call(self._peers, owner.node, request)
            except NetworkError as exc:
                raise VmUnavailableError(
                    f"cannot get the gateway of network {network.name} from {owner.node_name}",
                    why=str(exc),
                    remedy=f"start that node; if it is lost for good: novacron node remove {owner.node_name}",
                ) from exc
            await (await self._topology.cluster.start()).read(GATEWAYS, network.name)

    async def _hand_over_on_request(self, caller: str, request: _HandOver) -> Empty:
        if request.node != self._own.id:
            network = self._topology.find(request.network)
            await self._hand_over(network, Node(request.node, request.node_name))
        return Empty()

    async def own_networks(self) -> list[GuestNetwork]:
        """Return the networks whose gateway this node owns and could share with a peer, by name."""
        if not self._peers.all_nodes():
            return []
        await self._host.load_records()
        networks, owners = self._topology.networks, self._topology.gateways
        names = sorted(owners.keys() & networks.keys())
        return [networks[name] for name in names if owners[name].node == self._own.id]

    async def plan(self, to: Node | None) -> list[responses.PlannedHandover]:
        """Return where a drain would hand each gateway, preferring the node *to*."""
        moves = []
        planned: list[str] = []
        for network in await self.own_networks():
            targets = self._targets(network, to, planned)
            planned += [one.id for one in targets[:1]]
            why = "" if network.outside_addresses else CONNECTIONS_END
            moves.append(
                _move(network, targets[0], why) if targets else _move(network, None, _NO_TARGET)
            )
        return moves

    async def evacuate(
        self, network: GuestNetwork, to: Node | None, without: Collection[str] = ()
    ) -> responses.PlannedHandover:
        """Hand a gateway to the best node that takes it; return the outcome like :meth:`plan`.

        *without* has the ids of the nodes that a host shutdown rules out.
        """
        refusals = []
        for target in self._targets(network, to, []):
            if target.id in without:
                refusals.append(f"{target.name}: it shuts down, or loses the quorum")
                continue
            try:
                return _move(network, target, await self._hand_over(network, target))
            except NovaCronError as exc:
                refusals.append(f"{target.name}: {exc}")
                with contextlib.suppress(NovaCronError):
                    owner, _ = await (await self._topology.cluster.start()).read(
                        GATEWAYS, network.name
                    )
                    if owner is not None and owner.node != self._own.id:
                        return _move(network, Node(owner.node, owner.node_name), str(exc))
        return _move(network, None, "; ".join(refusals) or _NO_TARGET)

    async def shed(self, name: str) -> None:
        """Hand a failing gateway to a node that is not known to fail too, if there is one."""
        network, nodes = self._topology.find(name), self._host.peer_records()
        if self._lock.locked():
            return
        for target in self._targets(network, None, []):
            if name not in nodes[target.id].gateway_problems:
                with contextlib.suppress(NetworkError):
                    await self._hand_over(network, target)
                    return

    def deputies(self, names: Collection[str]) -> dict[int, str]:
        """Return, by network id, the id of the node that should replace each of these gateways."""
        chosen: dict[int, str] = {}
        for name in sorted(self._topology.networks.keys() & names):
            network = self._topology.networks[name]
            if targets := self._targets(network, None, list(chosen.values())):
                chosen[network.id] = targets[0].id
        return chosen

    def _targets(self, network: GuestNetwork, to: Node | None, planned: list[str]) -> list[Node]:
        nodes, connected = self._host.peer_records(), self._peers.round_trips()
        owners = [*(one.node for one in self._topology.gateways.values()), *planned]
        ranked = gateway_core.rank_candidates(network, nodes, owners)
        ranked.sort(key=lambda id: (to is None or id != to.id, id not in connected))
        return [Node(id, nodes[id].name) for id in ranked]

    async def _hand_over(self, network: GuestNetwork, target: Node) -> str:
        """Hand this node's gateway to *target*; return why connections ended, if they did."""
        lease, name = await self._wait_for_lease(), network.name
        request = _OfGateway(network=name)
        async with self._lock:
            await PREPARE.call(
                self._peers, target.id, request, timeout_seconds=STEP_TIMEOUT_SECONDS
            )
            _connection_model()
            await _despite_stalls(lease.renew)
            if name not in lease.owned:
                raise _owner_changed_error(name)
            try:
                await lease.withdraw(name)
                loss = await self._copy_connections(network, target)
                await self._transfer(lease, name, target)
            finally:
                lease.end_withdrawal(name)
                self._wake()
            await ACTIVATE.call(
                self._peers, target.id, request, timeout_seconds=STEP_TIMEOUT_SECONDS
            )
        return loss

    async def _transfer(self, lease: GatewayLease, name: str, target: Node) -> None:
        """Commit *target* as the owner of a withdrawn gateway. Raises NovaCronError."""
        give_up = trio.current_time() + STALL_SECONDS
        while name in lease.owned:
            try:
                if await lease.transfer(name, target):
                    return
            except StateError:
                if trio.current_time() >= give_up:
                    raise
            # This settles whether the commit was applied.
            await _despite_stalls(lease.renew)
            if trio.current_time() >= give_up + STALL_SECONDS:
                break
        owner, _ = await (await self._topology.cluster.start()).read(GATEWAYS, name)
        if owner is None or owner.node != target.id:
            raise _owner_changed_error(name)

    async def _copy_connections(self, network: GuestNetwork, target: Node) -> str:
        if not network.outside_addresses:
            return CONNECTIONS_END
        try:
            connections = await self._host.service.export_connections(network.id)
            for start in range(0, len(connections), CONNECTIONS_PER_MESSAGE):
                batch = connections[start : start + CONNECTIONS_PER_MESSAGE]
                request = _Connections(
                    network=network.name, connections=[one.model_dump(mode="json") for one in batch]
                )
                await IMPORT.call(
                    self._peers, target.id, request, timeout_seconds=STEP_TIMEOUT_SECONDS
                )
        except VmError as exc:
            # Most survive without the copy, as after a crash. An unreachable target does abort.
            log.warning("cannot copy the connections of network %s: %s", network.name, exc)
            return f"some connections may have ended, because they were not copied: {exc}"
        return ""

    async def _prepare(self, caller: str, request: _OfGateway) -> Empty:
        name = request.network
        # The owner may have just edited the network.
        await (await self._topology.cluster.start()).read(NETWORKS, name)
        await self._host.sync()
        if self.shuts_down or name not in self._host.ready:
            raise VmConflictError(
                f"{self._own.name} cannot be the gateway of network {name}",
                why="its host is shutting down"
                if self.shuts_down
                else self._host.problems.get(name, "it does not have the network"),
                remedy=f"choose another node; see `novacron network show {name}`",
            )
        _connection_model()
        lease = await self._wait_for_lease()
        await _despite_stalls(lambda: lease.stand_by([name]))
        self._wake()
        await self._require_working_gateway(name)
        return Empty()

    async def _import_connections(self, caller: str, request: _Connections) -> Empty:
        try:
            connections = [_connection_model().model_validate(one) for one in request.connections]
        except ValueError as exc:
            raise VmUnavailableError(
                f"{self._own.name} cannot read the connections of network {request.network}",
                why="the previous gateway runs another release",
                remedy="run the same release on both nodes; `novacron doctor` compares them",
            ) from exc
        network = self._topology.find(request.network)
        await self._host.service.import_connections(network.id, connections)
        return Empty()

    async def _activate(self, caller: str, request: _OfGateway) -> Empty:
        await _despite_stalls((await self._wait_for_lease()).activate)
        await self._require_working_gateway(request.network)
        return Empty()

    async def _wait_active(self, network: str, owner: str) -> None:
        request = _OfGateway(network=network)
        # The owner publishes its problem.
        with contextlib.suppress(NovaCronError):
            if owner == self._own.id:
                await self._activate(owner, request)
            else:
                await ACTIVATE.call(self._peers, owner, request)

    async def _require_working_gateway(self, network: str) -> None:
        """Some problems show once the gateway is described, others only when it is active."""
        await self._host.sync(refresh=True)
        if why := self._host.gateway_problems.get(network):
            raise VmUnavailableError(
                f"the gateway of network {network} does not work on {self._own.name}",
                why=why,
                remedy=f"fix that host; `novacron network show {network}` shows where the gateway is",
            )

    async def _wait_for_lease(self) -> GatewayLease:
        with trio.move_on_after(STEP_TIMEOUT_SECONDS / 2):
            await self._started.wait()
        if self._lease is None:
            raise VmUnavailableError(
                f"{self._own.name} cannot hand over or take a gateway yet",
                why="the node is still starting",
                remedy="retry in a moment",
            )
        return self._lease


_NO_TARGET: Final = "no other node has the network"


async def _despite_stalls(step: Callable[[], Awaitable[None]]) -> None:
    """Repeat a step of the lease, whose short timeouts suit heartbeats. Raises NovaCronError."""
    give_up = trio.current_time() + STALL_SECONDS
    while trio.current_time() < give_up:
        with contextlib.suppress(StateError):
            return await step()
        await trio.sleep(RETRY_SECONDS)
    return await step()


def _connection_model() -> type[Connection]:
    """Load the model of connections; both ends do so early, so that it does not widen the gap."""
    Connection.model_rebuild()
    return Connection


def _move(network: GuestNetwork, node: Node | None, why: str) -> responses.PlannedHandover:
    return {"network": network.name, "node": node.name if node else None, "why": why}


def _owner_changed_error(network: str) -> VmConflictError:
    return VmConflictError(
        f"cannot hand over the gateway of network {network}",
        why="the gateway has changed nodes meanwhile",
        remedy=f"see where it is with `novacron network show {network}`",
    )
