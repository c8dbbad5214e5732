"""Checks this node for :mod:`novacron.orchestration.nodes.condition`, and collects the peers' verdicts.

The check needs no degradable component, because their failures are among the things that it reports.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Final, cast

import trio

from novacron.component import NodeState
from novacron.environment.probes.storage import measure_space
from novacron.errors import NovaCronError
from novacron.orchestration.availability.drains.component import Drains
from novacron.orchestration.frame.peer_calls import Empty
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.nodes.condition import (
    Reason,
    Store,
    alert_reasons,
    component_reasons,
    space_reasons,
    verdict,
    vm_reasons,
    with_quorum_exposure,
    worst,
)
from novacron.orchestration.vms.component import Vms
from novacron.orchestration.vms.metrics.component import VmMetrics
from novacron.pacing import clock
from novacron.vm.storage.pool import LOCAL

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.operation import Services
    from novacron.orchestration.component import Orchestration
    from novacron.orchestration.nodes.forwarder import Forwarder
    from novacron.orchestration.nodes.missing import MissingNode
    from novacron.orchestration.nodes.neighbours import Neighbour
    from novacron.orchestration.nodes.status import HostStatus
    from novacron.security import Principal
    from novacron.vm.storage.pool import Pool

MEASURE_SECONDS: Final = 0.5
"""Half of the time for which peers wait: a hung mount must not hide the node's other faults."""
_disk_threads: Final = trio.lowlevel.RunVar[trio.CapacityLimiter]("disk_threads")


async def check_condition(services: Services) -> responses.NodeCondition:
    """Return this node's condition, with its reasons, its storage and its host's usage."""
    orchestration, view = services.orchestration, services.node
    if orchestration is not None and not (orchestration.available and orchestration.is_open):
        orchestration = None
        reasons = [Reason("node.unchecked", "unknown", "the node's VMs and pools are not loaded")]
    elif view.state not in (NodeState.READY, NodeState.DEGRADED):
        reasons = [Reason("node.unchecked", "unknown", f"the node is {view.state.value}")]
    else:
        reasons = []
    stores = await _measure_storage(services, orchestration)
    reasons += _storage_reasons(services, orchestration, stores)
    reasons += _cluster_state_reasons(services)
    reasons += _data_network_reasons(services)
    for problem in services.network.path_problems() if services.network is not None else ():
        remedy = "run `novacron peers`, and see the runbook network-down"
        reasons.append(Reason("network.down", "warning", problem, remedy))
    if orchestration is not None:
        reasons += _host_reasons(services, orchestration)
    reasons += list(component_reasons(view.degraded(), {one.code for one in reasons}))
    if services.monitoring is not None:
        reasons += alert_reasons(services.monitoring.firing_alerts())
    condition = verdict(reasons, stores)
    metrics = orchestration.feature(VmMetrics).loaded if orchestration is not None else None
    if metrics is not None and (usage := metrics.usage.latest_of_host()):
        condition["usage"] = usage
    return condition


class PeerConditions:
    """The conditions of the other nodes, for one API call. Each node judges itself."""

    def __init__(self) -> None:
        self._reported: dict[str, responses.NodeCondition] = {}
        self._missing: dict[str, MissingNode] = {}

    async def query(self, forwarder: Forwarder, principal: Principal) -> None:
        found, missing = await forwarder.gather("condition.read", Empty(), principal)
        self._reported = {node.id: cast("responses.NodeCondition", one) for node, one in found}
        self._missing = {one.node.id: one for one in missing}

    def of_peer(self, id: str, neighbour: Neighbour | None) -> responses.NodeCondition:
        """Return what the peer has just reported. An earlier report never counts."""
        host = neighbour.host if neighbour is not None and neighbour.state == "answers" else None
        return self._reported.get(id) or _unknown_condition(self._missing.get(id), host)

    @staticmethod
    def worst_of(rows: Iterable[responses.ClusterNode]) -> responses.ConditionState:
        return worst(found["state"] for row in rows if (found := row["condition"]))


def _unknown_condition(
    missing: MissingNode | None, host: HostStatus | None
) -> responses.NodeCondition:
    """Return the condition of a peer that gave none. *host* is its report, if that is current."""
    if missing is None:
        reason = Reason("node.unchecked", "unknown", "the node has just joined")
    elif missing.reason == "older":
        text = "the node's release does not report its condition"
        reason = Reason("node.older", "unknown", text, "see docs/guide/upgrade.md")
    elif missing.reason == "failed":
        text = f"the node cannot report its condition: {missing.why}"
        reason = Reason("node.unchecked", "unknown", text, "run `novacron components`")
    else:
        remedy = "check its host's power and network, and see runbook dead-node"
        reason = Reason("node.unreachable", "unknown", "the node does not respond", remedy)
    pools = host.pools if host is not None else ()
    return verdict(
        [reason],
        [Store(one.name, "pool", one.shared, one.size_bytes, one.free_bytes) for one in pools],
    )


