"""Checks that Secure Boot trusts Microsoft's 2023 certificates, for new VMs and in existing ones."""

from __future__ import annotations

from functools import partial

import trio

from novacron.orchestration.checks.doctor.findings import Finding, from_error, ok, skipped, warning
from novacron.orchestration.host.inventory import Inventory
from novacron.vm.errors import VmError
from novacron.vm.storage.pools import Pools


async def check_secure_boot(inventory: Inventory, pools: Pools) -> Finding:
    from novacron.vm.devices import secure_boot_status as status
    from novacron.vm.uefi import templates

    vms = sorted((vm for vm in inventory.vms.values() if vm.secure_boot), key=lambda vm: vm.name)
    try:
        template = await trio.to_thread.run_sync(partial(templates.find_template, secure_boot=True))
    except VmError as exc:
        if vms:
            return from_error("secure_boot.no_firmware", exc, "install the package ovmf")
        return skipped("secure_boot.unused", f"no VM uses it; {exc.what}")
    found = {vm.name: await status.read_status(pools, vm) for vm in vms}
    own = {name: one for name, one in found.items() if one and one.has_own_keys}
    if idle := [name for name, one in own.items() if one.problem]:
        summary = f"{', '.join(idle)}: {own[idle[0]].problem}"
        return warning("secure_boot.not_enforced", summary, status.ENFORCE_OWN_KEYS)
    if own and len(own) == len(vms):
        return ok(f"each VM that uses it enforces keys of its own: {', '.join(own)}")
    problems = {name: one.problem for name, one in found.items() if one and one.problem}
    renew = "stop each VM and run `novacron vm firmware NAME --renew-keys`"
    if template.trust.missing:
        summary = f"{template.path} lacks {status.describe_missing(template.trust)}"
        remedy = templates.how_to_get_certificates()
        if not vms:
            return skipped("secure_boot.unused", f"no VM uses it; {summary}; {remedy}")
        if problems:
            summary += f"; VMs to renew: {', '.join(problems)}"
            remedy += f"; then {renew}"
        return warning("secure_boot.old_template", summary, remedy)
    if problems:
        groups = {
            problem: ", ".join(name for name in problems if problems[name] == problem)
            for problem in problems.values()
        }
        summary = "; ".join(f"{names}: {problem}" for problem, names in groups.items())
        return warning("secure_boot.old_keys", summary, renew)
    if unread := [name for name, one in found.items() if one is None]:
        return skipped("secure_boot.unread", f"cannot read the variables of {', '.join(unread)}")
    summary = f"Microsoft's 2023 certificates are in {template.path}, and in each VM that uses it"
    return ok(summary + (f", except those with own keys: {', '.join(own)}" if own else ""))
