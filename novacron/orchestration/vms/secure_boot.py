"""Tells the operator what a VM's Secure Boot trusts, in views and in the results of tasks."""

from __future__ import annotations

import trio

from novacron.vm.spec import Vm
from novacron.vm.storage.pools import Pools


async def describe_secure_boot(pools: Pools, vm: Vm) -> tuple[list[str], str]:
    """Return the names of the VM's certificates, and a warning if they need one."""
    if not vm.secure_boot:
        return [], ""
    from novacron.vm.devices.secure_boot_status import read_status

    status = await read_status(pools, vm)
    return ([*status.certificates], status.warning()) if status else ([], "")


async def notes_on_secure_boot(pools: Pools, vm: Vm) -> list[str]:
    _, warning = await describe_secure_boot(pools, vm)
    return [warning] if warning else []


async def notes_on_own_keys(old: bytes, *, are_kept: bool) -> list[str]:
    """Say what a change of the variables *old* means for keys that the guest has enrolled."""
    from novacron.vm.devices.secure_boot_status import has_guest_keys

    if not await trio.to_thread.run_sync(has_guest_keys, old):
        return []
    if are_kept:
        return ["besides what its own keys sign, the guest now boots all that Microsoft's sign"]
    return [
        "the guest's own Secure Boot keys are now only in the trash; --secure-boot enrols the host's"
    ]
