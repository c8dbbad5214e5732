"""The UEFI variables that a VM passes on to the VMs that are created from its image. Blocks."""

from __future__ import annotations

import re
from typing import Final
from uuid import UUID

from novacron.vm.errors import VmInvalidError
from novacron.vm.uefi import boot_entries, keys, templates
from novacron.vm.uefi.variable_store import VariableStoreError, read_variables, with_variables

_SHIM: Final = UUID("605dab50-e046-4300-abb6-3dd810dd8b23")
_NEEDED_TO_BOOT: Final = {
    keys.GLOBAL: "Boot[0-9A-F]{4}|BootOrder",
    _SHIM: "MokList|MokListX|MokListTrusted|MokSBState|MokDBState",
}
"""Any other variable may be a secret or an identity, such as systemd's random token or a DHCP id."""


def for_image(content: bytes, *, secure_boot: bool) -> bytes | None:
    """Return a store with only the boot entries and keys, or None if *content* is unreadable.

    Raises VmUnavailableError if this host lacks the firmware.
    """
    # Not the VM's own store, whose free space has the values that were deleted.
    store = templates.find_template(secure_boot=secure_boot).content
    try:
        own = read_variables(content)
        kept = {
            (vendor, name): variable
            for (vendor, name), variable in boot_entries.shortened(own).variables.items()
            if vendor in _NEEDED_TO_BOOT and re.fullmatch(_NEEDED_TO_BOOT[vendor], name)
        }
        return with_variables(store, keys.with_keys_of(own if secure_boot else {}, kept).items())
    except VariableStoreError:
        return None


def for_vm(content: bytes, image: str, *, secure_boot: bool, keeps_keys: bool) -> bytes:
    """Return the result of :func:`for_image` for this host's firmware. Raises VmError."""
    store = templates.find_template(secure_boot=secure_boot).content
    try:
        variables = read_variables(content)
        if not keeps_keys:
            variables = keys.with_keys_of(read_variables(store), variables)
        return with_variables(store, variables.items())
    except VariableStoreError as exc:
        raise VmInvalidError(
            f"cannot use the UEFI variables of image {image}",
            why=str(exc),
            remedy="run `novacron pool check`, or create the image again",
        ) from exc