async def _measure_storage(services: Services, orchestration: Orchestration | None) -> list[Store]:
    """Measure the data directory, which comes first, and all pools."""
    pools = orchestration.host.pools.all() if orchestration else []
    root = str(services.directory.root)
    stores = [Store(root, "data"), *(Store(one.name, "pool", one.shared) for one in pools)]

    def record(index: int, size_bytes: int, free_bytes: int) -> None:
        stores[index] = stores[index]._replace(size_bytes=size_bytes, free_bytes=free_bytes)

    async def measure_data_directory() -> None:
        # Its own threads: those that a hung disk keeps must not use up the node's.
        _disk_threads.set(limiter := _disk_threads.get(trio.CapacityLimiter(2)))
        with suppress(OSError):
            space = await trio.to_thread.run_sync(
                measure_space, root, abandon_on_cancel=True, limiter=limiter
            )
            record(0, space.total_bytes, space.free_bytes)
            if space.read_only or space.free_inodes == 0:
                fault = "is read-only" if space.read_only else "has no free inodes"
                stores[0] = stores[0]._replace(fault=fault)

    async def measure_pool(index: int, pool: Pool) -> None:
        assert orchestration is not None
        metrics = orchestration.feature(VmMetrics).loaded
        # A slow pool keeps the measurement from the background, unless that is stale.
        if metrics is not None and (recent := metrics.faults.recent_space(pool.name)):
            record(index, recent.size_bytes, recent.free_bytes)
        try:
            space = await orchestration.host.pools.space(pool)
            record(index, space.size_bytes, space.free_bytes)
            fault = await orchestration.host.pools.storage(pool).write_fault()
            stores[index] = stores[index]._replace(fault=fault)
        except NovaCronError:
            stores[index] = Store(pool.name, "pool", pool.shared)

    with trio.move_on_after(MEASURE_SECONDS):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(measure_data_directory)
            for index, pool in enumerate(pools, start=1):
                nursery.start_soon(measure_pool, index, pool)
    return stores


def _storage_reasons(
    services: Services, orchestration: Orchestration | None, stores: list[Store]
) -> Iterator[Reason]:
    settings = services.configuration.loaded.settings
    least_bytes = settings.resources.min_free_disk_bytes
    data = stores[0]
    remedy = f"free space on the disk of {data.name}; see runbook full-disk"
    of_disk = list(space_reasons(data, least_bytes, remedy))
    yield from of_disk
    if orchestration is None:
        return
    pools = orchestration.host.pools
    least_bytes = max(least_bytes, settings.vm.reserved_disk_bytes)
    for store in stores[1:]:
        if (pool := pools.configured().get(store.name)) is None:
            continue
        if absent := pools.absence_error([store.name]):
            yield Reason("pool.absent", "critical", f"{absent.what}: {absent.why}", absent.remedy)
            continue
        is_same_disk = store.name == LOCAL and store.size_bytes == data.size_bytes
        remedy = f"{pools.how_to_free_space(pool)}; see runbook full-disk"
        for reason in space_reasons(store, least_bytes, remedy):
            if not (is_same_disk and reason.severity in (one.severity for one in of_disk)):
                yield reason


def _cluster_state_reasons(services: Services) -> Iterator[Reason]:
    state, remedy = services.state, "run `novacron cluster status`"
    if state is None or not state.available or state.is_standalone:
        return
    service = state.started_service
    if service is not None and service.voter.network_problem:
        yield Reason("cluster.one_network", "warning", service.voter.network_problem, remedy)
    if service is None:
        yield Reason("cluster.unchecked", "unknown", "the cluster state is starting", remedy)
    elif problem := service.health_problem:
        yield Reason("cluster.state", "critical", problem, remedy)
    elif service.mode.forced:
        return
    elif why := service.mode.gossip_reason:
        # A node without a vote has no etcd to ask.
        yield Reason("cluster.state", "critical", f"cannot reach a quorum: {why}", remedy)
    elif not service.collections.synchronized.is_set():
        text = "the node has not reached a quorum since it started"
        yield Reason("cluster.unchecked", "unknown", text, remedy)


def _data_network_reasons(services: Services) -> Iterator[Reason]:
    dwcp, network = services.dwcp, services.network
    if dwcp is None or network is None or not network.has_members:
        return
    if warnings := dwcp.data_paths().warnings():
        more = f"; likewise for {len(warnings) - 1} more" if len(warnings) > 1 else ""
        yield Reason("data.fallback", "warning", warnings[0] + more, "run `novacron doctor`")


def _host_reasons(services: Services, orchestration: Orchestration) -> Iterator[Reason]:
    host = orchestration.host
    if (accelerator := host.hypervisor.accelerator) is not None and accelerator.lost:
        text = f"the host has lost KVM, so its VMs start emulated: {accelerator.why}"
        yield Reason("kvm.lost", "critical", text, "run `novacron doctor`")
    if (outages := orchestration.hooks.outages.loaded) is not None:
        for text in outages.lost():
            yield Reason("host.cut_off", "critical", text, "follow the runbook cut-off-host")
    if (drains := orchestration.feature(Drains).loaded) and (
        text := drains.balancer.own_overload()
    ):
        remedy = "see docs/guide/balancing.md"
        yield Reason("host.overloaded", "warning", text, remedy)
    for record in host.inventory.unreadable:
        yield Reason("record.unreadable", "warning", record.notice)
    if (vms := orchestration.feature(Vms).loaded) is None:
        yield Reason("node.unchecked", "unknown", "the node's VMs are not loaded")
        return
    down: dict[str, str] = {}
    if (nodes := orchestration.feature(Nodes).loaded) is not None:
        peers = (one.node for one in nodes.neighbours.cached())
        down = {one.id: one.name for one in peers if nodes.neighbours.why_down(one.id)}
    listed = vms.vms.list()
    service = services.state.started_service if services.state is not None else None
    voters = service.voter_list.current if service is not None else None
    if voters is not None and voters.engine == "etcd":
        listed = with_quorum_exposure(listed, voters.nodes, {*down, orchestration.context.own.id})
    yield from vm_reasons(listed, host.tasks.all_busy(), down.values(), clock.wall())
