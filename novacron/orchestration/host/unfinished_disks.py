"""What may happen to a VM while a live restore or an import is still copying its disks."""

from __future__ import annotations

from novacron.tasks.record import Task
from novacron.vm.spec import Vm
from novacron.vm.storage.backup_chains import check_restored


def check_task(task: Task, vm: Vm) -> None:
    """Raise VmConflictError if *task*, which holds *vm*, must wait for the end of its copy."""
    if needs := task.holding.needs_whole_disks:
        purpose = needs if isinstance(needs, str) else f"run {task.kind} on {{}}"
        check_restored(vm, f"cannot {purpose.format(vm.name)}")
