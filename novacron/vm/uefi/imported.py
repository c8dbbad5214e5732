"""What becomes of the UEFI variables of another hypervisor's VM."""

from __future__ import annotations

from typing import Final

from novacron.record import Record
from novacron.vm.uefi import boot_entries, keys, templates
from novacron.vm.uefi.variable_store import VariableStoreError, read_variables, with_variables

MAX_NAMED_ENTRIES: Final = 3
LOST_IDLE_KEYS: Final = "the Secure Boot keys, which its UEFI variables do not enforce"


class ImportedVariables(Record):
    content: bytes
    """For this host's firmware."""
    secure_boot: bool
    losses: tuple[str, ...]


def import_variables(content: bytes) -> ImportedVariables | None:
    """Convert a foreign store, or return None if it is unreadable or does not fit.

    The variables decide about Secure Boot: a descriptor tells only which ones the VM began with.
    Blocks. Raises VmUnavailableError if this host lacks the firmware.
    """
    try:
        variables, dead = boot_entries.shortened(read_variables(content))
        trust, losses = keys.trust_of(variables), []
        template = templates.find_template(secure_boot=trust.enforced).content
        # Enforced keys stay, and no others join them: they decide what boots, and a TPM measures them.
        if not trust.enforced:
            if trust.has_own_keys or keys.has_added_keys(variables):
                losses.append(LOST_IDLE_KEYS)
            variables = keys.with_keys_of(read_variables(template), variables)
        converted = with_variables(template, variables.items())
    except VariableStoreError:
        return None
    if dead:
        more = f" and {len(dead) - MAX_NAMED_ENTRIES} more" if dead[MAX_NAMED_ENTRIES:] else ""
        losses.append(
            f"the UEFI boot entr{'ies' if dead[1:] else 'y'} {', '.join(dead[:MAX_NAMED_ENTRIES])}{more}, "
            "whose device is not here: a Linux guest may need the fallback loader EFI/BOOT/BOOTX64.EFI"
        )
    return ImportedVariables(converted, trust.enforced, tuple(losses))
