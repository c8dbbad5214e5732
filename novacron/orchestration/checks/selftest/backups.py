"""Backs a guest up to every target, restores it on another host, and compares the contents."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING

from novacron.errors import NovaCronError
from novacron.orchestration.checks.selftest.guests import (
    PATTERN_MIB,
    SMALL_MEMORY_BYTES,
    Guest,
    Guests,
    Pattern,
)
from novacron.orchestration.checks.selftest.records import RUNS, RunRecord
from novacron.orchestration.checks.selftest.results import Check, CheckError, LeftOutError
from novacron.orchestration.checks.selftest.run import Run
from novacron.orchestration.nodes.status import HostStatus
from novacron.record import Record
from novacron.vm.storage.pool import LOCAL

if TYPE_CHECKING:
    from novacron import responses


class _Target(Record):
    name: str
    kind: str


async def check_backups(run: Run, guests: Guests) -> None:
    """Each target is tried with the pool ``local``, and each other pool with one target."""
    found: responses.BackupTargetList = await run.calls.read("backup.target.list")
    if not found["targets"]:
        run.results.check("backup").end("left_out", "backup.none", "there is no backup target")
    sound = []
    for one in found["targets"]:
        scheme = one["location"].partition(":")[0]
        target = _Target(one["name"], scheme if scheme in ("s3", "sftp") else "directory")
        run.results.announce(f"backing up to {target.name}, and restoring", len(run.hosts))
        with run.results.check("backup", subject=target.name, kind=target.kind) as check:
            await _check_target(run, guests, check, target)
            sound.append(target)
    for pool, hosts in (await _other_pools(run) if sound else {}).items():
        run.results.announce(f"backing up from pool {pool}, and restoring into it")
        with run.results.check("backup", subject=sound[0].name, kind=sound[0].kind) as check:
            await _check_pool(run, guests, check, sound[0], pool, hosts)


async def _other_pools(run: Run) -> dict[str, list[HostStatus]]:
    """Return the hosts of each usable pool but ``local``. The part "pools" reports the rest."""
    users: dict[str, list[HostStatus]] = {}
    for host in run.hosts:
        with contextlib.suppress(NovaCronError):
            for pool in await run.pools_of(host):
                if pool["name"] != LOCAL and not pool["why"]:
                    users.setdefault(pool["name"], []).append(host)
    return users


async def _check_target(run: Run, guests: Guests, check: Check, target: _Target) -> None:
    def with_target(old: RunRecord | None) -> RunRecord | None:
        return old and old.model_copy(update={"targets": (*old.targets, target.name)})

    # This node must be able to delete what the test stores.
    check.step = f"listing on {run.context.own.name}"
    await run.calls.read("backup.list", target=target.name)
    await (await run.context.cluster.start()).update(RUNS, run.project, with_target)
    source = await _host_with_room(run, run.hosts, LOCAL)
    async with guests.using_resident(source) as guest:
        check.step = f"backup on {source.name}"
        backup, patterns = await _back_up_twice(guest, target)
    readers: list[HostStatus] = []

    async def find_backup(host: HostStatus) -> None:
        with run.results.check("backup", host.name, subject=target.name, kind=target.kind):
            found = await run.calls.read("backup.list", at=host.id, target=target.name)
            if all(one["id"] != backup for one in found["backups"]):
                raise CheckError(
                    "backup.unseen",
                    f"the host does not see the backup that {source.name} has just made",
                    "give all hosts the same storage at the target's location",
                )
            readers.append(host)

    await run.for_each(run.hosts, find_backup)
    others = [host for host in run.hosts if host in readers and host != source]
    host = await _host_with_room(run, [*others, source], LOCAL)
    if host == source:
        run.results.note_unproved("the restore of a backup on another host")
    check.step = f"restore on {host.name}"
    # The restored VM needs the guest's kernel there, which a resident brings along.
    await guests.resident(host)
    await _restore(run, guests, host, LOCAL, target, backup, patterns)
    check.passed(
        f"the contents are right after two backups on {source.name} and a restore on {host.name}"
    )


async def _check_pool(
    run: Run, guests: Guests, check: Check, target: _Target, pool: str, hosts: Sequence[HostStatus]
) -> None:
    host = await _host_with_room(run, hosts, pool)
    check.step = f"backup from pool {pool} on {host.name}"
    async with guests.temporary("backup", host, pool=pool) as guest:
        backup, patterns = await _back_up_twice(guest, target)
    check.step = f"restore into pool {pool} on {host.name}"
    await _restore(run, guests, host, pool, target, backup, patterns)
    check.passed(f"the contents are right after two backups from pool {pool} and a restore into it")


async def _back_up_twice(guest: Guest, target: _Target) -> tuple[str, list[Pattern]]:
    """Return the second backup and its contents. A restore must put it on top of the first."""
    patterns = [await guest.write(0), await guest.write(PATTERN_MIB)]
    await guest.task("backup.create", target=target.name)
    patterns[0] = await guest.write(0)
    made: responses.BackupResult = await guest.task("backup.create", target=target.name)
    return made["backup"]["id"], patterns


async def _restore(
    run: Run,
    guests: Guests,
    host: HostStatus,
    pool: str,
    target: _Target,
    backup: str,
    patterns: Sequence[Pattern],
) -> None:
    await run.require_room(host, SMALL_MEMORY_BYTES, 1)
    restored = Guest(run, guests.new_name("restored"), host)
    try:
        await run.calls.task(
            "backup.restore",
            at=host.id,
            target=target.name,
            source=backup,
            name=restored.name,
            pool=pool,
        )
        await restored.task("vm.start")
        await restored.wait_booted()
        await restored.verify(*patterns)
    except (CheckError, NovaCronError):
        await restored.delete()
        raise
    await restored.delete()


async def _host_with_room(run: Run, hosts: Sequence[HostStatus], pool: str) -> HostStatus:
    for host in hosts[:-1]:
        with contextlib.suppress(LeftOutError):
            await run.require_room(host, SMALL_MEMORY_BYTES, 1)
            await run.require_space(host, pool)
            return host
    return hosts[-1]  # Creating its guest will say what it lacks.
