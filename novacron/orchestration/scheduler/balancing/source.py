"""A node's part in balancing its own VMs: it reports on them, and starts their migrations."""

from __future__ import annotations

import contextlib
import logging
from typing import Final

from novacron.errors import NovaCronError
from novacron.orchestration.frame.peer_calls import Empty
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.migration.harms import why_on_last_link
from novacron.orchestration.migration.records import Settle, Terms
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.migration.source import MigrationSource
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.scheduler.balancing.calls import (
    CHECK_MOVE,
    READ_FACTS,
    READ_MOVE,
    START_MOVE,
    MoveQuestion,
    MoveReference,
    MoveState,
    MoveVerdict,
    NodeFacts,
    VmDemands,
    VmFacts,
)
from novacron.orchestration.scheduler.balancing.holds import Holds, why_failed
from novacron.orchestration.scheduler.balancing.meter import LoadMeter
from novacron.orchestration.scheduler.balancing.records import (
    BALANCING,
    KEY,
    AutomaticMove,
    Balancing,
    balancing_of,
)
from novacron.orchestration.scheduler.baseline import shared_features
from novacron.orchestration.scheduler.candidates import demands_of, flags_in_use
from novacron.pacing import clock
from novacron.security import AuditLog
from novacron.tasks.queue import TASK_IDS, Task
from novacron.tasks.record import ENDED
from novacron.units import VmId
from novacron.vm.errors import VmConflictError

log = logging.getLogger("novacron.orchestration")

CALLER: Final = "balancer"
"""The caller of automatic migrations, as tasks show it."""


