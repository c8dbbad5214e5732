"""Has the operator cut an empty host's power, and checks the fail-over and the written data."""

from __future__ import annotations

import contextlib
import secrets
from typing import TYPE_CHECKING, Any, Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.checks.selftest.boot_disk import boot_disk
from novacron.orchestration.checks.selftest.calls import PAUSE_SECONDS
from novacron.orchestration.checks.selftest.guest_files import find_guest
from novacron.orchestration.checks.selftest.guests import DISK, PATTERN_MIB, PROBE, Guest, Guests
from novacron.orchestration.checks.selftest.networks import list_networks
from novacron.orchestration.checks.selftest.results import Check, CheckError
from novacron.orchestration.checks.selftest.run import Run, listed
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.nodes.status import HostStatus
from novacron.pacing.timeouts import hang_timeout
from novacron.parsing.project_names import project_of
from novacron.units import MIB
from novacron.vm.errors import VmConflictError
from novacron.vm.packaged_guests import FILES
from novacron.vm.storage.pool import LOCAL

if TYPE_CHECKING:
    from novacron import responses

OPERATOR_SECONDS: Final = 1800.0
"""For the way to the host, and for its boot."""
FAIL_OVER_SECONDS: Final = hang_timeout(300.0)
SLOW_SECONDS: Final = 75.0
"""Over twice a usual fail-over with its boot. The wait for the pool's fence comes on top."""
NOTICE_SECONDS: Final = 2.0
RECHECK_SECONDS: Final = 5.0
POLL_LIMIT_SECONDS: Final = 3.0
REPLICATE_SECONDS: Final = 10
DATA_OFFSET_MIB: Final = 64
"""Behind the kernel and the initrd."""
JOURNAL_OFFSET_MIB: Final = DATA_OFFSET_MIB + PATTERN_MIB
LOST_WRITES_REMEDY: Final = "the host or its storage client confirms writes that it has not passed on: check the pool's mount options, and report it with --report"


async def check_power_cut(run: Run, guests: Guests, reference: str) -> None:
    """Raises NovaCronError if cutting that host's power would harm anything but the test."""
    host = await _harmless_host(run, reference)
    shared = [one for one in await run.pools_of(host) if one["shared"]]
    usable = [one for one in shared if not (one["why"] or one.get("no_failover"))]
    pool = usable[0]["name"] if usable else None
    kind = f"shared {usable[0].get('driver', 'directory')}" if usable else "replica"
    fence_seconds = usable[0].get("fence_seconds", 0.0) if usable else 0.0
    if pool is None:
        run.results.note_unproved("a fail-over that loses no write, which takes a shared pool")
    with run.results.check("fail-over", host.name, subject=pool or "", kind=kind) as check:
        await _fail_over(run, guests, check, host, pool, fence_seconds)
    if await _is_up(run, host):
        return
    run.results.announce(f"Switch {host.name} on again.")
    with run.results.check("node", host.name) as check:
        deadline = trio.current_time() + OPERATOR_SECONDS
        while not await _is_up(run, host):
            if trio.current_time() > deadline:
                raise CheckError(
                    "node.unreachable",
                    f"it has not returned within {OPERATOR_SECONDS / 60:g} minutes",
                    "switch it on, and check that `novacron.service` starts at boot",
                )
            await trio.sleep(PAUSE_SECONDS)
        check.passed("it has returned to the cluster")


async def _harmless_host(run: Run, reference: str) -> HostStatus:
    node = (await run.orchestration.feature(Nodes).use()).neighbours.find(reference.strip())

    host = next((one for one in run.hosts if one.id == node.id), None)
    if node.id == run.context.own.id:
        why, remedy = "the test runs on that node", "run the command on another voter"
    elif host is None:
        why = "it is unreachable or cordoned, or has no QEMU"
        remedy = f"start it, or run `novacron node uncordon {node.name}`"
    elif harm := await _harm_of_cut(run, host):
        why, remedy = harm
    else:
        return host
    raise VmConflictError(f"cannot test a power cut of {node.name}", why=why, remedy=remedy)


