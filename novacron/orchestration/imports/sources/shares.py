"""The share of a wave that another node imports: one VM, in a task of its own there."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final, cast

import trio

from novacron.errors import NetworkError, NovaCronError
from novacron.orchestration.frame.peer_calls import Empty, PeerCall, PeerMessage
from novacron.orchestration.frame.peers import Peers, PeerStartingError
from novacron.orchestration.host import Host
from novacron.orchestration.imports.sources.pool_moves import PoolMoves, copy_step
from novacron.orchestration.imports.sources.requests import ImportFromSource
from novacron.orchestration.imports.sources.wave_records import WaveTask, WaveVm
from novacron.orchestration.nodes.remote_tasks import Patience, follow_task
from novacron.orchestration.vms.live_copies.imports import ImportCopies
from novacron.tasks.queue import TaskContext
from novacron.tasks.record import ENDED, Task, check_done
from novacron.tasks.requesters import Requester, acting_for
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmUnresponsiveError

if TYPE_CHECKING:
    from novacron import responses

POLL_SECONDS: Final = 2.0
COPY_POLL_SECONDS: Final = 0.5
CANCEL_SECONDS: Final = 30.0
PATIENCE: Final = Patience(120.0, POLL_SECONDS, (NetworkError, PeerStartingError))
"""A node that restarts resumes its share."""


class Share(PeerMessage):
    request: ImportFromSource
    vm: WaveVm
    caller: str
    requester: Requester | None = None
    version: int | None = None
    """That of the task as last seen, to wait for a change; None to begin it if there is none."""


class ShareView(PeerMessage):
    task: dict[str, Any]


class OfShare(PeerMessage):
    vm_id: VmId


class CopyStep(PeerMessage):
    text: str = ""
    """Empty if nothing is left to copy or to move, or if that cannot go on."""


RUN: Final = PeerCall("source.share", Share, ShareView)
CANCEL: Final = PeerCall("source.share_cancel", OfShare, Empty)
STEP: Final = PeerCall("source.share_step", OfShare, CopyStep)


class Shares:
    def __init__(self, host: Host, peers: Peers, copies: ImportCopies, moves: PoolMoves) -> None:
        self._inventory = host.inventory
        self._tasks = host.tasks
        self._peers = peers
        self._copies = copies
        self._moves = moves
        self._beginning = trio.Lock()
        RUN.serve(peers, self._run_here)
        CANCEL.serve(peers, self._cancel_here)
        STEP.serve(peers, self._step_here)

    async def run(
        self,
        wave: TaskContext,
        request: ImportFromSource,
        vm: WaveVm,
        report: Callable[..., None],
        uncancelled: dict[str, str],
    ) -> responses.SourceVmOutcome:
        """Have its node import *vm*, or follow the task that does. Raises that task's error.

        *uncancelled* collects the shares that the cancellation of *wave* has not reached, with why.
        """

        async def read(seen: responses.Task | None) -> responses.Task:
            version = seen["version"] if seen else None
            share = Share(
                request=request,
                vm=vm,
                caller=wave.task.caller,
                requester=wave.task.requester,
                version=version,
            )
            view = cast("responses.Task", (await RUN.call(self._peers, vm.node, share)).task)
            if (step := view["progress"])["text"]:
                report(step["text"], step["done"], step["total"], step["unit"])
            return view

        def lost(exc: NovaCronError) -> NovaCronError:
            return VmUnresponsiveError(
                f"lost track of the import of {vm.source_name} on {vm.node_name}",
                why=exc.why or exc.what,
                remedy=f"it may still be running there; `novacron source show {request.source}` tells",
            )

        try:
            view = await follow_task(read, lambda view: view["state"] in ENDED, PATIENCE, lost=lost)
        except trio.Cancelled:
            if wave.cancelled and (problem := await self._cancel(vm)):
                uncancelled[f"{vm.source_name} on {vm.node_name}"] = problem
                wave.fail_cancellation(_uncancelled_error(request.source, uncancelled))
            raise
        check_done(Task.model_validate(view))
        return cast("responses.SourceImportResult", view["result"])["vms"][0]

    async def _cancel(self, vm: WaveVm) -> str:
        """Cancel the share, and return why that is not confirmed, if it is not."""
        with trio.move_on_after(CANCEL_SECONDS, shield=True):
            try:
                await CANCEL.call(self._peers, vm.node, OfShare(vm_id=vm.id))
            except NovaCronError as exc:
                return ": ".join(filter(None, (exc.what, exc.why)))
            return ""
        return f"{vm.node_name} has not confirmed the cancellation in {CANCEL_SECONDS:g} s"

    async def wait_until_copied(self, vm: WaveVm, report: Callable[[str], None]) -> None:
        """Wait while the disks of *vm* are copied or moved, on whichever node. Raises NovaCronError."""

        async def read(seen: str | None) -> str:
            if seen:
                report(seen)
                await trio.sleep(COPY_POLL_SECONDS)
            if not vm.node:
                return self._step(vm.id)
            return (await STEP.call(self._peers, vm.node, OfShare(vm_id=vm.id))).text

        await follow_task(read, lambda text: not text, PATIENCE)

    def _step(self, vm_id: VmId) -> str:
        if (vm := self._inventory.vms.get(vm_id)) is None:
            return ""
        if (view := self._copies.view(vm)) is not None:
            return "" if view["halted"] else copy_step(view)
        move = self._moves.task_of(vm_id)
        is_moving = move is not None and move.state not in ENDED
        return f"moving to pool {move.arguments['pool']}" if move and is_moving else ""

    def _task_of(self, vm_id: VmId) -> Task | None:
        views = (view for view in self._tasks.list() if view["kind"] == WaveTask.KIND)
        tasks = (self._tasks.matching(view["id"])[0] for view in views)
        return next((task for task in tasks if task.arguments["vms"][0]["id"] == vm_id), None)

    async def _run_here(self, node: str, share: Share) -> ShareView:
        # The wave repeats a request whose response was lost, and all of them after its restart.
        async with self._beginning:
            if (task := self._task_of(share.vm.id)) is None:
                vm = share.vm.model_copy(update={"node": ""})
                arguments = WaveTask(request=share.request, vms=(vm,))
                with acting_for(share.caller, share.requester):
                    task = await self._tasks.enqueue(
                        arguments, share.request.source, caller=share.caller, resumes=True
                    )
        if share.version is None:
            return ShareView(task={**self._tasks.view(task.id)})
        return ShareView(task={**await self._tasks.watch(task.id, share.version, POLL_SECONDS)})

    async def _cancel_here(self, node: str, share: OfShare) -> Empty:
        async with self._beginning:
            task = self._task_of(share.vm_id)
        if task is not None and task.state not in ENDED:
            await self._tasks.cancel(task.id)
        return Empty()

    async def _step_here(self, node: str, share: OfShare) -> CopyStep:
        return CopyStep(text=self._step(share.vm_id))


def _uncancelled_error(source: str, uncancelled: Mapping[str, str]) -> VmConflictError:
    return VmConflictError(
        f"the import is cancelled, but that of {', '.join(sorted(uncancelled))} may still be running",
        why="; ".join(dict.fromkeys(uncancelled.values())),
        remedy=f"find its task with `novacron task list` once that node responds, and cancel it; `novacron source show {source}` tells what became of the original",
    )
