"""Lets the UEFI variables that come along with a VM decide about its Secure Boot."""

from __future__ import annotations

import trio

from novacron.vm.foreign.model import ForeignVm
from novacron.vm.uefi.imported import ImportedVariables, import_variables


async def read_imported(source: ForeignVm, content: bytes) -> ImportedVariables | None:
    """Return None if the variables are lost. Raises VmUnavailableError without the firmware."""
    if not (source.uefi and content):
        return None
    return await trio.to_thread.run_sync(import_variables, content)


def as_decided(source: ForeignVm, variables: ImportedVariables | None) -> ForeignVm:
    return source if variables is None else source._replace(secure_boot=variables.secure_boot)


def notes_on_decision(described: ForeignVm, variables: ImportedVariables | None) -> list[str]:
    """Say so where the variables contradict the descriptor."""
    if variables is None or variables.secure_boot == described.secure_boot:
        return []
    if not variables.secure_boot:
        return ["its UEFI variables do not enforce Secure Boot, so it is off here too"]
    chipset = "" if described.q35 else ", which needs the chipset q35"
    return [
        f"its UEFI variables enforce Secure Boot, so it is on here{chipset}; if the old firmware "
        "ignored them, turn it off with `novacron vm firmware NAME --no-secure-boot`"
    ]
