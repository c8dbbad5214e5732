"""Grants claims on a VM's disks, by the table in ``claim_rules``.

No claim has a record of its own: it is a task's hold, a temporary snapshot or a replica's round. So
none outlives its use after a crash. The task queue makes one task wait for another.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterator
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.host.claim_rules import (
    BACKUP_KIND,
    BRIEF_TASKS,
    Use,
    Verdict,
    reader_of,
    snapshots_met,
    use_of_task,
    verdict,
)
from novacron.orchestration.host.hooks import Hooks, ReplicationRounds
from novacron.orchestration.host.inventory import Inventory
from novacron.tasks.queue import Task, TaskContext, Tasks
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Vm

TASK_WAIT_SECONDS: Final = 20.0
"""How long a request waits for the brief tasks of a round or a backup."""
REPLICA_WAIT_SECONDS: Final = 600.0
"""How long a replica's round gets to finish. Each time that is not enough, it gets twice as long."""
CANCEL_SECONDS: Final = 5.0


class DiskClaims:
    """A use calls :meth:`check` and :meth:`wait_turn`, as its dry run does, and :meth:`displace`."""

    def __init__(self, inventory: Inventory, tasks: Tasks, hooks: Hooks) -> None:
        self._inventory = inventory
        self._tasks = tasks
        self._hooks = hooks
        self._replica_waits: dict[str, float] = {}
        self._revocable: dict[str, tuple[trio.CancelScope, trio.Event]] = {}

    def check(self, use: Use, vm: Vm, what: str) -> None:
        """Raise VmConflictError, with *what* as its summary, if a reader of *vm* refuses *use*."""
        for reader in map(reader_of, snapshots_met(use, vm, Verdict.REFUSED)):
            raise VmConflictError(
                what,
                why=f"{vm.name} is being {'backed up' if reader is Use.BACKUP else 'exported'}",
                remedy=f"wait for the {reader.value}, or cancel it: novacron task list",
            )

    def must_wait(self, use: Use, vm: Vm) -> bool:
        """Return whether a task or a snapshot's reader keeps background work from beginning."""
        if (kind := self._tasks.busy(vm.id)) and verdict(use, use_of_task(kind)) is Verdict.WAITS:
            return True
        return bool(snapshots_met(use, vm, Verdict.WAITS))

    async def wait_turn(self, use: Use, id: str) -> None:
        """Wait for a while for what nobody has asked for: a replica's round, or else brief tasks."""
        if verdict(use, Use.REPLICA) is Verdict.WAITS:
            await self._wait_for_replica(id)
            return
        awaited = {holder for holder in BRIEF_TASKS if verdict(use, holder) is Verdict.WAITS}
        with trio.move_on_after(TASK_WAIT_SECONDS):
            while (active := self._tasks.active(id)) and all(
                use_of_task(task.kind) in awaited for task in active
            ):
                await self._tasks.wait_ended(active[0].id)

    async def grant(self, task: Task, id: str) -> None:
        """Give the disks to a *task* whose turn in the queue has come."""
        if replication := self._displaced_replication(use_of_task(task.kind)):
            await replication.pause_for_task(id)

    async def displace(self, use: Use, id: str, holder: TaskContext | None = None) -> None:
        """Cancel the tasks that *use* displaces.

        With the task that holds the VM, also delete the snapshots of the readers that it displaces.
        """
        if verdict(use, Use.BACKUP) is Verdict.DISPLACES:
            await self._cancel_backups(id)
        for task in reversed(self._tasks.active(id)):
            if verdict(use, use_of_task(task.kind)) is Verdict.DISPLACES:
                with contextlib.suppress(NovaCronError), trio.move_on_after(CANCEL_SECONDS):
                    await self._tasks.cancel(task.id)
        if holder is not None:
            for name in snapshots_met(use, self._inventory.find_vm(id), Verdict.DISPLACES):
                await (await self._hooks.remove_snapshot.use())(holder, id, name)

    @contextlib.asynccontextmanager
    async def seized(self, use: Use, id: str) -> AsyncIterator[None]:
        """Take the disks for a *use* that has no task. A displaced replica waits for the block."""
        await self.displace(use, id)
        replication = self._displaced_replication(use)
        async with replication.interrupted(id) if replication else contextlib.nullcontext():
            yield

    @contextlib.contextmanager
    def revocable(self, snapshot: str) -> Iterator[trio.CancelScope]:
        """Enclose the reading of a *snapshot* by a reader that has no task to cancel."""
        scope, ended = self._revocable[snapshot] = trio.CancelScope(), trio.Event()
        try:
            with scope:
                yield scope
        finally:
            del self._revocable[snapshot]
            ended.set()

    async def revoke(self, snapshot: str) -> None:
        """Cancel the :meth:`revocable` reader of a *snapshot*, and wait until it has let go."""
        if snapshot in self._revocable:
            scope, ended = self._revocable[snapshot]
            scope.cancel()
            await ended.wait()

    def _displaced_replication(self, use: Use) -> ReplicationRounds | None:
        return (
            self._hooks.replication.loaded
            if verdict(use, Use.REPLICA) is Verdict.DISPLACES
            else None
        )

    async def _wait_for_replica(self, id: str) -> None:
        if (replication := self._hooks.replication.loaded) is None:
            return
        seconds = self._replica_waits.get(id, REPLICA_WAIT_SECONDS)
        with trio.move_on_after(seconds):
            await replication.wait_round(id)
            self._replica_waits.pop(id, None)
            return
        self._replica_waits[id] = 2 * seconds

    async def _cancel_backups(self, id: str) -> None:
        """Cancel a VM's backups, and wait until their snapshots are deleted."""
        for task in reversed(self._tasks.unfinished()):
            if task.kind == BACKUP_KIND and task.arguments["vm"] == id:
                with contextlib.suppress(VmConflictError):
                    await self._tasks.cancel(task.id)
        for task in self._tasks.active(id):
            if use_of_task(task.kind) is Use.BACKUP_TASK:
                await self._tasks.wait_ended(task.id)
