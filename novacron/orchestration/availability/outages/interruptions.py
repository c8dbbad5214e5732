"""Cancels the tasks that keep a VM on a host which is cut off.

No task is overridden: the VM leaves once its tasks have ended, so that this node changes none of
its volumes afterwards.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Collection, Sequence
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.host import Host
from novacron.tasks.queue import Task
from novacron.tasks.record import ENDED
from novacron.units import VmId
from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Vm
from novacron.vm.storage.drivers import driver_for

CANCEL_SECONDS: Final = 1.0
HURRY_SECONDS: Final = 15.0
"""It outlasts the next pass, which renews it."""


class Interruptions:
    def __init__(self, host: Host, has_yet_to_release: Callable[[Vm], bool]) -> None:
        self._has_yet_to_release = has_yet_to_release
        self._tasks = host.tasks
        self._pools = host.pools
        self._power = host.power

    def _tasks_of(self, id: str) -> list[Task]:
        """Include the backups and exports, which read a snapshot without holding the VM."""
        return [
            task
            for task in self._tasks.unfinished()
            if task.state not in ENDED and (id in task.holds or task.reads(id))
        ]

    def cancellable(self, vm: Vm, lost_pools: Collection[str]) -> list[Task]:
        """Return the tasks that may be cancelled, so that *vm* can leave."""
        # QEMU's last flush comes before the release, and waits for as long as its pool hangs.
        if vm.is_migrating and not self._has_yet_to_release(vm):
            return []  # The other node may be running it.
        loss = "pool" if lost_pools else "link"
        tasks, holder = self._tasks_of(vm.id), self._tasks.holder(vm.id)
        if lost_pools and holder is not None and holder.state in ENDED:
            tasks.append(holder)  # It repeats its rollback, which must not wait for QEMU either.
        return [task for task in tasks if loss in task.traits.cancelled_without]

    async def cancel(
        self, id: VmId, tasks: Sequence[Task], why: str, lost_pools: Collection[str]
    ) -> None:
        """Make the *tasks* of the VM *id* fail, without waiting for their rollback."""
        if lost_pools and (guest := self._power.state(id).guest) is not None:
            # It hangs with its pool and is about to be killed, so a timeout would only delay that.
            guest.hurried_until = trio.current_time() + HURRY_SECONDS
        for task in reversed(tasks):
            self._tasks.fail(task.id, _interrupted_error(task, why))
            if task.state == "waiting":
                with contextlib.suppress(NovaCronError), trio.move_on_after(CANCEL_SECONDS):
                    await self._tasks.cancel(task.id)
        for pool in lost_pools:
            await driver_for(self._pools, pool).drop_queued_requests()

    def end_hurry(self, id: VmId) -> None:
        """Give a QEMU whose pool has returned its time again, as for its last flush."""
        if (guest := self._power.state(id).guest) is not None:
            guest.hurried_until = -math.inf

    def end_readers(self, id: str, why: str) -> None:
        """End the backups and exports of a VM that has left: its next node merges what they read."""
        for task in self._tasks_of(id):
            self._tasks.fail(task.id, _interrupted_error(task, why))


def _interrupted_error(task: Task, why: str) -> VmUnavailableError:
    return VmUnavailableError(
        f"{task.title} was cancelled, because the VM has to leave its host",
        why=why,
        remedy="run the operation again once the VM runs on another node",
    )
