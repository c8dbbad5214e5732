"""Runs a cluster shutdown as a task, so that it outlasts a client that runs in one of the guests."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, TypeVar

import trio

from novacron.errors import NetworkError
from novacron.orchestration.frame.peer_calls import Empty, PeerCall, PeerMessage, ask_each
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.nodes.shutdown import calls
from novacron.orchestration.nodes.shutdown.local import LocalShutdown
from novacron.orchestration.nodes.shutdown.requests import ShutDownCluster
from novacron.orchestration.vms.host_shutdown import dependents
from novacron.pacing.timeouts import hang_timeout
from novacron.tasks.queue import Task, TaskContext, Tasks
from novacron.vm.errors import VmConflictError, VmUnavailableError

if TYPE_CHECKING:
    from novacron import responses

CALL_SECONDS: Final = 10.0
POLL_SECONDS: Final = 0.5
SILENCE_SECONDS: Final = 30.0
"""How long a node may stay silent while its guests shut down."""
STOP_SECONDS: Final = hang_timeout(60.0)
"""Above the longest stop of a node."""
WAYS_ON: Final = (
    "run `novacron cluster shutdown` again to continue, or add --cancel to start the VMs again"
)

Request = TypeVar("Request", bound=PeerMessage)
Response = TypeVar("Response", bound=PeerMessage)
Statuses = Mapping[Node, calls.NodeStatus]


class ShutdownCoordinator:
    def __init__(self, tasks: Tasks, context: NodeContext, local: LocalShutdown) -> None:
        self._tasks = tasks
        self._own = context.own
        self._peers = context.peers
        self._local = local
        tasks.register(calls.ShutdownTask, self._run_task)

    async def plan(self) -> responses.ShutdownPlan:
        """Return the order of the running guests and the nodes that would stop."""
        statuses, unreachable = await self._read(self._all_nodes())
        steps = shutdown_steps(statuses)
        vms: list[responses.PlannedGuestShutdown] = [
            {"name": vm.name, "node": node.name, "step": steps[vm.id], "autostart": vm.autostart}
            for node, status in statuses.items()
            for vm in status.vms
            if vm.running
        ]
        return {
            "vms": sorted(vms, key=lambda vm: (vm["step"], vm["name"])),
            "nodes": [node.name for node in self._all_nodes() if node in statuses],
            "unreachable": _listed(unreachable),
        }

    async def submit(self, request: ShutDownCluster, caller: str) -> Task:
        """Queue the shutdown. A refusal changes nothing."""
        await self._survey(skip_unreachable=request.skip_unreachable)
        return await self._tasks.enqueue(
            calls.ShutdownTask(**request.model_dump()), "", caller=caller
        )

    async def cancel(self) -> responses.CancelledShutdown:
        """End a shutdown on every node that responds, wherever its task runs."""
        statuses, _ = await self._read(self._all_nodes())
        # A task that has asked a node for more in the meantime releases it again as it ends.
        done, unreachable = await self._call_all(
            calls.CANCEL, self._local.cancel, self._all_nodes()
        )
        held = [node.name for node, status in statuses.items() if status.held and node in done]
        return {"nodes": sorted(held), "unreachable": _listed(unreachable)}

    def _all_nodes(self) -> list[Node]:
        """This node comes last, as it stops last."""
        return [*sorted(self._peers.all_nodes(), key=lambda node: node.name), self._own]

    async def _survey(
        self, *, skip_unreachable: bool, own_task: str = ""
    ) -> tuple[list[Node], dict[Node, str]]:
        """Return the nodes that take part, and those left out. Raises VmError if it cannot begin."""
        statuses, unreachable = await self._read(self._all_nodes())
        for node, status in statuses.items():
            if status.task not in ("", own_task):
                raise VmConflictError(
                    "the cluster is already shutting down",
                    why=f"task {status.task[:8]} is running on {node.name}",
                    remedy=f"novacron task watch {status.task[:8]}, or novacron cluster shutdown --cancel",
                )
        if unreachable and not skip_unreachable:
            raise VmUnavailableError(
                "cannot shut down every node",
                why=_joined(unreachable),
                remedy="start or upgrade these nodes, or leave them and their guests out with --skip-unreachable",
            )
        return [node for node in self._all_nodes() if node in statuses], unreachable

    async def _run_task(self, context: TaskContext, arguments: calls.ShutdownTask) -> None:
        nodes, skipped = await self._survey(
            skip_unreachable=arguments.skip_unreachable, own_task=context.task.id
        )
        others = [node for node in nodes if node != self._own]
        try:
            vms = await self._shut_down_guests(context, nodes, arguments)
        except BaseException:
            if context.cancelled:
                with trio.CancelScope(shield=True):
                    self._local.release()
                    await self._call_all(calls.CANCEL, self._local.cancel, others)
            raise
        failed = [f"{vm['name']}: {vm['why']}" for vm in vms if vm["result"] == "still_running"]
        result: responses.ShutdownResult = {
            "vms": vms,
            "nodes": [],
            "unreachable": _listed(skipped),
            "failed": failed,
        }
        if failed:
            await context.commit(result=result)
            return
        # Nothing here can start a node again, so a cancellation comes too late.
        with trio.CancelScope(shield=True):
            self._local.prepare_stop()
            try:
                context.progress("stopping the nodes")
                failures = await self._stop_nodes(others)
                result["nodes"] = [node.name for node in nodes if node not in failures]
                result["failed"] = [f"{node.name}: {why}" for node, why in failures.items()]
                await context.commit(result=result)
            finally:
                await self._local.stop_node(self._own.id, Empty())

    async def _shut_down_guests(
        self, context: TaskContext, nodes: Sequence[Node], arguments: calls.ShutdownTask
    ) -> list[responses.GuestShutdown]:
        """Shut down each guest once those that start after it are down; return the outcomes."""

        async def request(ids: Mapping[Node, Sequence[str]]) -> None:
            def request_for(node: Node) -> calls.GuestsRequest:
                return calls.GuestsRequest(
                    ids=tuple(ids[node]), timeout=arguments.timeout, force=arguments.force
                )

            _, failures = await self._call_each(
                calls.SHUT_DOWN_GUESTS, self._local.shut_down_guests, ids, request_for
            )
            if failures:
                raise _interrupted_error(_joined(failures))

        await request(dict.fromkeys(nodes, ()))
        asked: set[tuple[Node, str]] = set()
        while True:
            statuses = await self._read_held(nodes)
            first = dependents([vm for status in statuses.values() for vm in status.vms])
            running = [(node, vm) for node in nodes for vm in statuses[node].vms if vm.running]
            names = {vm.id: vm.name for _, vm in running}
            due: dict[Node, list[str]] = {}
            for node, vm in running:
                # A result from before this task does not count.
                is_answered = (node, vm.id) in asked and (vm.stopping or vm.result)
                if not is_answered and not first[vm.id] & names.keys():
                    due.setdefault(node, []).append(vm.id)
                    asked.add((node, vm.id))
            under_way = [
                vm.name for node, vm in running if vm.stopping or vm.id in due.get(node, ())
            ]
            if not under_way:
                return _outcomes(statuses, first, names)
            done = sum(bool(vm.result) for status in statuses.values() for vm in status.vms)
            text = f"shutting down {', '.join(sorted(under_way)[:5])}"
            context.progress(text, done, done + sum(not vm.result for _, vm in running), "VMs")
            await request(due)
            await trio.sleep(POLL_SECONDS)

    async def _read_held(self, nodes: Sequence[Node]) -> Statuses:
        """Return the status of all *nodes*. Raises VmError if one has left the shutdown."""
        give_up = trio.current_time() + SILENCE_SECONDS
        while True:
            statuses, failures = await self._read(nodes)
            if left := [node.name for node, status in statuses.items() if not status.held]:
                raise _interrupted_error(f"{', '.join(left)} restarted, or it was cancelled there")
            if not failures:
                return statuses
            if trio.current_time() >= give_up:
                raise _interrupted_error(_joined(failures))
            await trio.sleep(POLL_SECONDS)

    async def _stop_nodes(self, nodes: Sequence[Node]) -> dict[Node, str]:
        """Stop the other *nodes*; return why each one that has not left the cluster failed."""
        stopping, failures = await self._call_all(calls.STOP_NODE, self._local.stop_node, nodes)
        with trio.move_on_after(STOP_SECONDS):
            while any(node.id in self._peers.round_trips() for node in stopping):  # noqa: ASYNC110
                await trio.sleep(POLL_SECONDS)
        connected = self._peers.round_trips()
        why = f"it has not stopped within {STOP_SECONDS:g} s"
        return failures | {node: why for node in stopping if node.id in connected}

    async def _read(
        self, nodes: Iterable[Node]
    ) -> tuple[dict[Node, calls.NodeStatus], dict[Node, str]]:
        return await self._call_all(calls.READ, self._local.read, nodes)

    async def _call_all(
        self,
        call: PeerCall[Empty, Response],
        here: Callable[[str, Empty], Awaitable[Response]],
        nodes: Iterable[Node],
    ) -> tuple[dict[Node, Response], dict[Node, str]]:
        return await self._call_each(call, here, nodes, lambda node: Empty())

    async def _call_each(
        self,
        call: PeerCall[Request, Response],
        here: Callable[[str, Request], Awaitable[Response]],
        nodes: Iterable[Node],
        request_for: Callable[[Node], Request],
    ) -> tuple[dict[Node, Response], dict[Node, str]]:
        """Call *nodes* at once, this one through *here*; return the responses and the failures."""

        async def call_node(node: Node) -> Response:
            with trio.move_on_after(CALL_SECONDS):
                if node == self._own:
                    return await here(node.id, request_for(node))
                return await call.call(self._peers, node.id, request_for(node))
            raise NetworkError(f"no response within {CALL_SECONDS:g} s")

        responses, errors = await ask_each(nodes, call_node)
        return responses, {
            node: f"{exc.what}: {exc.why}" if exc.why else exc.what for node, exc in errors.items()
        }


def shutdown_steps(statuses: Statuses) -> dict[str, int]:
    """Number the running VMs from 1, each higher than all that must shut down before it."""
    vms = [vm for status in statuses.values() for vm in status.vms]
    first = dependents(vms)
    left = {vm.id for vm in vms if vm.running}
    steps: dict[str, int] = {}
    while left:
        due = {id for id in left if not first[id] & left}
        steps |= dict.fromkeys(due, max(steps.values(), default=0) + 1)
        left -= due
    return steps


def _outcomes(
    statuses: Statuses, first: Mapping[str, set[str]], running: Mapping[str, str]
) -> list[responses.GuestShutdown]:
    """Return how each guest has ended; *running* has the names of the others, by id."""
    outcomes: list[responses.GuestShutdown] = []
    for node, status in statuses.items():
        for vm in status.vms:
            result, why = vm.result, vm.why
            if vm.running and (
                needing := sorted(running[id] for id in first[vm.id] & running.keys())
            ):
                result, why = "still_running", f"it waits for {', '.join(needing)}"
            elif vm.running:
                result = "still_running"
            if result:
                outcomes.append({"name": vm.name, "node": node.name, "result": result, "why": why})
    return sorted(outcomes, key=lambda vm: (vm["name"], vm["node"]))


def _listed(failures: Mapping[Node, str]) -> list[responses.NodeLeftOut]:
    return [
        {"node": node.name, "why": failures[node]}
        for node in sorted(failures, key=lambda node: node.name)
    ]


def _joined(failures: Mapping[Node, str]) -> str:
    return "; ".join(f"{one['node']}: {one['why']}" for one in _listed(failures))


def _interrupted_error(why: str) -> VmUnavailableError:
    return VmUnavailableError("the cluster shutdown was interrupted", why=why, remedy=WAYS_ON)
