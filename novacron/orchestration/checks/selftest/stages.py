"""The order of a test's checks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, get_args

from novacron.orchestration.checks.selftest import (
    backups,
    boots,
    growth,
    migrations,
    networks,
    pools,
)
from novacron.orchestration.checks.selftest.clones import check_clone
from novacron.orchestration.checks.selftest.fsync import FsyncTimer
from novacron.orchestration.checks.selftest.guests import Guests
from novacron.orchestration.checks.selftest.host_loads import HostLoads
from novacron.orchestration.checks.selftest.paths import check_paths
from novacron.orchestration.checks.selftest.power_cut import check_power_cut
from novacron.orchestration.checks.selftest.requests import GUESTLESS_PARTS, Part, RunClusterTest
from novacron.orchestration.checks.selftest.run import Run
from novacron.orchestration.checks.selftest.speed import check_speed
from novacron.orchestration.checks.selftest.voters import check_fsync

if TYPE_CHECKING:
    from novacron import responses

__all__ = ["Run", "run_stages"]

GUESTLESS_CHECKS: Final = ("fsync", "locks", "fence", "path")
NO_ROOM_CODES: Final = ("room.", "node.cordoned")


async def run_stages(
    run: Run, request: RunClusterTest, fsync: FsyncTimer, host_loads: HostLoads
) -> list[responses.TestedHost]:
    """Run what *request* asks for, and return the hosts that took part."""
    run.results.announce("asking the nodes")
    await run.survey(uses_guests=request.uses_guests)
    guests, surveyed = Guests(run), len(run.results.checks)
    if request.clone:
        await check_clone(run, guests, request.clone)
    elif request.power_cut:
        await check_power_cut(run, guests, request.power_cut)
    elif request.speed:
        if await _import_guest(run, guests):
            await check_speed(run, guests, host_loads)
    else:
        await _run_parts(run, guests, {*(request.only or get_args(Part))}, fsync)
    _require_some_guest(run, run.results.checks[surveyed:], request)
    return run.described


def _require_some_guest(
    run: Run, checks: Sequence[responses.ClusterCheck], request: RunClusterTest
) -> None:
    """A test that found no room anywhere has proved nothing, so it must not pass."""
    if not request.uses_guests:
        return
    checks = [one for one in checks if one["check"] not in GUESTLESS_CHECKS]
    lacks_room = not run.hosts or any(one["code"].startswith(NO_ROOM_CODES) for one in checks)
    if lacks_room and all(one["status"] == "left_out" for one in checks):
        run.results.check("node").end(
            "failed",
            "test.no_guest",
            "no guest could be tried on any host",
            "remove the reasons for which the checks were left out",
        )


async def _import_guest(run: Run, guests: Guests) -> bool:
    """Return whether guests can be created."""
    if not run.hosts:
        return False
    run.results.announce("importing the guest")
    with run.results.check("boot", run.context.own.name):
        await guests.import_guest()
        return True
    return False


async def _run_parts(run: Run, guests: Guests, parts: set[str], fsync: FsyncTimer) -> None:
    check = run.results.check
    # Before any guest of the test loads the disks.
    if "fsync" in parts:
        with check("fsync"):
            await check_fsync(run, fsync)
    if "locks" in parts:
        await pools.check_locks(run)
        await pools.check_fences(run)
    if "paths" in parts:
        with check("path"):
            await check_paths(run)
    if parts <= GUESTLESS_PARTS or not await _import_guest(run, guests):
        return
    if "boot" in parts:
        await boots.check_boots(run, guests)
    if "growth" in parts:
        with check("growth"):
            await growth.check_growth(run, guests)
    if "pools" in parts:
        await pools.check_pools(run, guests)
    if "backups" in parts:
        with check("backup"):
            await backups.check_backups(run, guests)
    sound = None
    if "networks" in parts:
        with check("network"):
            sound = await networks.check_networks(run, guests)
    if "migration" in parts:
        with check("migration"):
            await migrations.check_migrations(run, guests, sound)
