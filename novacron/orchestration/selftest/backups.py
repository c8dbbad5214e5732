"""Backs a guest up to every target, restores it on another host, and compares the contents."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING

from novacron.errors import NovaCronError
from novacron.orchestration.nodes.status import HostStatus
from novacron.orchestration.selftest.guests import PATTERN_MIB, SMALL_MEMORY_BYTES, Guest, Guests
from novacron.orchestration.selftest.records import RUNS, RunRecord
from novacron.orchestration.selftest.results import Check, CheckError, LeftOutError
from novacron.orchestration.selftest.run import Run
from novacron.vm.storage.pools import LOCAL

if TYPE_CHECKING:
    from novacron import responses


async def check_backups(run: Run, guests: Guests) -> None:
    found: responses.BackupTargetList = await run.calls.read("backup.target.list")
    if not found["targets"]:
        run.results.check("backup").end("left_out", "backup.none", "there is no backup target")
    for target in found["targets"]:
        name, scheme = target["name"], target["location"].partition(":")[0]
        kind = scheme if scheme in ("s3", "sftp") else "directory"
        run.results.announce(f"backing up to {name}, and restoring", len(run.hosts))
        with run.results.check("backup", subject=name, kind=kind) as check:
            await _check_target(run, guests, check, name, kind)


async def _check_target(run: Run, guests: Guests, check: Check, target: str, kind: str) -> None:
    def with_target(old: RunRecord | None) -> RunRecord | None:
        return old and old.model_copy(update={"targets": (*old.targets, target)})

    # This node must be able to delete what the test stores.
    check.step = f"listing on {run.context.own.name}"
    await run.calls.read("backup.list", target=target)
    await (await run.context.cluster.start()).update(RUNS, run.project, with_target)
    source = await _host_with_room(run, run.hosts)
    async with guests.using_resident(source) as guest:
        check.step = f"backup on {source.name}"
        patterns = [await guest.write(0), await guest.write(PATTERN_MIB)]
        await guest.task("backup.create", target=target)
        # The restore must then put an increment on top of the full backup.
        patterns[0] = await guest.write(0)
        made: responses.BackupResult = await guest.task("backup.create", target=target)
    backup = made["backup"]["id"]
    readers: list[HostStatus] = []

    async def find_backup(host: HostStatus) -> None:
        with run.results.check("backup", host.name, subject=target, kind=kind):
            found = await run.calls.read("backup.list", at=host.id, target=target)
            if all(one["id"] != backup for one in found["backups"]):
                raise CheckError(
                    "backup.unseen",
                    f"the host does not see the backup that {source.name} has just made",
                    "give all hosts the same storage at the target's location",
                )
            readers.append(host)

    await run.for_each(run.hosts, find_backup)
    others = [host for host in run.hosts if host in readers and host != source]
    host = await _host_with_room(run, [*others, source])
    check.step = f"restore on {host.name}"
    # The restored VM needs the guest's kernel there, which a resident brings along.
    await guests.resident(host)
    await run.require_room(host, SMALL_MEMORY_BYTES, 1)
    restored = Guest(run, guests.new_name("restored"), host)
    try:
        await run.calls.task(
            "backup.restore",
            at=host.id,
            target=target,
            source=backup,
            name=restored.name,
            pool=LOCAL,
        )
        await restored.task("vm.start")
        await restored.wait_booted()
        await restored.verify(*patterns)
    except (CheckError, NovaCronError):
        await restored.delete()
        raise
    await restored.delete()
    check.passed(
        f"the contents are right after two backups on {source.name} and a restore on {host.name}"
    )


async def _host_with_room(run: Run, hosts: Sequence[HostStatus]) -> HostStatus:
    for host in hosts[:-1]:
        with contextlib.suppress(LeftOutError):
            await run.require_room(host, SMALL_MEMORY_BYTES, 1)
            await run.require_space(host, LOCAL)
            return host
    return hosts[-1]  # Creating its guest will say what it lacks.
