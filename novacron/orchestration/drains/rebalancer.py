"""Migrates running VMs one at a time until no node exceeds its fill limit."""

from __future__ import annotations

import contextlib
import logging
import math
from functools import partial
from typing import TYPE_CHECKING, Final, cast

import trio

from novacron.errors import NovaCronError, UnansweredError
from novacron.orchestration.controller import Controller, report_error
from novacron.orchestration.drains.requests import Rebalance
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.migration.source import MigrationSource
from novacron.orchestration.nodes import restarts
from novacron.orchestration.nodes.forwarder import TIMEOUT_SECONDS, PeerUnansweredError
from novacron.orchestration.nodes.remote_tasks import Patience, follow_task
from novacron.orchestration.nodes.vm_list import RUNNING_STATES
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.peers import Node
from novacron.orchestration.requests import OfTask, WatchTask
from novacron.orchestration.scheduler.candidates import (
    build_fleet,
    host_of,
    host_of_neighbour,
    need_of_listed,
)
from novacron.placement.balance import Placed, Step, apply, best_step
from novacron.record import Record
from novacron.security import Principal, Role
from novacron.tasks.queue import ENDED, Task, TaskContext
from novacron.tasks.record import TaskArguments, check_done
from novacron.vm.errors import VmConflictError, VmUnresponsiveError

if TYPE_CHECKING:
    from novacron import responses
    from novacron.placement.core import Fleet

log = logging.getLogger("novacron.orchestration")

MAX_POLL_INTERVAL_SECONDS: Final = 15.0
LONG_POLL_SECONDS: Final = 15.0


class _Layout(Record):
    """The cluster's hosts and the running VMs on them."""

    fleet: Fleet
    vms: list[Placed]
    ids: dict[tuple[str, int], str]
    """VM id by VM name and host index."""


class _PlannedMigration(Record):
    vm: str
    name: str
    source: Node
    target: Node
    step: Step
    cost: responses.MovePlan

    def to_json(self) -> responses.RebalanceMove:
        return {
            "vm": self.name,
            "from_node": self.source.name,
            "to_node": self.target.name,
            "gain": round(self.step.gain, 4),
            "before": [round(share, 4) for share in self.step.before],
            "after": [round(share, 4) for share in self.step.after],
            "live": self.cost["live"],
            "bytes": self.cost["memory_bytes"] + self.cost["disk_bytes"] + self.cost["image_bytes"],
        }


class RebalanceCluster(TaskArguments):
    KIND = "cluster.rebalance"
    wanted: Rebalance
    principal: tuple[str, str, Role, tuple[str, ...]]
    """The caller's kind, name, role and resources: other nodes authorise each migration anew."""


