"""Snapshots, restores, resizes and moves a guest's disk in every pool, and tests its fence."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from novacron.cluster.fence.core import HEARTBEAT_SECONDS, LEASE_SECONDS, TAKEOVER_MARGIN_SECONDS
from novacron.orchestration.checks.selftest.guests import (
    DISK_MIB,
    STORAGE_REMEDY,
    Guest,
    Guests,
    Pattern,
)
from novacron.orchestration.checks.selftest.migrations import migrate
from novacron.orchestration.checks.selftest.results import Check, CheckError, LeftOutError
from novacron.orchestration.checks.selftest.run import Run, listed
from novacron.orchestration.nodes.status import HostStatus
from novacron.orchestration.storage.component import Storage
from novacron.units import MIB
from novacron.vm.storage.pool import LOCAL

if TYPE_CHECKING:
    from novacron import responses

SNAPSHOT: Final = "test"
FILLED_MIB: Final = 8
FAIL_OVER_SECONDS: Final = LEASE_SECONDS + TAKEOVER_MARGIN_SECONDS + HEARTBEAT_SECONDS
"""From a host's loss until another node has taken its VMs over."""
FENCES: Final = {
    "locks": "the next host waits for the lost host's NFS locks",
    "watchdog": "the next host waits for the lost host's watchdog",
    "storage": "the storage rejects the lost host's writes",
}


async def check_locks(run: Run) -> None:
    pools = run.orchestration.host.pools.all()
    shared = [pool for pool in pools if pool.shared and pool.capabilities.on_file_system]
    run.results.announce("trying file locks in shared pools", len(shared))
    if not shared:
        run.results.check("locks").end("left_out", "locks.no_pool", "there is no shared directory")
    for pool in shared:
        with run.results.check("locks", subject=pool.name) as check:
            storage = await run.orchestration.feature(Storage).use()
            report = await storage.pool_locks.probe(pool.name)
            outcomes = {one["result"] for one in report.results}
            # The gravest warning is the first. That of a fault has a cause, a risk and a remedy.
            warning = next(iter(report.warnings(pool.name, str(pool.path))), "")
            cause, _, rest = warning.partition(". ")
            if faults := sorted(outcomes & {"local", "unsupported"}):
                risk, _, remedy = rest.partition(". ")
                raise CheckError(f"locks.{faults[0]}", f"{cause}. {risk}", remedy)
            if passed := [one["node"] for one in report.results if one["result"] == "passed"]:
                check.passed(f"a lock on one host stops the others: {listed(passed)}")
            if warning:
                untested = run.results.check("locks", subject=pool.name)
                untested.end("left_out", "locks.untested", cause)
        run.results.advance()


async def check_fences(run: Run) -> None:
    """Name what keeps a lost host's writes out of each shared pool, and how long that takes."""
    storage = await run.orchestration.feature(Storage).use()
    for pool in run.orchestration.host.pools.all() if run.context.peers.all_nodes() else ():
        if not pool.shared or pool.why_no_failover():
            continue
        with run.results.check("fence", subject=pool.name) as check:
            fencing = storage.pools.fences.of_pool(pool)
            if fencing.kind == "none":
                check.end("warning", "fence.none", fencing.danger, fencing.remedy)
                continue
            check.figures["seconds"] = seconds = FAIL_OVER_SECONDS + fencing.seconds
            check.passed(f"{FENCES[fencing.kind]}; a fail-over takes up to {seconds:.0f} s")


