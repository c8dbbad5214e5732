"""Moving machines that run, one after the other, until no node is fuller than it may be."""

from __future__ import annotations

import contextlib
import logging
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from novacron.component import JsonObject
from novacron.errors import NovaCronError, UnansweredError
from novacron.orchestration.hosts.forwarder import Forwarder
from novacron.orchestration.hosts.neighbours import Neighbours
from novacron.orchestration.hosts.own import OwnHost
from novacron.orchestration.hosts.restarts import read_patiently
from novacron.orchestration.hosts.vm_list import RUNNING_STATES
from novacron.orchestration.migration.source import MigrationSource
from novacron.orchestration.peers import Node
from novacron.orchestration.requests import MigrateVm, OfTask, Rebalance, WatchTask
from novacron.orchestration.scheduler.candidates import (
    fleet,
    host_of,
    host_of_neighbour,
    need_of_listed,
)
from novacron.orchestration.tasks.queue import ENDED, Task, TaskContext, Tasks
from novacron.orchestration.tasks.record import TaskArguments
from novacron.orchestration.vms.service import Machines
from novacron.placement.balance import Placed, Step, apply, best_step
from novacron.record import Record
from novacron.security import Principal, Role
from novacron.vm.errors import VmConflictError, VmUnresponsiveError

if TYPE_CHECKING:
    from novacron.placement.core import Fleet

log = logging.getLogger("novacron.orchestration")

LOOK: Final = 15.0
"""Seconds between two looks at whether this host is too full, at most."""
WAIT: Final = 15.0
"""Seconds that another node is asked to wait for news of a move."""


class _Scene(Record):
    """The cluster, and where its machines run."""

    fleet: Fleet
    machines: list[Placed]
    ids: dict[tuple[str, int], str]
    """Name of a machine and index of its host to its id."""


class _Move(Record):
    vm: str
    """Its id."""
    name: str
    source: Node
    target: Node
    step: Step
    cost: JsonObject
    """As ``vm.migrate.plan`` says it."""

    def shown(self) -> JsonObject:
        return {
            "vm": self.name,
            "from_node": self.source.name,
            "to_node": self.target.name,
            "gain": round(self.step.gain, 4),
            "before": [round(share, 4) for share in self.step.before],
            "after": [round(share, 4) for share in self.step.after],
            "live": self.cost["live"],
            "bytes": sum(self.cost[part] for part in ("memory_bytes", "disk_bytes", "image_bytes")),
        }


class RebalanceCluster(TaskArguments):
    KIND = "cluster.rebalance"
    wanted: Rebalance
    principal: tuple[str, str, Role, tuple[str, ...]]
    """The caller's kind, name, role and resources: other nodes authorise each migration anew."""


