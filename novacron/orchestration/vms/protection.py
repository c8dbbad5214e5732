"""Enforces ``vm edit --protect``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.orchestration.host.inventory import protected_error
from novacron.parsing.text import format_size
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Vm

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.host.power import VmPower


def check_unprotected(vm: Vm, action: str) -> None:
    """Raise VmConflictError if *vm* is protected; call at submission and when the task runs."""
    if vm.protect:
        raise protected_error(vm, action)


def may_have_written(view: responses.LiveImportView, *, is_running: bool) -> bool:
    """Return whether the guest of an import may have data that its source lacks.

    Only a running guest's count is current: the last writes before QEMU exits are missed.
    """
    return view["written_bytes"] != 0 if is_running else view["written_bytes"] is not None


async def check_no_import_writes(power: VmPower, vm: Vm) -> None:
    """Raise VmConflictError if deleting *vm* would cancel an import and lose the guest's writes."""
    if vm.importing is None or vm.importing.trial:
        return
    view = (await power.live_imports.use()).view(vm)
    if view is not None and may_have_written(view, is_running=power.state(vm.id).has_qemu):
        size = view["written_bytes"]
        written = f"has written at least {format_size(size)}" if size else "may have written data"
        raise VmConflictError(
            f"cannot delete {vm.name}",
            why=f"its import is not finished, and the guest {written} that {view['vm']} at source {view['source']} does not have",
            remedy=f"to give that up and go back, run `novacron vm import {vm.name} --cancel`",
        )
