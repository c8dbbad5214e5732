"""The steps of a test, switch or promotion: a task for one VM, on the node that has it or its copy.

A step can pause, so that its parent decides for all VMs at once. It ends when the parent is gone.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, ClassVar, Final, TypeVar

import trio
from pydantic import Field

from novacron.errors import NovaCronError
from novacron.files.stored import Stored
from novacron.orchestration.frame.peer_calls import Empty, PeerCall, PeerMessage, Request, Response
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.nodes.remote_tasks import Patience, follow_task
from novacron.orchestration.sites.recovery.requests import TrySiteCopies
from novacron.record import Record
from novacron.tasks.queue import TaskContext, Tasks
from novacron.tasks.record import ENDED, Task, TaskArguments, UndoStep, check_done
from novacron.tasks.requesters import Requester, acting_for
from novacron.tasks.traits import Traits
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmNotFoundError, VmUnresponsiveError

POLL_SECONDS: Final = 2.0
CALL_SECONDS: Final = 15.0
SILENCE_SECONDS: Final = 60.0
"""How long a node may not answer, as while it restarts, before it counts as gone."""


class Parent(Stored):
    node: str
    task: str


class Step(TaskArguments):
    ENDS_WITH_PARENT: ClassVar[bool] = True
    BORROWS_MACS: ClassVar[bool] = False
    """Whether its VM has the MACs of another, which a promotion would find taken."""
    vm: VmId
    name: str
    parent: Parent


class TrialTask(TaskArguments):
    KIND = "site.test"
    TRAITS = Traits(
        title="Testing {}",
        report="site test",
        resource=None,
        visible_to="project except default",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    request: TrySiteCopies


class EndSteps(UndoStep):
    KIND = "end_site_steps"
    task: str
    nodes: tuple[str, ...]


class Begin(PeerMessage):
    kind: str
    arguments: dict[str, Any]
    caller: str
    requester: Requester | None = None


class OfTask(PeerMessage):
    task: str


class StepState(PeerMessage):
    task: dict[str, Any] = Field(default_factory=dict)
    """Empty if the node does not know it."""
    report: dict[str, Any] | None = None
    """Set while it is paused."""

    def is_at_rest(self) -> bool:
        """Return whether the step has paused, ended or been lost."""
        return self.report is not None or not self.task or self.task["state"] in ENDED


BEGIN: Final = PeerCall("site.step.begin", Begin, OfTask)
WATCH: Final = PeerCall("site.step.watch", OfTask, StepState)
RELEASE: Final = PeerCall("site.step.release", OfTask, Empty)
END: Final = PeerCall("site.step.end", OfTask, Empty)
"""Cancels the steps of a parent."""
CANCEL_TEST: Final = PeerCall("site.step.cancel_test", OfTask, Empty)

AnyStep = TypeVar("AnyStep", bound=Step)
Item = TypeVar("Item")


class Running(Record):
    node: Node
    task: str


class NodeSteps:
    def __init__(self, tasks: Tasks, context: NodeContext) -> None:
        self._tasks = tasks
        self._own = context.own
        self._peers = context.peers
        self._kinds: dict[str, type[Step]] = {}
        self._paused: dict[str, tuple[dict[str, Any], trio.Event]] = {}
        BEGIN.serve(context.peers, self._begin)
        WATCH.serve(context.peers, self._watch)
        RELEASE.serve(context.peers, self._release)
        END.serve(context.peers, self._end)
        CANCEL_TEST.serve(context.peers, self._cancel_test)
        tasks.register_undo(EndSteps, self._end_steps)

    def register(
        self, kind: type[AnyStep], handler: Callable[[TaskContext, AnyStep], Awaitable[None]]
    ) -> None:
        self._kinds[kind.KIND] = kind
        self._tasks.register(kind, handler)

    def parent(self, task: TaskContext) -> Parent:
        return Parent(node=self._own.id, task=task.task.id)

    async def will_use(self, task: TaskContext, nodes: Iterable[Node]) -> None:
        """Have the steps on *nodes* cancelled if *task* fails, is cancelled or is interrupted."""
        ids = tuple(sorted({node.id for node in nodes}))
        await task.record_undo(EndSteps(task=task.task.id, nodes=ids))

    async def call(
        self,
        node: str,
        call: PeerCall[Request, Response],
        local: Callable[[str, Request], Awaitable[Response]],
        request: Request,
        timeout_seconds: float = CALL_SECONDS,
    ) -> Response:
        """Call another node, or *local* if *node* is this one."""
        if node == self._own.id:
            return await local(node, request)
        return await call.call(self._peers, node, request, timeout_seconds=timeout_seconds)

    async def begin(self, task: TaskContext, node: Node, step: Step) -> Running:
        arguments = step.model_dump(mode="json")
        request = Begin(
            kind=step.KIND,
            arguments=arguments,
            caller=task.task.caller,
            requester=task.task.requester,
        )
        return Running(node, (await self.call(node.id, BEGIN, self._begin, request)).task)

    async def run(self, task: TaskContext, node: Node, step: Step) -> dict[str, Any]:
        return await self.wait(await self.begin(task, node, step))

    async def wait(self, running: Running) -> dict[str, Any]:
        """Return the report with which a step pauses, or its result. Raises its error."""
        state = await follow_task(
            lambda _: self.call(running.node.id, WATCH, self._watch, OfTask(task=running.task)),
            StepState.is_at_rest,
            Patience(SILENCE_SECONDS, POLL_SECONDS),
            lost=lambda exc: VmUnresponsiveError(
                f"lost track of task {running.task[:8]} on {running.node.name}",
                why=exc.why or exc.what,
                remedy="see `novacron task list` on that node",
            ),
        )
        if state.report is not None:
            return state.report
        if not state.task:
            raise VmNotFoundError(
                f"{running.node.name} has lost task {running.task[:8]}", missing="task"
            )
        check_done(task := Task.model_validate(state.task))
        return task.result

    async def finish(self, running: Running) -> dict[str, Any]:
        """Release a paused step, and return its result."""
        await self.call(running.node.id, RELEASE, self._release, OfTask(task=running.task))
        return await self.wait(running)

    async def pause(self, task: TaskContext, step: Step, report: dict[str, Any]) -> None:
        """Wait until the parent releases the step, or is gone."""
        released = trio.Event()
        self._paused[task.task.id] = report, released
        task.progress("waiting for the other VMs")
        seen_at = trio.current_time()
        try:
            while not released.is_set() and trio.current_time() < seen_at + SILENCE_SECONDS:
                with trio.move_on_after(POLL_SECONDS):
                    await released.wait()
                    return
                if (is_active := await self.is_active(step.parent)) is False:
                    return
                seen_at = trio.current_time() if is_active else seen_at
        finally:
            self._paused.pop(task.task.id, None)

    async def is_active(self, parent: Parent) -> bool | None:
        """Return whether a task has yet to end; None if its node does not answer."""
        if parent.node == self._own.id:
            return any(task.id == parent.task for task in self._active())
        try:
            state = await self.call(parent.node, WATCH, self._watch, OfTask(task=parent.task))
        except NovaCronError:
            return None
        return bool(state.task) and state.task["state"] not in ENDED

    def _active(self) -> list[Task]:
        return [task for task in self._tasks.unfinished() if task.state not in ENDED]

    def active(self, kind: type[AnyStep]) -> list[AnyStep]:
        """Return this node's steps of a *kind* that have yet to end."""
        return [
            kind.model_validate(one.arguments) for one in self._active() if one.kind == kind.KIND
        ]

    async def end(self, node: str, task: str) -> None:
        """Cancel the steps of *task* on *node*. One that is not reached ends them by itself."""
        with contextlib.suppress(NovaCronError):
            await self.call(node, END, self._end, OfTask(task=task), SILENCE_SECONDS)

    async def _end_steps(self, undo: EndSteps) -> None:
        await for_each(undo.nodes, lambda node: self.end(node, undo.task))

    async def _begin(self, node: str, request: Begin) -> OfTask:
        if request.kind not in self._kinds:
            raise VmNotFoundError(
                f"this release has no step {request.kind}", remedy="upgrade it", missing="route"
            )
        step = self._kinds[request.kind].model_validate(request.arguments)
        await self._wait_for_rollbacks(step.vm)
        for other in self._tasks.active(step.vm):
            if other.kind == step.KIND and other.arguments["parent"]["task"] == step.parent.task:
                await self._cancel(other.id)  # of the parent's interrupted attempt
        # Two parents that each wait for a VM of the other would never end.
        for other in (one for one in self._tasks.active(step.vm) if one.kind == step.KIND):
            raise VmConflictError(
                f"{step.name} is busy with task {other.id[:8]}",
                remedy="wait for it, or cancel it: novacron task list",
            )
        holds = [step.vm] if step.TRAITS.holds else []
        with acting_for(request.caller, request.requester):
            task = await self._tasks.enqueue(step, step.name, caller=request.caller, holds=holds)
        return OfTask(task=task.id)

    async def _wait_for_rollbacks(self, vm: VmId) -> None:
        """Wait for the interrupted tasks of *vm*. Those of other VMs may hang in their pool."""
        await self._tasks.wait_started()
        for task in self._tasks.unfinished():
            kind = self._kinds.get(task.kind)
            if vm in task.holds or (kind and (kind.BORROWS_MACS or task.arguments["vm"] == vm)):
                await self._tasks.wait_recovered(task.id)

    async def _watch(self, node: str, request: OfTask) -> StepState:
        if not self._tasks.has(request.task):
            return StepState()
        view = self._tasks.view(request.task)
        if request.task not in self._paused:
            view = await self._tasks.watch(request.task, view["version"], POLL_SECONDS)
        paused = self._paused.get(request.task)
        return StepState(task=dict(view), report=paused[0] if paused else None)

    async def _release(self, node: str, request: OfTask) -> Empty:
        if paused := self._paused.pop(request.task, None):
            paused[1].set()
        return Empty()

    async def _end(self, node: str, request: OfTask) -> Empty:
        def is_meant(task: Task) -> bool:
            if self._tasks.awaits_recovery(task.id):
                return False  # It was interrupted too, and a cancellation would wait for this.
            if (kind := self._kinds.get(task.kind)) is None:
                return False
            step = kind.model_validate(task.arguments)
            return kind.ENDS_WITH_PARENT and step.parent.task == request.task

        await for_each([*filter(is_meant, self._active())], lambda task: self._cancel(task.id))
        return Empty()

    async def cancel_test(self, parent: Parent) -> None:
        """Cancel a test, and wait until it has cleaned up."""
        with contextlib.suppress(NovaCronError):
            request = OfTask(task=parent.task)
            await self.call(parent.node, CANCEL_TEST, self._cancel_test, request, SILENCE_SECONDS)
        await self.end(self._own.id, parent.task)

    async def _cancel_test(self, node: str, request: OfTask) -> Empty:
        if any((task.id, task.kind) == (request.task, TrialTask.KIND) for task in self._active()):
            await self._cancel(request.task)
        return Empty()

    async def _cancel(self, id: str) -> None:
        with contextlib.suppress(VmConflictError, VmNotFoundError):  # It has ended.
            await self._tasks.cancel(id)


async def for_each(items: Iterable[Item], work: Callable[[Item], Awaitable[None]]) -> None:
    """Work on all *items* at once. The first NovaCronError ends the rest, and is raised."""
    errors: list[NovaCronError] = []

    async def work_on(item: Item) -> None:
        try:
            await work(item)
        except NovaCronError as exc:
            errors.append(exc)
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for item in items:
            nursery.start_soon(work_on, item)
    if errors:
        raise errors[0]
