"""Enforces ``vm edit --protect``."""

from __future__ import annotations

from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Vm


def check_unprotected(vm: Vm, action: str) -> None:
    """Raise VmConflictError if *vm* is protected; call at submission and when the task runs."""
    if vm.protect:
        raise VmConflictError(
            f"cannot {action}",
            why=f"{vm.name} is protected",
            remedy=f"remove the protection first: novacron vm edit {vm.name} --no-protect",
        )
