"""Clears the locks that restic processes leave in backup targets, and tells other nodes of its own."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from novacron.orchestration.backups.library import BackupLibrary
from novacron.orchestration.backups.process_copies import ClusterCopies
from novacron.orchestration.backups.records import TARGETS
from novacron.orchestration.backups.requests import UnlockBackupTarget
from novacron.orchestration.frame.controller import UNLIMITED, Controller
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage, ask_each
from novacron.orchestration.frame.peers import Peers
from novacron.orchestration.host.context import NodeContext
from novacron.pacing.retry import RetryPolicy
from novacron.tasks.queue import Task, TaskContext, Tasks
from novacron.tasks.record import TaskArguments
from novacron.tasks.traits import Resource, Traits
from novacron.vm.backups.locks import Holder, Lock, ResticNode, describe_holders, unlock_advice
from novacron.vm.backups.processes import Processes, State
from novacron.vm.errors import VmConflictError, VmError, VmNotFoundError

if TYPE_CHECKING:
    from novacron import responses

PEER_TIMEOUT_SECONDS: Final = 5.0
SWEEP_INTERVAL_SECONDS: Final = 60.0


class LockingProcess(PeerMessage):
    host: str
    pid: int
    renewed_at: float


class LockQuery(PeerMessage):
    locks: dict[str, LockingProcess]
    """By the lock's id."""


class LockStates(PeerMessage):
    states: dict[str, State]


LOCK_HOLDERS: Final = PeerCall("backup.lock_holders", LockQuery, LockStates)


class UnlockTask(TaskArguments):
    KIND = "backup.unlock"
    TRAITS = Traits(
        title="Unlocking backup target {}",
        report="plain",
        resource=Resource("backup_target", id_at="", makes=None),
        visible_to="project except default",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    request: UnlockBackupTarget


def restic_node(context: NodeContext, copies: ClusterCopies) -> ResticNode:
    processes = Processes(context.data.root / "vm" / "restic-processes")
    return ResticNode(context.own.name, processes, partial(_ask_nodes, context.peers), copies)


async def _ask_nodes(peers: Peers, locks: Sequence[Lock]) -> list[Holder]:
    query = LockQuery(locks={one.id: LockingProcess(**one._asdict()) for one in locks})
    # A node that is silent, or of an older release, proves nothing.
    responses, _ = await ask_each(
        peers.all_nodes(),
        lambda node: LOCK_HOLDERS.call(peers, node.id, query),
        limit_seconds=PEER_TIMEOUT_SECONDS,
    )
    return [
        Holder(lock, response.states.get(lock.id, "unknown"), node.name)
        for node, response in responses.items()
        for lock in locks
    ]


class TargetLocks:
    def __init__(
        self, library: BackupLibrary, copies: ClusterCopies, peers: Peers, tasks: Tasks
    ) -> None:
        self._library = library
        self._copies = copies
        self._node = library.restic_node
        self._tasks = tasks
        self.controller = Controller(
            "clear the locks of ended restic processes",
            self._sweep,
            keys=lambda: library.targets,
            watches=[library.cluster.watch(TARGETS)],
            resync=SWEEP_INTERVAL_SECONDS,
            after=library.cluster.wait_started,
            workers=UNLIMITED,
            retry=RetryPolicy(delay=10.0, max_delay=SWEEP_INTERVAL_SECONDS),
            expected=(VmError,),
        )
        LOCK_HOLDERS.serve(peers, self._send_states)
        tasks.register(UnlockTask, self._run_unlock)

    async def _send_states(self, node: str, query: LockQuery) -> LockStates:
        locks = [Lock(id, one.host, one.pid, one.renewed_at) for id, one in query.locks.items()]
        states = await self._node.own_states(locks)
        return LockStates(states=dict(zip(query.locks, states, strict=True)))

    async def _sweep(self, name: str) -> None:
        """Clear this node's dead locks, for which other clusters and older nodes cannot ask."""
        self._copies.drop_of_removed_nodes()
        ended, targets = await self._node.ended(), self._library.targets
        if name not in targets:
            return
        done = [record for record, process in ended.items() if process.target not in targets]
        records = [record for record, process in ended.items() if process.target == name]
        if records:
            locks = self._library.repository(targets[name]).locks
            holders = await locks.holders()
            await locks.remove(one for one in holders if one.state == "ended")
            # A lock that could not be read may be one of these.
            done += records if all(one.lock.renewed_at for one in holders) else ()
        for record in done:
            await self._node.discard(record)

    async def unlock(self, request: UnlockBackupTarget, caller: str) -> Task:
        target = await self._library.find_target(request.target)
        return await self._tasks.enqueue(UnlockTask(request=request), target.name, caller=caller)

    async def _run_unlock(self, task: TaskContext, arguments: UnlockTask) -> None:
        target, host = (
            await self._library.find_target(arguments.request.target),
            arguments.request.host,
        )
        task.progress(f"reading the locks of {target.name}")
        locks = self._library.repository(target, task).locks
        holders = await locks.holders()
        named = [one for one in holders if host and one.lock.host.lower() == host.lower()]
        what = f"cannot remove the locks of {host} from backup target {target.name}"
        if host and holders and not named:
            raise VmNotFoundError(
                what,
                why=f"it is locked only by {describe_holders(holders)}",
                remedy=f"see `novacron backup target unlock {target.name}`",
                missing="lock",
            )
        if named and all(one.state == "running" for one in named):
            raise VmConflictError(
                what,
                why=f"{describe_holders(named)} is still running",
                remedy="wait for its task, or cancel it; `novacron task list` shows it",
            )
        removed = [
            one
            for one in holders
            if one.state == "ended" or (one in named and one.state != "running")
        ]
        await locks.remove(removed)
        kept = [one for one in holders if one not in removed]
        view = partial(_lock_view, target.name)
        result: responses.UnlockResult = {
            "removed": [*map(view, removed)],
            "kept": [*map(view, kept)],
        }
        await task.commit(result=result)


def _lock_view(target: str, holder: Holder) -> responses.BackupLock:
    return {
        "id": holder.lock.id,
        "host": holder.lock.host,
        "pid": holder.lock.pid,
        "renewed_at": holder.lock.renewed_at,
        "exclusive": holder.lock.exclusive,
        "node": holder.node or None,
        "state": holder.state,
        "holder": str(holder),
        "remedy": unlock_advice(target, [holder]),
    }
