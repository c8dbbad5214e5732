"""What Secure Boot really trusts in a VM, and what its operator should do about it."""

from __future__ import annotations

import trio

from novacron.record import Record
from novacron.vm.devices import state_files
from novacron.vm.devices.firmware import variables_file
from novacron.vm.errors import VmError
from novacron.vm.spec import Vm
from novacron.vm.storage.pools import Pools
from novacron.vm.uefi import keys, templates
from novacron.vm.uefi.variable_store import VariableStoreError, read_variables

ENFORCE_OWN_KEYS = "switch it on there, or enrol the platform key of the guest's own keys again"


class SecureBootStatus(Record):
    certificates: list[str]
    problem: str = ""
    remedy: str = ""
    has_own_keys: bool = False
    """Renewing would make such a VM boot all that Microsoft has signed, so nothing advises it."""

    def warning(self) -> str:
        return self.problem and f"{self.problem}; {self.remedy}"


async def read_status(pools: Pools, vm: Vm) -> SecureBootStatus | None:
    """Read the variables of *vm*, which may run. None if its pool does not supply them now."""
    if pools.absence_error([vm.pool]) is not None:
        return None
    try:
        content = await state_files.read(pools, variables_file(vm))
    except VmError:
        return None
    return await trio.to_thread.run_sync(status_of, vm.name, content)


def status_of(name: str, content: bytes) -> SecureBootStatus:
    """Judge the variables of VM *name*. Blocks."""
    remedy = f"stop the VM and run `novacron vm firmware {name} --renew-keys`"
    try:
        trust = keys.trust_of(read_variables(content))
    except VariableStoreError as exc:
        return SecureBootStatus([], f"the UEFI variables cannot be read: {exc}", remedy)
    if not trust.enforced:
        problem = "Secure Boot is switched off in the VM's firmware setup, or has no platform key"
        remedy = ENFORCE_OWN_KEYS if trust.has_own_keys else remedy
        return SecureBootStatus(trust.certificates, problem, remedy, trust.has_own_keys)
    if trust.has_own_keys or not trust.missing:
        return SecureBootStatus(trust.certificates, has_own_keys=trust.has_own_keys)
    if not _host_has_any(trust.missing):
        remedy = f"on the host, {templates.how_to_get_certificates()}; then {remedy}"
    problem = f"Secure Boot lacks {describe_missing(trust)}"
    return SecureBootStatus(trust.certificates, problem, remedy)


def has_guest_keys(content: bytes) -> bool:
    """Return whether the guest has enrolled keys, alone or beside Microsoft's. Blocks."""
    try:
        variables = read_variables(content)
    except VariableStoreError:
        return False
    try:
        of_host = templates.find_template(secure_boot=True).trust.certificates
    except VmError:
        of_host = []
    return keys.trust_of(variables).has_own_keys or keys.has_added_keys(variables, of_host)


def describe_missing(trust: keys.Trust) -> str:
    return (
        f"Microsoft's 2023 certificates ({', '.join(trust.missing)}), so it refuses boot loaders "
        "and key updates that only they sign"
    )


def _host_has_any(certificates: list[str]) -> bool:
    try:
        lacking = templates.find_template(secure_boot=True).trust.missing
    except VmError:
        return False
    return not set(certificates).issubset(lacking)
