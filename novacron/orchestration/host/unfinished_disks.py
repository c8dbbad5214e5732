"""What may happen to a VM while a live restore or an import is still copying its disks."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.tasks.record import Task, TaskArguments
from novacron.tasks.traits import Holding
from novacron.vm.spec import Vm
from novacron.vm.storage.backup_chains import check_restored

if TYPE_CHECKING:
    from novacron.orchestration.host.promises import Change


def check_task(task: Task, vm: Vm) -> None:
    """Raise VmConflictError if *task*, which holds *vm*, must wait for the end of its copy."""
    _check(task.kind, task.holding, vm)


def with_task_check(change: Change, kind: type[TaskArguments], vm: Vm) -> Change:
    """Return *change*, whose check ends with :func:`check_may_run`."""

    async def check() -> None:
        if change.check is not None:
            await change.check()
        check_may_run(kind, vm)

    return change._replace(check=check)


def check_may_run(kind: type[TaskArguments], vm: Vm) -> None:
    """Like :func:`check_task`, for a dry run, which has no task."""
    assert kind.TRAITS.holds is not None
    _check(kind.KIND, kind.TRAITS.holds, vm)


def _check(kind: str, holding: Holding, vm: Vm) -> None:
    if needs := holding.needs_whole_disks:
        purpose = needs if isinstance(needs, str) else f"run {kind} on {{}}"
        check_restored(vm, f"cannot {purpose.format(vm.name)}")
