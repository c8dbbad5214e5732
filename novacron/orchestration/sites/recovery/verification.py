"""Reads the whole round of a VM that has come, whose disks were not copied and so not verified."""

from __future__ import annotations

import logging

from novacron.observe import Counter
from novacron.orchestration.sites.copies.holder import Holder
from novacron.orchestration.sites.copies.records import Copy
from novacron.tasks.queue import TaskContext, Tasks
from novacron.tasks.record import TaskArguments
from novacron.tasks.traits import Traits
from novacron.vm.devices.registry import writable_disks
from novacron.vm.site_copies.copy import CopyDamagedError
from novacron.vm.spec import Vm

log = logging.getLogger("novacron.sites")

DAMAGED = Counter(
    "novacron_site_damaged_arrivals_total",
    "VMs that were promoted or switched to this node from a copy that then failed its verification.",
)


class VerifyRound(TaskArguments):
    KIND = "site.verify"
    TRAITS = Traits(
        title="Verifying a copy of {}",
        report="plain",
        resource=None,
        visible_to="project except default",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    key: str
    round: str


class Verifier:
    def __init__(self, tasks: Tasks, holder: Holder) -> None:
        self._tasks, self._holder = tasks, holder
        # It can take hours, and must not keep the VMs from starting.
        tasks.register(VerifyRound, self._run)

    async def begin(self, copy: Copy, round: str, vm: Vm) -> None:
        if any(disk.pool == copy.pool for disk in writable_disks(vm)):
            await self._tasks.enqueue(VerifyRound(key=copy.key, round=round), vm.name, resumes=True)

    async def _run(self, task: TaskContext, arguments: VerifyRound) -> None:
        name, copy = task.task.subject, await self._holder.read(arguments.key)
        task.progress("verifying the copy")
        try:
            await self._holder.stored(copy).verify(arguments.round)
        except CopyDamagedError as exc:
            error = CopyDamagedError(
                f"{name} was made from a damaged copy",
                why=f"{exc.what}: {exc.why}",
                remedy="check the guest's data and the pool's disk; restore a backup, or delete "
                "the VM and promote another round with --at",
            )
            log.error("VM has a damaged disk: %s", error, extra={"vm": name})
            DAMAGED.inc()
            raise error from exc
        await task.commit()