async def check_pools(run: Run, guests: Guests) -> None:
    """A local pool is tested on each host that has it, and a shared one once for all."""
    pools: dict[str, list[responses.Pool]] = {}
    for host in run.hosts:
        with run.results.check("pool", host.name):
            pools[host.id] = await run.pools_of(host)
    hosts = [host for host in run.hosts if host.id in pools]
    users: dict[str, list[HostStatus]] = {}
    for host in hosts:
        for pool in pools[host.id]:
            if pool["shared"]:
                users.setdefault(pool["name"], []).append(host)

    async def check_on(host: HostStatus) -> None:
        own = pools[host.id]
        for index, pool in enumerate(own):
            sharing = users[pool["name"]] if pool["shared"] else [host]
            if sharing[0] == host:
                others = [
                    one["name"] for one in (*own[index + 1 :], *own[:index]) if not one["why"]
                ]
                await _check_pool(run, guests, pool, sharing, others)

    run.results.announce("snapshotting, restoring, resizing and moving disks", len(hosts))
    await run.for_each(hosts, check_on)


async def _check_pool(
    run: Run,
    guests: Guests,
    pool: responses.Pool,
    hosts: Sequence[HostStatus],
    other_pools: Sequence[str],
) -> None:
    name, host = pool["name"], hosts[0]
    kind = f"{'shared' if pool['shared'] else 'local'} {pool.get('driver', 'directory')}"
    with run.results.check("pool", host.name, subject=name, kind=kind) as check:
        is_residents = name == LOCAL and not pool["shared"]
        using = (
            guests.using_resident(host)
            if is_residents
            else guests.temporary("pool", host, pool=name)
        )
        async with using as guest:
            patterns = [await _snapshot_and_restore(check, guest)]
            check.step = "resize"
            await guest.task("vm.disk.resize", disk="root", grow_bytes=DISK_MIB * MIB)
            patterns.append(await guest.write(DISK_MIB))
            await guest.verify(*patterns)
            with run.results.check("move", host.name, subject=name, kind=kind) as move:
                await _move_and_back(run, move, guest, patterns, name, other_pools)
            # After a failed move, the disk may be in the other pool.
            for other in () if move.has_failed else hosts[1:]:
                with run.results.check(
                    "pool", guest.host.name, other.name, subject=name, kind=kind
                ) as visit:
                    await _visit(run, visit, guest, patterns, other)
                if visit.has_failed and guest.host == other:
                    break  # The damage would be blamed on the next host too.
        if is_residents and move.has_failed:
            await guests.discard_resident(host)
        check.passed("the contents are right after a snapshot, a restore and a resize")


async def _snapshot_and_restore(check: Check, guest: Guest) -> Pattern:
    check.step = "snapshot"
    earlier = await guest.write(0)
    checksum = await guest.shell(f"memory fill {FILLED_MIB} random >/dev/null && memory check")
    await guest.task("vm.snapshot", name=SNAPSHOT)
    await guest.write(0)
    await guest.shell(f"memory fill {FILLED_MIB} random")
    check.step = "restore"
    await guest.task("vm.restore", snapshot=SNAPSHOT)
    await guest.verify(earlier)
    if await guest.shell("memory check || true") != checksum:
        raise CheckError(
            "snapshot.wrong_memory", "the memory differs from that of the snapshot", STORAGE_REMEDY
        )
    check.step = "deleting the snapshot"
    await guest.task("vm.snapshot.delete", snapshot=SNAPSHOT)
    await guest.verify(earlier)
    return earlier


async def _move_and_back(
    run: Run,
    check: Check,
    guest: Guest,
    patterns: list[Pattern],
    pool: str,
    others: Sequence[str],
) -> None:
    if not others:
        raise LeftOutError("pool.only_one", "the host has no other pool to move a disk to")
    await run.require_space(guest.host, others[0])
    for target in (others[0], pool):
        check.step = f"move to {target}"
        await guest.task("vm.disk.move", disk="root", pool=target)
        await guest.verify(*patterns)
        patterns[0] = await guest.write(0)
    check.passed(f"the contents are right after a move to {others[0]} and back")


async def _visit(
    run: Run, check: Check, guest: Guest, patterns: list[Pattern], host: HostStatus
) -> None:
    """The disk stays in its shared pool, so *host* must read what the last one has just written."""
    await migrate(run, guest, host)
    await guest.verify(*patterns)
    patterns[0] = await guest.write(0)
    check.passed("after a migration, the guest reads what it wrote on the other host")
