"""What ``vm edit --protect`` forbids."""

from __future__ import annotations

from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Vm


def check_unprotected(vm: Vm, action: str) -> None:
    """Call it when the task is submitted and when it runs. *action*: as in "delete web".

    Raises VmConflictError: the VM is protected.
    """
    if vm.protect:
        raise VmConflictError(
            f"cannot {action}",
            why=f"{vm.name} is protected",
            remedy=f"lift the protection first: novacron vm edit {vm.name} --no-protect",
        )