class Rebalancer:
    def __init__(
        self, host: Host, context: NodeContext, nodes: NodeServices, migration: MigrationSource
    ) -> None:
        self._vms = nodes.local_vms
        self._tasks = host.tasks
        self._migration = migration
        self._own = nodes.own
        self._neighbours = nodes.neighbours
        self._forwarder = nodes.forwarder
        self._fill_to = context.settings.fill_to
        self._after_seconds = context.settings.rebalance_after
        self._too_full_since: float | None = None
        # The setting 0 disables it, so it waits forever.
        self._interval = min(self._after_seconds / 4, MAX_POLL_INTERVAL_SECONDS) or math.inf
        self.controller = Controller(
            "rebalance VMs", self._check_load, after=partial(trio.sleep, self._interval)
        )
        host.tasks.register(RebalanceCluster, self._run, idle=True)

    async def _check_load(self, key: str) -> float:
        await self._migrate_if_too_full()
        return self._interval

    async def _migrate_if_too_full(self) -> None:
        """Migrate one VM away once this host has been too full for long enough."""
        # An attempt, or a check that fails, starts the time anew.
        since, self._too_full_since = self._too_full_since, None
        layout = await self._read_cluster_layout(Rebalance())
        own = layout.fleet.host_index(self._neighbours.own.id)
        layout.vms[:] = [placed for placed in layout.vms if placed.host == own]
        if (move := await self._next_migration(layout, None, {})) is None:
            return
        now = trio.current_time()
        if since is None or now - since < self._after_seconds:
            self._too_full_since = now if since is None else since
            return
        log.info("this host is too full: migrating %s to %s", move.name, move.target.name)
        try:
            task = await self._migration.migrate(MigrateVm(vm=move.vm, to=move.target.id), "node")
            check_done(await self._tasks.wait_ended(task.id))
        except NovaCronError as exc:
            report_error(exc, f"migrate {move.name} to {move.target.name}")

    async def plan(self, request: Rebalance, principal: Principal) -> responses.RebalancePlan:
        """Return the migrations that a rebalance would perform, with their costs and gains."""
        layout = await self._read_cluster_layout(request)
        refused: dict[tuple[str, str], str] = {}
        moves = []
        while (move := await self._next_migration(layout, principal, refused)) is not None:
            moves.append(move.to_json())
            # Plan each VM at most once: later effects show only after its migration.
            layout.vms.remove(move.step.placed)
            apply(layout.fleet, move.step)
        return {"moves": moves, "refused": _refusal_reasons(refused)}

    async def enqueue_rebalance(
        self, request: Rebalance, caller: str, principal: Principal
    ) -> Task:
        for task in self._tasks.list("active"):
            if task["kind"] == RebalanceCluster.KIND:
                raise VmConflictError(
                    "a rebalance is already in progress",
                    why=f"task {task['id'][:8]} is running",
                    remedy=f"wait for the task, or cancel it: novacron task cancel {task['id'][:8]}",
                )
        who = (principal.kind, principal.name, principal.role, tuple(principal.resources))
        return await self._tasks.enqueue(
            RebalanceCluster(wanted=request, principal=who), "", caller=caller
        )

    async def _run(self, context: TaskContext, arguments: RebalanceCluster) -> None:
        """Rebalance the cluster, rereading its state before each migration."""
        request, principal = arguments.wanted, Principal(*arguments.principal)
        refused: dict[tuple[str, str], str] = {}
        moved: dict[str, responses.RebalanceMove] = {}
        failed: dict[str, str] = {}
        while True:
            context.progress("checking node load")
            layout = await self._read_cluster_layout(request)
            for placed in list(layout.vms):
                if layout.ids[placed.need.name, placed.host] in moved:
                    layout.vms.remove(placed)
            move = await self._next_migration(layout, principal, refused)
            if move is None:
                break
            context.progress(f"migrating {move.name} from {move.source.name} to {move.target.name}")
            if why := await self._migrate_vm(move, context, principal):
                refused[move.name, move.target.id] = failed[move.vm] = why
            else:
                moved[move.vm] = move.to_json()
                failed.pop(move.vm, None)
        result: responses.RebalanceResult = {
            "moves": list(moved.values()),
            "refused": _refusal_reasons(refused),
            "failed": list(failed.values()),
        }
        await context.commit(result=result)

    async def _read_cluster_layout(self, request: Rebalance) -> _Layout:
        neighbours = await self._neighbours.query_all()
        own = await self._own.status()
        lists = {own.id: self._vms.list()}
        lists |= {one.node.id: list(one.vms) for one in neighbours if one.state == "answers"}
        hosts = [host_of(own, lists[own.id]), *map(host_of_neighbour, neighbours)]
        found = await build_fleet(hosts, 0.0 if request.even else self._fill_to)
        vms, ids = [], {}
        for index, host in enumerate(found.hosts):
            for vm in lists.get(host.id, ()):
                # A VM with a host's PCI device cannot migrate live.
                if vm["state"] in RUNNING_STATES and not vm.get("pci_devices"):
                    vms.append(Placed(need_of_listed(vm), index))
                    ids[vm["name"], index] = vm["id"]
        return _Layout(found, vms, ids)

    async def _next_migration(
        self, layout: _Layout, principal: Principal | None, refused: dict[tuple[str, str], str]
    ) -> _PlannedMigration | None:
        """Return the best accepted migration for *principal* (None: this node); fill *refused*."""
        while True:
            step = await trio.to_thread.run_sync(best_step, layout.fleet, layout.vms, refused)
            if step is None:
                return None
            placed = step.placed
            source, target = (layout.fleet.hosts[index] for index in (placed.host, step.to))
            id = layout.ids[placed.need.name, placed.host]
            try:
                cost = await self._dry_run_migration(
                    source.id, MigrateVm(vm=id, to=target.id), principal
                )
            except NovaCronError as exc:
                refused[placed.need.name, target.id] = f"{placed.need.name} to {target.name}: {exc}"
                continue
            return _PlannedMigration(
                id,
                placed.need.name,
                Node(source.id, source.name),
                Node(target.id, target.name),
                step,
                cost,
            )

    async def _dry_run_migration(
        self, source: str, move: MigrateVm, principal: Principal | None
    ) -> responses.MovePlan:
        if principal is None or source == self._neighbours.own.id:
            cost = await self._migration.dry_run(move)
        else:
            node = self._neighbours.find(source)
            response = await self._forwarder.forward(
                node, "vm.migrate.plan", move, principal, only_reads=True
            )
            cost = cast("responses.MovePlan", response)
        for check in cost["checks"]:
            if not check["fits"]:
                raise VmConflictError(check["what"], why=check["why"], remedy=check["remedy"])
        return cost

    async def _migrate_vm(
        self, move: _PlannedMigration, context: TaskContext, principal: Principal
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
                with trio.CancelScope(shield=True), contextlib.suppress(NovaCronError):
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


def _refusal_reasons(refused: dict[tuple[str, str], str]) -> list[str]:
    """Return the messages that say why nodes refused the migrations of a rebalance."""
    return list(refused.values())
