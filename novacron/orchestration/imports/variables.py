"""Lets the UEFI variables that come along with a VM decide about its Secure Boot."""

from __future__ import annotations

from collections.abc import Iterable

import trio

from novacron.vm.errors import VmInvalidError
from novacron.vm.foreign.descriptor import LOST_UEFI_VARIABLES
from novacron.vm.foreign.model import ForeignVm, import_error
from novacron.vm.foreign.package import find_disk_file
from novacron.vm.foreign.staging import StagedFiles
from novacron.vm.foreign.variables_file import MAX_FILE_BYTES, store_in
from novacron.vm.spec import Vm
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


def final_losses(
    planned: Iterable[str], before: ImportedVariables | None, after: ImportedVariables | None
) -> list[str]:
    """Return the *planned* losses, with those of the final variables in place of the earlier ones."""
    if after is None:
        return [*planned]
    outdated = (*(before.losses if before else ()), *after.losses)
    kept = (one for one in planned if not (one in outdated or one.startswith(LOST_UEFI_VARIABLES)))
    return [*kept, *after.losses]


def losses_of_files(
    omitted: Iterable[str], source: ForeignVm, variables: ImportedVariables | None
) -> tuple[str, ...]:
    """Return the losses of an import from files, which name the file that would keep the variables."""
    if variables is not None or not source.variables_file:
        return tuple(final_losses(omitted, None, variables))
    hint = f"; to keep them, import {source.variables_file[:100]} too, as a raw or self-contained qcow2 file"
    return tuple(one + hint * (one == LOST_UEFI_VARIABLES) for one in omitted)


async def read_staged(staged: StagedFiles, source: ForeignVm) -> ImportedVariables | None:
    """Return the variables among the files of a package, as :func:`read_imported` does."""
    if not source.variables_file:
        return None
    try:
        path = staged.path(find_disk_file(staged.names, source.variables_file)[0])
    except VmInvalidError:
        return None

    def read() -> bytes:
        with open(path, "rb") as file:
            return store_in(file.read(MAX_FILE_BYTES))

    return await read_imported(source, await trio.to_thread.run_sync(read))


def with_unpacked_decision(vm: Vm, variables: ImportedVariables | None) -> Vm:
    """Correct a VM that was planned before its archive was unpacked. Raises VmInvalidError."""
    if variables is None:
        return vm
    if variables.secure_boot and vm.chipset != "q35":
        raise import_error(
            "its UEFI variables enforce Secure Boot, which needs the chipset q35, and it was planned without them",
            "unpack the archive, and import the descriptor",
        )
    return vm.model_copy(update={"secure_boot": variables.secure_boot})