class Rebalancer:
    def __init__(
        self,
        tasks: Tasks,
        machines: Machines,
        migration: MigrationSource,
        own: OwnHost,
        neighbours: Neighbours,
        forwarder: Forwarder,
        fill_to: float,
    ) -> None:
        self._machines = machines
        self._tasks = tasks
        self._migration = migration
        self._own = own
        self._neighbours = neighbours
        self._forwarder = forwarder
        self._fill_to = fill_to
        tasks.register(RebalanceCluster, self._run, idle=True)

    async def run(self, after: float) -> None:
        """Have a machine leave this host each time that was too full for *after* seconds, or never where that
        is 0. One only: whether more have to go shows when it is gone."""
        since: float | None = None
        while after:
            await trio.sleep(min(after / 4, LOOK))
            scene = await self._look(Rebalance())
            own = scene.fleet.index(self._neighbours.own.id)
            scene.machines[:] = [placed for placed in scene.machines if placed.host == own]
            move = await self._next(scene, None, {})
            now = trio.current_time()
            if move is None:
                since = None
            elif since is None:
                since = now
            elif now - since >= after:
                log.info("this host is too full: %s goes to %s", move.name, move.target.name)
                with contextlib.suppress(NovaCronError):
                    wanted = MigrateVm(vm=move.vm, to=move.target.id)
                    task = await self._migration.migrate(wanted, "node")
                    await self._tasks.ended(task.id)
                since = None

    async def plan(self, wanted: Rebalance, principal: Principal) -> JsonObject:
        """The moves that would be made, with what each costs and gains. Moves nothing."""
        scene = await self._look(wanted)
        refused: dict[tuple[str, str], str] = {}
        moves = []
        while (move := await self._next(scene, principal, refused)) is not None:
            moves.append(move.shown())
            # Once is enough for each: what follows from a move is seen when it is done.
            scene.machines.remove(move.step.placed)
            apply(scene.fleet, move.step)
        return {"moves": moves, "refused": _told(refused)}

    async def start(self, wanted: Rebalance, caller: str, principal: Principal) -> Task:
        for task in self._tasks.list("active"):
            if task["kind"] == RebalanceCluster.KIND:
                raise VmConflictError(
                    "machines are being moved for balance already",
                    why=f"by the task {task['id'][:8]}",
                    remedy=f"wait for it, or end it: novacron task cancel {task['id'][:8]}",
                )
        who = (principal.kind, principal.name, principal.role, tuple(principal.resources))
        return await self._tasks.enqueue(
            RebalanceCluster(wanted=wanted, principal=who), "", caller=caller
        )

    async def _run(self, context: TaskContext, arguments: RebalanceCluster) -> None:
        """Look anew before each move: machines come, go and grow meanwhile."""
        wanted, principal = arguments.wanted, Principal(*arguments.principal)
        refused: dict[tuple[str, str], str] = {}
        moved: dict[str, JsonObject] = {}
        failed: dict[str, str] = {}
        while True:
            context.progress("looking at the nodes")
            scene = await self._look(wanted)
            for placed in list(scene.machines):
                if scene.ids[placed.need.name, placed.host] in moved:
                    scene.machines.remove(placed)
            move = await self._next(scene, principal, refused)
            if move is None:
                break
            context.progress(f"moving {move.name} from {move.source.name} to {move.target.name}")
            if why := await self._move(move, context, principal):
                refused[move.name, move.target.id] = failed[move.vm] = why
            else:
                moved[move.vm] = move.shown()
                failed.pop(move.vm, None)
        result = {"moves": list(moved.values()), "refused": _told(refused)}
        await context.commit(result=result | {"failed": list(failed.values())})

    # --- What to move ----------------------------------------------------------------------------

    async def _look(self, wanted: Rebalance) -> _Scene:
        neighbours = await self._neighbours.look()
        own = await self._own.status()
        lists = {own.id: self._machines.list()}
        lists |= {one.node.id: list(one.machines) for one in neighbours if one.state == "answers"}
        hosts = [host_of(own, lists[own.id]), *map(host_of_neighbour, neighbours)]
        found = await fleet(hosts, 0.0 if wanted.even else self._fill_to)
        machines, ids = [], {}
        for index, host in enumerate(found.hosts):
            for vm in lists.get(host.id, ()):
                if vm["state"] in RUNNING_STATES:
                    machines.append(Placed(need_of_listed(vm), index))
                    ids[vm["name"], index] = vm["id"]
        return _Scene(found, machines, ids)

    async def _next(
        self, scene: _Scene, principal: Principal | None, refused: dict[tuple[str, str], str]
    ) -> _Move | None:
        """The best move that both nodes agree to. Those that one refuses are noted in *refused*.

        *principal*: who asks; None: this node itself, for machines that are here.
        """
        while True:
            step = await trio.to_thread.run_sync(best_step, scene.fleet, scene.machines, refused)
            if step is None:
                return None
            placed = step.placed
            source, target = (scene.fleet.hosts[index] for index in (placed.host, step.to))
            id = scene.ids[placed.need.name, placed.host]
            try:
                cost = await self._plan_move(source.id, MigrateVm(vm=id, to=target.id), principal)
            except NovaCronError as exc:
                refused[placed.need.name, target.id] = f"{placed.need.name} to {target.name}: {exc}"
                continue
            return _Move(
                id,
                placed.need.name,
                Node(source.id, source.name),
                Node(target.id, target.name),
                step,
                cost,
            )

    async def _plan_move(
        self, source: str, move: MigrateVm, principal: Principal | None
    ) -> JsonObject:
        if principal is None or source == self._neighbours.own.id:
            cost = await self._migration.dry_run(move)
        else:
            node = self._neighbours.find(source)
            cost = await self._forwarder.ask(node, "vm.migrate.plan", move, principal)
        for check in cost["checks"]:
            if not check["fits"]:
                raise VmConflictError(check["what"], why=check["why"], remedy=check["remedy"])
        return cost

    # --- Moving ----------------------------------------------------------------------------------

    async def _move(self, move: _Move, context: TaskContext, principal: Principal) -> str:
        """Why the VM stayed; empty where it has migrated.

        Raises VmUnresponsiveError: its node does not say. Going on could migrate it a second time.
        """
        wanted = MigrateVm(vm=move.vm, to=move.target.id)
        here = move.source.id == self._neighbours.own.id
        try:
            if here:
                task = (await self._migration.migrate(wanted, context.task.caller)).view()
            else:
                asked = await self._forwarder.ask(move.source, "vm.migrate", wanted, principal)
                task = asked["task"]
            try:
                task = await self._ended(None if here else move.source, task, principal)
            except trio.Cancelled:
                with trio.CancelScope(shield=True), contextlib.suppress(NovaCronError):
                    await self._cancel(None if here else move.source, task["id"], principal)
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
        error = task["error"] or {}
        why = error.get("why") or error.get("what") or f"its move was {task['state']}"
        return f"{move.name} to {move.target.name}: {why}"

    async def _ended(self, node: Node | None, task: JsonObject, principal: Principal) -> JsonObject:
        while task["state"] not in ENDED:
            if node is None:
                task = (await self._tasks.ended(task["id"])).view()
            else:
                watch = WatchTask(task=task["id"], wait=WAIT, version=task["version"])
                task = await read_patiently(
                    partial(self._forwarder.ask, node, "task.read", watch, principal, lasts=WAIT)
                )
        return task

    async def _cancel(self, node: Node | None, task: str, principal: Principal) -> None:
        if node is None:
            await self._tasks.cancel(task)
        else:
            await self._forwarder.ask(node, "task.cancel", OfTask(task=task), principal)


def _told(refused: dict[tuple[str, str], str]) -> list[str]:
    return list(refused.values())
