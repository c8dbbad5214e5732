"""What may happen to a VM while a live restore or an import is still copying its disks."""

from __future__ import annotations

from typing import Final

from novacron.tasks.record import Task
from novacron.vm.spec import Vm
from novacron.vm.storage.backup_chains import check_restored

HARMLESS_TASKS: Final = frozenset(
    {
        *("vm.start", "vm.stop", "vm.restart", "vm.delete", "vm.recover", "vm.forget"),
        "vm.adopt",
        *("vm.nic.add", "vm.nic.remove", "vm.cdrom.change", "vm.disk.add", "vm.disk.limit"),
        *("vm.merge", "vm.clean_up", "backup.restore", "backup.plug", "backup.detach"),
        *("backup.release", "source.take", "vm.grow"),
    }
)
"""These need no whole disk. A kind of task that is not listed, such as a new one, is refused."""
_PURPOSES: Final = {
    "backup.prepare": "back up {}",
    "site.prepare": "copy {} to another site",
    "vm.export.prepare": "export {}",
}
"""What the operator has asked for, by the kind of task that is only a step of it."""


def check_task(task: Task, vm: Vm) -> None:
    """Raise VmConflictError if *task*, which holds *vm*, must wait for the end of its copy."""
    if task.kind not in HARMLESS_TASKS:
        purpose = _PURPOSES.get(task.kind, f"run {task.kind} on {{}}")
        check_restored(vm, f"cannot {purpose.format(vm.name)}")
