"""The rebalance that an operator orders: it migrates VMs until no host is overloaded or too full."""

from __future__ import annotations

import contextlib
from functools import partial
from typing import TYPE_CHECKING, Final, cast

import trio

from novacron.errors import NovaCronError, UnansweredError
from novacron.orchestration.availability.drains.requests import Rebalance
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.requests import OfTask, WatchTask
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.migration.source import MigrationSource
from novacron.orchestration.nodes import restarts
from novacron.orchestration.nodes.forwarder import TIMEOUT_SECONDS, PeerUnansweredError
from novacron.orchestration.nodes.remote_tasks import Patience, follow_task
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.scheduler.balancing.layout import Layout, LayoutReader
from novacron.orchestration.scheduler.balancing.plans import (
    DryRun,
    Plan,
    PlannedMigration,
    Refusals,
    dry_run_migration,
)
from novacron.placement.moves import MANUAL
from novacron.security import Principal, Role
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import ENDED, TaskArguments
from novacron.tasks.traits import Traits
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmUnresponsiveError

if TYPE_CHECKING:
    from novacron import responses

LONG_POLL_SECONDS: Final = 15.0


class RebalanceCluster(TaskArguments):
    KIND = "cluster.rebalance"
    TRAITS = Traits(
        title="Rebalancing the cluster",
        report="rebalance",
        resource=None,
        visible_to="no member",
        takes_slot=False,
        delays_balancing="the rebalance",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    wanted: Rebalance
    principal: tuple[str, str, Role, tuple[str, ...]]
    """The caller's kind, name, role and resources: other nodes authorise each migration anew."""


class Rebalancer:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        nodes: NodeServices,
        migration: MigrationSource,
        reader: LayoutReader,
    ) -> None:
        self._nodes = nodes
        self._reader = reader
        self._events = host.events
        self._tasks = host.tasks
        self._migration = migration
        self._neighbours = nodes.neighbours
        self._forwarder = nodes.forwarder
        self._fill_to = context.settings.fill_to
        host.tasks.register(RebalanceCluster, self._run)

    async def plan(
        self, request: Rebalance, principal: Principal
    ) -> tuple[responses.RebalancePlan, dict[VmId, Node]]:
        """Return a rebalance's migrations with their costs and gains, and each VM's destination."""
        plan = await self._open_plan(await self._reader.read(), request)
        refused: Refusals = {}
        moves = []
        while (move := await plan.next_migration(self._dry_run_as(principal), refused)) is not None:
            moves.append(move)
            plan.apply(move)
        described: responses.RebalancePlan = {
            "moves": [move.to_json() for move in moves],
            "refused": list(refused.values()),
            "hosts": plan.hosts_to_json(),
            "overloaded": list(plan.overloads(refused).values()),
        }
        if warnings := [text for move in moves for text in move.cost.get("warnings", ())]:
            described["warnings"] = [*dict.fromkeys(warnings)]
        return described, {move.vm: move.target for move in moves}

    async def unchecked_destinations(self, request: Rebalance) -> dict[VmId, Node]:
        """Return where a rebalance would migrate VMs if no node refuses one."""
        plan = await self._open_plan(await self._reader.read(), request)
        return await plan.take_all_steps()

    async def check_idle(self) -> None:
        """Raises VmConflictError during a rebalance."""
        for task in self._tasks.list("active"):
            if task["kind"] == RebalanceCluster.KIND:
                raise VmConflictError(
                    "a rebalance is already in progress",
                    why=f"task {task['id'][:8]} is running",
                    remedy=f"wait for the task, or cancel it: novacron task cancel {task['id'][:8]}",
                )

    async def enqueue_rebalance(
        self, request: Rebalance, caller: str, principal: Principal
    ) -> Task:
        await self.check_idle()
        who = (principal.kind, principal.name, principal.role, tuple(principal.resources))
        return await self._tasks.enqueue(
            RebalanceCluster(wanted=request, principal=who), "", caller=caller
        )

    async def _run(self, context: TaskContext, arguments: RebalanceCluster) -> None:
        """Rebalance the cluster, rereading its state before each migration."""
        request, principal = arguments.wanted, Principal(*arguments.principal)
        refused: Refusals = {}
        moved: dict[str, responses.RebalanceMove] = {}
        failed: dict[str, str] = {}
        first: dict[str, responses.PlannedLoad] = {}
        while True:
            context.progress("checking node load")
            layout = (await self._reader.read()).after_migrating(moved)
            plan = await self._open_plan(layout, request)
            first = first or {host["node_id"]: host for host in plan.hosts_to_json()}
            move = await plan.next_migration(self._dry_run_as(principal), refused)
            if move is None:
                break
            context.progress(f"migrating {move.name} from {move.source.name} to {move.target.name}")
            if why := await self._migrate_vm(move, context, principal):
                refused[move.name, move.target.id] = failed[move.vm] = why
            else:
                moved[move.vm] = move.to_json()
                failed.pop(move.vm, None)
                self._events.publish(
                    "vm", move.vm, move.name, balanced_to=move.target.name, why=move.step.reason
                )
        hosts = plan.hosts_to_json()
        for host in hosts:
            before = first.get(host["node_id"], host)
            host["load_before"] = before["load_before"]
            host["memory_before"] = before.get("memory_before")
            host["allocated_before"] = before["allocated_before"]
        result: responses.RebalanceResult = {
            "moves": list(moved.values()),
            "refused": list(refused.values()),
            "failed": list(failed.values()),
            "hosts": hosts,
            "overloaded": list(plan.overloads(refused).values()),
        }
        await context.commit(result=result)

    async def _open_plan(self, layout: Layout, request: Rebalance) -> Plan:
        return await Plan(layout, MANUAL, 0.0 if request.even else self._fill_to).open()

    def _dry_run_as(self, principal: Principal) -> DryRun:
        return partial(dry_run_migration, self._nodes, self._migration, principal)

    async def _migrate_vm(
        self, move: PlannedMigration, context: TaskContext, principal: Principal
    ) -> str:
        """Migrate a VM; return the error text, or an empty string on success.

        Raises VmUnresponsiveError if the outcome is unknown: continuing could migrate it twice.
        """
        request = MigrateVm(vm=move.vm, to=move.target.id)
        here = move.source.id == self._neighbours.own.id
        try:
            if here:
                task = (await self._migration.migrate(request, context.task.caller)).view()
            else:
                response = await self._forwarder.forward(
                    move.source, "vm.migrate", request, principal
                )
                task = response["task"]
            try:
                task = await self._wait_for_task(None if here else move.source, task, principal)
            except trio.Cancelled:
                with self._tasks.shielded(), contextlib.suppress(NovaCronError):
                    await self._cancel_task_on_node(
                        None if here else move.source, task["id"], principal
                    )
                raise
        except UnansweredError as exc:
            raise VmUnresponsiveError(
                f"the outcome of the migration of {move.name} to {move.target.name} is unknown",
                why=f"{exc.what}: {exc.why}",
                remedy=f"check with `novacron vm show {move.name}` before you rebalance again",
            ) from exc
        except NovaCronError as exc:
            return f"{move.name} to {move.target.name}: {exc}"
        if task["state"] == "done":
            return ""
        error = task["error"]
        why = (
            error and (error["why"] or error["what"])
        ) or f"the migration ended as {task['state']}"
        return f"{move.name} to {move.target.name}: {why}"

    async def _wait_for_task(
        self, node: Node | None, task: responses.Task, principal: Principal
    ) -> responses.Task:
        if node is None:
            return (await self._tasks.wait_ended(task["id"])).view()

        async def watch(previous: responses.Task | None) -> responses.Task:
            version = (previous or task)["version"]
            request = WatchTask(task=task["id"], wait=LONG_POLL_SECONDS, version=version)
            response = await self._forwarder.forward(
                node, "task.read", request, principal, extra_seconds=LONG_POLL_SECONDS
            )
            return cast("responses.Task", response)

        # A silent node is noticed only when its poll has timed out.
        seconds = LONG_POLL_SECONDS + TIMEOUT_SECONDS + restarts.RESTART_SECONDS
        return await follow_task(
            watch,
            lambda view: view["state"] in ENDED,
            Patience(seconds, restarts.RETRY_SECONDS, restarts.RESTART_ERRORS),
            lost=lambda exc: PeerUnansweredError(exc.what, why=exc.why, remedy=exc.remedy),
        )

    async def _cancel_task_on_node(
        self, node: Node | None, task: str, principal: Principal
    ) -> None:
        if node is None:
            await self._tasks.cancel(task)
        else:
            await self._forwarder.forward(node, "task.cancel", OfTask(task=task), principal)
