"""Boots, migrates and restores a clone of the operator's own VM, which has no NIC."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

import trio

from novacron.orchestration.checks.selftest.calls import PAUSE_SECONDS
from novacron.orchestration.checks.selftest.guests import Guest, Guests
from novacron.orchestration.checks.selftest.migrations import migrate, note_figures
from novacron.orchestration.checks.selftest.results import CheckError, LeftOutError
from novacron.orchestration.checks.selftest.run import GUEST_DISK_BYTES, Run
from novacron.orchestration.nodes.status import HostStatus
from novacron.pacing.timeouts import hang_timeout
from novacron.parsing.project_names import with_project
from novacron.vm.errors import VmConflictError, VmError
from novacron.vm.storage.pool import LOCAL

if TYPE_CHECKING:
    from novacron import responses

BOOT_SECONDS = hang_timeout(600.0)
"""Windows may check its disk first, as after a power cut."""
RESUME_SECONDS: Final = hang_timeout(60.0)
ABSENT_PROGRAM: Final = "no-such-program"
"""The agent of any OS answers that it cannot run this, so nothing runs in the guest."""
SNAPSHOT: Final = "cluster-test"
AGENT_REMEDY: Final = "install the QEMU guest agent in the VM; if it has one, run the test again and watch the clone with `novacron vm screen`"
HANG_REMEDY: Final = "the agent had answered before, so the guest may hang: run the test again, and watch the clone with `novacron vm screen`"


async def check_clone(run: Run, guests: Guests, reference: str) -> None:
    """Raises NovaCronError if there is no such VM."""
    vm: responses.Vm = await run.calls.read("vm.read", vm=reference)
    name, kind = vm["name"], vm.get("os", "linux")
    node = vm.get("node") or run.context.own.name
    run.results.announce(f"cloning {name}, and waiting for the agent of the clone")
    with run.results.check("clone", node, subject=name, kind=kind) as check:
        host = next((one for one in run.hosts if one.name == node), None)
        if host is None:
            raise LeftOutError("node.cordoned", f"the VM's node {node} does not take part")
        await _require_room(run, vm, host, copies_shared=True)
        images = [with_project(image["name"]) for image in vm.get("images", ())]
        await run.calls.call("project.edit", project=run.project, images=images)
        clone = Guest(run, guests.new_name("clone"), host)
        await run.calls.task("vm.clone", vm=name, name=clone.name, isolated=True)
        # Again, as the copy may have taken hours.
        await run.require_room(host, vm["memory_bytes"], vm["cpus"])
        await clone.task("vm.start")
        seconds = check.figures["seconds"] = await _wait_for_agent(
            run, clone, BOOT_SECONDS, AGENT_REMEDY
        )
        check.passed(f"a clone without NICs booted, and its agent answered after {seconds} s")
    if not check.has_passed:
        return
    run.results.announce("migrating the clone")
    with run.results.check("migration", node, subject=name, kind=kind) as check:
        to = await _destination(run, vm, clone)
        figures = note_figures(check, await migrate(run, clone, to))
        await _wait_for_agent(run, clone, RESUME_SECONDS, HANG_REMEDY)
        check.passed(f"to {to.name} in {figures}; the agent answers")
    run.results.announce("restoring the clone from a snapshot")
    with run.results.check("restore", clone.host.name, subject=name, kind=kind) as check:
        pool = next((disk["pool"] for disk in vm["disks"] if disk["kind"] != "cdrom"), LOCAL)
        await run.require_space(clone.host, pool, vm["memory_bytes"])
        await clone.task("vm.snapshot", name=SNAPSHOT)
        await clone.task("vm.restore", snapshot=SNAPSHOT)
        await _wait_for_agent(run, clone, RESUME_SECONDS, HANG_REMEDY)
        check.passed("the agent answers after the restore of a snapshot with memory")


async def _require_room(
    run: Run, vm: responses.Vm, host: HostStatus, *, copies_shared: bool
) -> None:
    await run.require_room(host, vm["memory_bytes"], vm["cpus"])
    shared = {pool.name for pool in host.pools if pool.shared}
    needed: Counter[str] = Counter()
    for disk in vm["disks"]:
        if disk["kind"] != "cdrom" and (copies_shared or disk["pool"] not in shared):
            # What a disk uses counts neither its snapshots nor its image, which a copy includes.
            is_layered = vm["snapshots"] or disk["image"]
            needed[disk["pool"]] += disk["size_bytes" if is_layered else "used_bytes"]
    for pool, size_bytes in needed.items():
        await run.require_space(host, pool, size_bytes + GUEST_DISK_BYTES)


async def _destination(run: Run, vm: responses.Vm, clone: Guest) -> HostStatus:
    placement: responses.Placement = await run.calls.read("vm.place", vm=clone.name)
    ranks = {one["node_id"]: rank for rank, one in enumerate(placement["candidates"])}
    others = [host for host in run.hosts if host != clone.host]
    if not others:
        raise LeftOutError("node.only_one", "it takes two hosts")
    # If no host fits, the migration to any says why.
    best = min(others, key=lambda host: ranks.get(host.id, len(ranks)))
    await _require_room(run, vm, best, copies_shared=False)
    return best


async def _wait_for_agent(run: Run, clone: Guest, limit_seconds: float, remedy: str) -> float:
    began = trio.current_time()
    while True:
        has_answered = True
        try:
            await run.calls.call("vm.exec", vm=clone.name, command=(ABSENT_PROGRAM,), timeout=5)
        except VmError as exc:
            # Only the agent's own refusal names the program in a conflict.
            has_answered = isinstance(exc, VmConflictError) and ABSENT_PROGRAM in exc.what
        vm: responses.Vm = await run.calls.read("vm.read", vm=clone.name)
        waited_seconds = round(trio.current_time() - began, 1)
        if vm["state"] in ("stopped", "paused"):
            cause = vm["why"] or vm["last_exit"]
            raise CheckError("clone.stopped", f"the clone is {vm['state']}: {cause}")
        if has_answered and vm["state"] == "running":
            return waited_seconds
        if waited_seconds > limit_seconds:
            raise CheckError(
                "clone.no_agent",
                f"the guest agent did not answer within {limit_seconds:g} s",
                remedy,
            )
        await trio.sleep(PAUSE_SECONDS)
