"""An operator sees what each VM waits for, and ends the waits for a host that is off."""

from __future__ import annotations

import trio

from tests.simulation import facts
from tests.simulation.calls import REFUSALS, list_vms, run_task
from tests.simulation.liveness import LIMIT_SECONDS

RETRY_SECONDS = 5.0
LOOKS = 5
"""A VM may be between two waits, and a host's fault shows only once it has lasted."""


async def check_waits_shown(world, workload, liveness, asked, report):
    """A VM that keeps waiting must have its wait, with its end, in the list of the node *asked*."""
    unexplained = [vm for vm in workload.vms if liveness.long_wait(vm)]
    for _ in range(LOOKS):
        if not unexplained:
            return
        listed = {entry["id"]: entry for entry in await list_vms(asked)}
        # A surrendered VM is in no list between its kill and the commit that says so.
        shown = {vm: listed.get(vm.id, {"why": "the VM is not listed"}) for vm in unexplained}
        unexplained = [vm for vm in unexplained if not _has_end(shown[vm].get("failover_wait"))]
        await trio.sleep(RETRY_SECONDS if unexplained else 0)
        unexplained = [vm for vm in unexplained if liveness.long_wait(vm)]
    for vm in unexplained:
        what = f"{vm.name} waits for {liveness.long_wait(vm)}, but {asked} shows no wait"
        report("hidden wait", f"{what}, only: {shown[vm]['why']}")


def _has_end(wait):
    return bool(wait and (wait["until"] or wait["ends"]))


async def confirm_off(world, workload, off, report):
    """Recover each VM that is stranded on the host *off*, which must stay off meanwhile."""
    for vm in workload.vms:
        if vm.should_run and not vm.has_replica:
            await _recover(world, workload, vm, off, report)


async def _recover(world, workload, vm, off, report):
    fit = [
        host for host in world.hosts if facts.is_in_touch(host) and host not in workload.cordoned
    ]
    if not fit:
        return
    host = world.random("operator").choice(fit)
    command = f"vm recover {vm.name} --on {host} --node-is-off"
    deadline = max(world.now, facts.locks_end(off, vm)) + LIMIT_SECONDS
    while True:
        try:
            listed = [entry for entry in await list_vms(host) if entry["id"] == vm.id]
            if not any(one.get("stranded") and one["node"] == off.name for one in listed):
                return
            world.trace.record("operator", command)
            await run_task(host, "vm.recover", name=vm.id, node_is_off=True)
            break
        except REFUSALS as exc:
            world.trace.record("operator", f"`{command}` has failed: {exc}")
            if world.now > deadline:
                report("confirmation", f"{off} is off, but `{command}` keeps failing: {exc}")
        await trio.sleep(RETRY_SECONDS)
    deadline = max(world.now, facts.locks_end(off, vm)) + LIMIT_SECONDS
    while not facts.guest_hosts(world, vm.id):
        if world.now > deadline:
            report("confirmation", f"`{command}` has succeeded, but {vm.name} does not run")
        await trio.sleep(1)
