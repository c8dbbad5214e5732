"""The variables with which this host's firmware starts a VM. Every function blocks."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Final

from novacron.record import Record
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.qemu import installation
from novacron.vm.uefi import keys
from novacron.vm.uefi.variable_store import VariableStoreError, read_variables, with_variables

LOCAL_TEMPLATE = "/usr/local/share/OVMF/OVMF_VARS_4M.ms.fd"
"""Where an operator puts the template of a newer package, if the distribution has none."""
_NO_KEYS: Final = keys.trust_of({})


class Template(Record):
    path: str
    content: bytes
    trust: keys.Trust


def how_to_get_certificates() -> str:
    return (
        "install an ovmf that has them, or copy OVMF_VARS_4M.ms.fd from one, such as Debian testing's, "
        f"to {LOCAL_TEMPLATE}"
    )


def find_template(*, secure_boot: bool) -> Template:
    """Return the template; for Secure Boot, the one that lacks least. Raises VmUnavailableError."""
    path = installation.find_uefi_files(secure_boot=secure_boot)[1]
    try:
        packaged = _read_template(path)
    except OSError as exc:
        raise VmUnavailableError(
            "cannot read the UEFI firmware of this host",
            why=f"{path}: {exc.strerror}",
            remedy="reinstall the package ovmf",
        ) from exc
    found = [packaged]
    others = [LOCAL_TEMPLATE, *(one for _, one in installation.SECURE_BOOT_FILES)]
    for other in others if secure_boot and packaged.trust.missing else ():
        with contextlib.suppress(OSError):
            # The firmware's code expects a flash device of its own template's size.
            fits = other != path and Path(other).stat().st_size == len(packaged.content)
            if fits and (template := _read_template(other)).trust.enforced:
                found.append(template)
    return min(found, key=lambda one: len(one.trust.missing))


def _read_template(path: str) -> Template:
    content = Path(path).read_bytes()
    try:
        return Template(path, content, keys.trust_of(read_variables(content)))
    except VariableStoreError:
        return Template(path, content, _NO_KEYS)


def converted(content: bytes, *, secure_boot: bool, renew: bool = False) -> bytes | None:
    """Return a VM's variables for this host's firmware, or None if they cannot be read.

    Boot entries and the guest's other variables stay. The keys are the template's, since a guest
    without Secure Boot could have written any; *renew* adds them to the VM's own instead.

    Raises VmUnavailableError, and VmConflictError if the variables do not fit.
    """
    template = find_template(secure_boot=secure_boot).content
    try:
        fresh, own = read_variables(template), read_variables(content)
    except VariableStoreError:
        return None
    variables = keys.renewed(fresh, own) if renew else keys.with_keys_of(fresh, own)
    if variables == own and len(content) == len(template):
        return content
    try:
        return with_variables(template, variables.items())
    except VariableStoreError as exc:
        raise VmConflictError(
            "the VM's UEFI variables leave no room for the keys",
            why=str(exc),
            remedy="delete variables in the guest, or drop them all by changing to BIOS and back",
        ) from exc