async def _harm_of_cut(run: Run, host: HostStatus) -> tuple[str, str] | None:
    """Return what production would lose with *host*, and what to do about it."""
    found: responses.ClusterVms = await run.calls.read("cluster.vm.list", fresh=True)
    own = [vm["name"] for vm in found["elsewhere"] if vm.get("node") == host.name]
    if names := [name for name in own if project_of(name) != run.project]:
        remedy = f"move them away with `novacron node drain {host.name}`, then run `novacron node uncordon {host.name}`"
        return f"it has the VMs {listed(names)}", remedy
    if names := [
        one["name"] for one in await list_networks(run) if one["gateway_node"] == host.name
    ]:
        remedy = "hand it over with `novacron network edit NETWORK --gateway-node NODE`"
        return f"it is the gateway of the network {listed(names)}", remedy
    if (await _forecast(run, host)) is None:
        remedy = "fail-over needs three voters that are up; see `novacron cluster status`"
        return "the cluster would lose its quorum", remedy
    return None


async def _require_still_harmless(run: Run, host: HostStatus) -> None:
    """The scheduler prefers an empty host, and the way to it may be long."""
    if (harm := await _harm_of_cut(run, host)) and await _is_up(run, host):
        raise CheckError("failover.in_use", f"do NOT cut the power any more: {harm[0]}", harm[1])


async def _forecast(run: Run, host: HostStatus) -> responses.NodeLoss | None:
    """Return what follows from the loss of *host*; None if the quorum does not survive it."""
    found: responses.LossForecast = await run.calls.read("cluster.forecast")
    return next(
        (one for one in found["nodes"] if one["node_id"] == host.id and one["keeps_quorum"]), None
    )


async def _is_up(run: Run, host: HostStatus) -> bool:
    with trio.move_on_after(POLL_LIMIT_SECONDS), contextlib.suppress(NovaCronError):
        await run.calls.call("node.capacity", at=host.id)
        return True
    return False


async def _fail_over(
    run: Run, guests: Guests, check: Check, host: HostStatus, pool: str | None, fence_seconds: float
) -> None:
    run.results.announce(f"starting a guest with fail-over on {host.name}")
    guest = await _create_guest(run, guests, host, pool)
    pattern = await guest.write(DATA_OFFSET_MIB)
    journal = f"{DISK} {secrets.randbits(31)} {JOURNAL_OFFSET_MIB}"
    await guest.shell(f"{PROBE} journal write {journal}")
    promised = await _confirmed_writes(guest)
    await _wait_until_protected(run, guest, is_replicated=pool is None)
    await _require_still_harmless(run, host)
    # Read first, because the operator may cut the power at once.
    confirmed, limit_seconds = await _confirmed_writes(guest), FAIL_OVER_SECONDS + fence_seconds
    run.results.announce(
        f"Cut the power of {host.name} now, at its plug or BMC, unless it serves storage or anything else."
    )
    try:
        confirmed, last_seen_at = await _watch_until_taken_over(
            run, guest, confirmed, limit_seconds
        )
    except CheckError:
        # The result is printed only after the cleanup, and the command shows only the latest step.
        run.results.announce(f"Do NOT cut the power of {host.name} any more.")
        await trio.sleep(NOTICE_SECONDS)
        raise
    run.results.announce(f"checking the guest's data on {guest.host.name}")
    await guest.wait_booted()
    seconds = round(trio.current_time() - last_seen_at, 1)
    newest, wrong = map(
        int, (await guest.match(f"{PROBE} journal check {journal}", r"(\d+) (\d+)")).groups()
    )
    lost = max(0, confirmed - newest)
    check.figures.update(seconds=seconds, confirmed_writes=confirmed, lost_writes=lost + wrong)
    await guest.verify(pattern)
    if wrong or newest < (confirmed if pool else promised):
        summary = f"{lost + wrong} of {confirmed} writes that the disk had confirmed are lost"
        raise CheckError("failover.lost_writes", summary, LOST_WRITES_REMEDY)
    data = f"all {confirmed} writes that it had seen confirmed"
    if pool is None:
        data = f"its replica, which lacks the last {lost} of {confirmed} writes"
    summary = f"after {seconds} s the guest ran on {guest.host.name}, with {data}"
    if fence_seconds:
        summary += f"; up to {fence_seconds:.0f} s of that are the wait for the pool's fence"
    if seconds > SLOW_SECONDS + fence_seconds:
        remedy = "on an NFS server, turn off delegations; see docs/guide/shared-storage.md"
        check.end("warning", "failover.slow", summary, remedy)
    else:
        check.passed(summary)