class BalancingSource:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        meter: LoadMeter,
        migration: MigrationSource,
        nodes: NodeServices,
        audit: AuditLog | None,
    ) -> None:
        self._host = host
        self._cluster = context.cluster
        self._own = context.own
        self._peers = context.peers
        self._meter = meter
        self._migration = migration
        self._nodes = nodes
        self._departures = nodes.departures
        self._audit = audit
        self._starting: set[str] = set()
        READ_FACTS.serve(context.peers, self.facts)
        CHECK_MOVE.serve(context.peers, self.check_move)
        START_MOVE.serve(context.peers, self.start_move)
        READ_MOVE.serve(context.peers, self.move_state)

    async def facts(self, caller: str, request: Empty) -> NodeFacts:
        settings, now = balancing_of(self._cluster), clock.wall()
        holds, (_, loads) = Holds(self._host, settings), self._meter.report()
        shared = {pool.name for pool in self._host.pools.all() if pool.shared}
        own = self._nodes.own.last_status or await self._nodes.own.status()
        everywhere = shared_features(
            one.host for one in self._nodes.neighbours.cached() if one.host
        )
        vms, resident_bytes = {}, self._meter.resident_bytes()
        for vm in self._host.power.running():
            disks = [disk for disk in vm.disks if disk.kind == "disk"]
            demands = demands_of(vm)
            # Dozens of flags that rule out no host would swell the response.
            needed = demands.features | (flags_in_use(vm, own) - everywhere)
            vms[vm.id] = VmFacts(
                load=loads.get(vm.id),
                resident_bytes=resident_bytes.get(vm.id),
                left={
                    node: max(0.0, now - at) / settings.real_seconds(1.0)
                    for node, at in self._meter.left_at(vm).items()
                },
                hold=holds.why_held(vm),
                pools=tuple(sorted({vm.pool, *(disk.pool for disk in disks)})),
                local_disk_bytes=sum(one.size_bytes for one in disks if one.pool not in shared),
                demands=VmDemands(**demands._replace(features=needed)._asdict()),
            )
        tasks = {task.kind for task in self._host.tasks.unfinished() if task.state not in ENDED}
        links = {node.id: why_on_last_link(self._peers, node) for node in self._peers.all_nodes()}
        return NodeFacts(
            vms=vms,
            tasks=tuple(sorted(tasks)),
            shuts_down=self._departures.shuts_down,
            keeps_terms=True,
            shortages=self._host.admission.capacity.shortages.recent(),
            last_links={node: why for node, why in links.items() if why},
        )

    async def check_move(self, caller: str, request: MoveQuestion) -> MoveVerdict:
        """Try a migration on its terms, without migrating. Raises what rules out that destination."""
        # First, because the dry run measures the link by filling it.
        if why := why_on_last_link(self._peers, await self._peers.find_node(request.to)):
            raise VmConflictError(why)
        move, terms = (
            MigrateVm(vm=request.vm, to=request.to),
            _terms_of(balancing_of(self._cluster)),
        )
        cost = await self._migration.dry_run(move, patient=False, terms=terms)
        for check in cost["checks"]:
            if not check["fits"]:
                raise VmConflictError(check["what"], why=check["why"], remedy=check["remedy"])
        harm, subject = next(iter(cost.get("warnings", ())), ""), f"{cost['vm']} "
        if harm and not harm.startswith(subject):
            raise VmConflictError(harm)
        return MoveVerdict(cost=dict(cost), hold=harm.removeprefix(subject))

    async def migrate_on_terms(self, vm: VmId, to: str, caller: str, record: Balancing) -> Task:
        """Queue a migration that nobody has ordered. Raises NovaCronError."""
        if why := Holds(self._host, record).why_held(found := self._host.inventory.get(vm)):
            raise VmConflictError(f"{found.name} {why}")
        return await self._migration.migrate(
            MigrateVm(vm=vm, to=to), caller, terms=_terms_of(record)
        )

    async def start_move(self, caller: str, request: MoveReference) -> Empty:
        """Start the migration that a quorum has on record, once. Raises NovaCronError."""
        if request.task in self._starting or self._host.tasks.has(request.task):
            return Empty()
        self._starting.add(request.task)
        try:
            # The caller may have been paused, and lost its turn meanwhile.
            record, _ = await (await self._cluster.start()).read(BALANCING, KEY)
            move = record.running_move if record and record.enabled else None
            order = (caller, request.task, self._own.id)
            if record is None or move is None or (record.node, move.task, move.source) != order:
                raise VmConflictError(
                    "the migration is no longer wanted",
                    why="automatic balancing was turned off, or another node runs it now",
                )
            await self._migrate(move, record)
        finally:
            self._starting.discard(request.task)
        return Empty()

    async def _migrate(self, move: AutomaticMove, record: Balancing) -> None:
        unused = [move.task]

        async def task_id() -> str:
            # The task inherits this function, and may queue tasks of its own.
            return unused.pop() if unused else ""

        await self._record_in_audit_log(move, "started")
        outcome, token = "failure", TASK_IDS.set(task_id)
        try:
            await self.migrate_on_terms(move.vm, move.target, CALLER, record)
            outcome = "success"
        finally:
            TASK_IDS.reset(token)
            with contextlib.suppress(NovaCronError):  # The start is on record.
                await self._record_in_audit_log(move, outcome)
        log.info("migrating %s to %s: %s", move.name, move.target_name, move.reason)
        self._host.events.publish(
            "vm", move.vm, move.name, balanced_to=move.target_name, why=move.reason, task=move.task
        )

    async def _record_in_audit_log(self, move: AutomaticMove, outcome: str) -> None:
        if self._audit is not None:
            details = {"name": move.name, "id": move.vm, "to": move.target_name, "task": move.task}
            await self._audit.append(
                "vm.migrate", CALLER, move.name, outcome, details=details | {"why": move.reason}
            )

    async def move_state(self, caller: str, request: MoveReference) -> MoveState:
        tasks = self._host.tasks
        if request.task in self._starting:
            return MoveState(state="running")
        if not tasks.has(request.task):
            return MoveState(state="failed", error="the migration did not start")
        task = tasks.view(request.task)
        if task["state"] not in ENDED:
            return MoveState(state="running")
        if task["state"] == "done":
            return MoveState(state="done")
        # After an interrupted hand-over, another task finds out which node has the VM.
        held = tasks.holds(request.task)
        is_open = any(
            id not in self._host.inventory.vms or tasks.busy(id) == Settle.KIND for id in held
        )
        return MoveState(state="unknown" if is_open else "failed", error=why_failed(task))


def _terms_of(record: Balancing) -> Terms:
    return Terms(limit_bytes_per_second=record.limit_bytes_per_second)
