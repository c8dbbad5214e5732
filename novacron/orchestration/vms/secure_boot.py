"""Tells the operator what a VM's Secure Boot trusts, in views and in the results of tasks."""

from __future__ import annotations

from novacron.component import JsonObject
from novacron.vm.spec import Vm
from novacron.vm.storage.pools import Pools


async def secure_boot_view(pools: Pools, vm: Vm) -> JsonObject:
    status = None
    if vm.secure_boot:
        from novacron.vm.devices.secure_boot_status import read_status  # Here, to keep boot fast.

        status = await read_status(pools, vm)
    return {
        "secure_boot_certificates": [*status.certificates] if status else [],
        "secure_boot_warning": status.warning() if status else "",
    }


async def notes_on_secure_boot(pools: Pools, vm: Vm) -> list[str]:
    warning = (await secure_boot_view(pools, vm))["secure_boot_warning"]
    return [str(warning)] if warning else []