async def _create_guest(run: Run, guests: Guests, host: HostStatus, pool: str | None) -> Guest:
    directory = await find_guest()
    kernel, initrd = [await (directory / name).read_bytes() for name in FILES]
    arguments = guests.kernel_arguments(host)
    if host.accelerator != "kvm":
        arguments += " no_timer_check"  # as DirectKernel adds it
    disk = boot_disk(kernel, initrd, arguments)
    settings: dict[str, Any] = {"pool": pool} if pool else {"replicate_seconds": REPLICATE_SECONDS}
    return await guests.create(
        "fail-over",
        host,
        image=await guests.import_image("disk", "disk", pool or LOCAL, disk),
        disk_bytes=2 * DATA_OFFSET_MIB * MIB,
        on_node_loss="restart",
        autostart="last",
        **settings,
    )


async def _confirmed_writes(guest: Guest) -> int:
    return await guest.number("cat /run/journal")


async def _wait_until_protected(run: Run, guest: Guest, *, is_replicated: bool) -> None:
    """Ask for no power cut that the cluster itself expects to go wrong."""
    deadline = trio.current_time() + FAIL_OVER_SECONDS
    rounds: set[float | None] = set()
    while True:
        vm: responses.Vm = await run.calls.read("vm.read", vm=guest.name)
        replica, loss = vm.get("replica"), await _forecast(run, guest.host)
        fates = [one for one in (loss["vms"] if loss else ()) if one["id"] == vm["id"]]
        why = vm.get("exposed") or (
            fates[0]["why"] if fates else "no other node expects to take it"
        )
        # The third round that is seen has begun after the first writes.
        rounds.add(replica["copied_at"] if replica else None)
        if is_replicated and len(rounds) < 3:
            why = why or (replica and replica["why"]) or "its replica does not advance"
        if not why:
            return
        if trio.current_time() > deadline:
            remedy = "see `novacron cluster status` and `novacron pool list`"
            raise CheckError(
                "failover.unprotected", f"the guest could not fail over: {why}", remedy
            )
        await trio.sleep(PAUSE_SECONDS)


async def _watch_until_taken_over(
    run: Run, guest: Guest, confirmed: int, limit_seconds: float
) -> tuple[int, float]:
    """Return the last confirmed write that the guest reported, and when it did."""
    asked_at = trio.current_time()
    seen_at, checked_at, why = asked_at, asked_at, ""
    while (now := trio.current_time()) - seen_at < limit_seconds:
        if seen_at - asked_at > OPERATOR_SECONDS:
            raise CheckError(
                "failover.no_cut",
                f"the power was not cut within {OPERATOR_SECONDS / 60:g} minutes",
                "run the test again when you are at the host",
            )
        with trio.move_on_after(POLL_LIMIT_SECONDS), contextlib.suppress(NovaCronError, CheckError):
            confirmed, seen_at = await _confirmed_writes(guest), now
        if seen_at == now and now - checked_at > RECHECK_SECONDS:
            # One that did not finish is repeated in the next round.
            with trio.move_on_after(3 * POLL_LIMIT_SECONDS), contextlib.suppress(NovaCronError):
                await _require_still_harmless(run, guest.host)
                checked_at = now
        elif seen_at != now:
            with trio.move_on_after(2 * POLL_LIMIT_SECONDS), contextlib.suppress(NovaCronError):
                vm: responses.Vm = await run.calls.call("vm.read", vm=guest.name)
                hosts = [
                    host for host in run.hosts if host.name == vm.get("node", run.context.own.name)
                ]
                if vm["state"] == "running" and vm.get("taken_from") and hosts:
                    guest.host = hosts[0]
                    return confirmed, seen_at
                why = vm["why"] or f"it is {vm['state']}"
        await trio.sleep(PAUSE_SECONDS)
    raise CheckError(
        "failover.not_taken",
        f"no node took the guest over within {limit_seconds:g} s: {why}",
        "a host that was shut down keeps its VMs; otherwise see `novacron nodes` and `novacron cluster status`",
    )
