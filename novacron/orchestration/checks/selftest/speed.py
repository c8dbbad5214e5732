"""Measures the CPU, the memory and each pool of every host, in a guest and outside it.

Only one load runs at a time in the whole cluster: hosts may share their storage and their links, and
production must keep running beside it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, get_args

from novacron.orchestration.checks.selftest import loads, speed_ratios
from novacron.orchestration.checks.selftest.guests import DISK, Guest, Guests
from novacron.orchestration.checks.selftest.host_loads import HostLoads
from novacron.orchestration.checks.selftest.loads import ComputeLoad, DiskLoad
from novacron.orchestration.checks.selftest.run import GUEST_DISK_BYTES, Run
from novacron.orchestration.checks.selftest.speed_network import check_network_speed
from novacron.orchestration.checks.selftest.speed_verdicts import (
    circumstances_of,
    guest_command,
    guest_rate,
    judge,
    merge,
    require_loads,
)
from novacron.units import MIB
from novacron.vm.storage.pool import LOCAL

if TYPE_CHECKING:
    from novacron import responses

MEMORY_BYTES: Final = 512 * MIB
"""The loads on memory take half of it. On the host they take no more than that."""
SPACE_BYTES: Final = GUEST_DISK_BYTES + loads.AREA_BYTES
"""For the guest's disk, and for the host's scratch space beside it."""
_READ_CPU_TICKS: Final = "awk '/^cpu /{print $2 + $4, $9}' /proc/stat"


async def check_speed(run: Run, guests: Guests, host_loads: HostLoads) -> None:
    measured: set[str] = set()
    for host in run.hosts:
        run.results.announce(f"measuring the CPU and the memory of {host.name}")
        with run.results.check("cpu-speed", host.name) as check:
            pools = [one for one in await run.pools_of(host) if one["name"] not in measured]
            size = {"memory_bytes": MEMORY_BYTES, "disk_bytes": loads.AREA_BYTES}
            async with guests.temporary("speed", host, **size) as guest:
                await require_loads(guest)
                await _check_compute(run, host_loads, guest)
                for pool in pools:
                    if await _check_pool(run, guests, host_loads, guest, pool) and pool["shared"]:
                        measured.add(pool["name"])
        if check.code == "guest.outdated":
            return  # Every host has the same guest.
    if measured and len(run.hosts) > 1:
        run.results.note_unproved("the speed of each shared pool on more than one host")
    with run.results.check("network-speed"):
        await check_network_speed(run, guests, host_loads)


async def _check_compute(run: Run, host_loads: HostLoads, guest: Guest) -> None:
    host, rounds = guest.host, []
    rates: dict[str, list[float]] = {load: [] for load in get_args(ComputeLoad)}
    before = await _read_cpu_ticks(guest)
    # In turns, so that a change of the host's other load hits both sides.
    for _ in range(loads.ROUNDS):
        rounds.append(await host_loads.compute(host))
        for load in get_args(ComputeLoad):
            rates[load].append(await guest_rate(guest, loads.compute_arguments(load)))
    ran, stolen = (
        now - then for now, then in zip(await _read_cpu_ticks(guest), before, strict=True)
    )
    theirs = merge(rounds)
    vm: responses.Vm = await run.calls.read("vm.read", vm=guest.name)
    seen = circumstances_of(host)._replace(
        stolen_share=stolen / max(1, ran + stolen),
        lacks_sha_ni="sha_ni" in host.cpu_features and "sha_ni" not in guest.facts["flags"].split(),
        has_huge_pages=theirs.has_huge_pages,
        numa_why=vm.get("numa_why", ""),
    )
    for subject in (speed_ratios.CPU, speed_ratios.HASHING, speed_ratios.MEMORY):
        judge(run.results.check(subject.check, host.name), subject, rates, theirs, seen)


async def _read_cpu_ticks(guest: Guest) -> tuple[int, int]:
    """Return for how long the guest has run, and for how long its host has kept it waiting."""
    found = await guest.match(_READ_CPU_TICKS, r"(\d{1,20}) (\d{1,20})")
    return int(found[1]), int(found[2])


async def _check_pool(
    run: Run, guests: Guests, host_loads: HostLoads, local_guest: Guest, pool: responses.Pool
) -> bool:
    """Return whether the guest's rates were measured."""
    name, host = pool["name"], local_guest.host
    kind = f"{'shared' if pool['shared'] else 'local'} {pool.get('driver', 'directory')}"
    run.results.announce(f"measuring pool {name} on {host.name}")
    with run.results.check("random-io", host.name, subject=name, kind=kind):
        await run.require_space(host, name, SPACE_BYTES)
        if name == LOCAL:
            await _check_disk(run, host_loads, local_guest, name, kind)
            return True
        # Not a second disk: a new VM's settings may depend on its pool.
        async with guests.temporary("speed", host, pool=name, disk_bytes=loads.AREA_BYTES) as guest:
            await _check_disk(run, host_loads, guest, name, kind)
            return True
    return False


async def _check_disk(run: Run, host_loads: HostLoads, guest: Guest, pool: str, kind: str) -> None:
    host = guest.host
    theirs = await host_loads.disk(host, pool, guest.name)
    await guest.shell(guest_command(loads.fill_arguments(DISK)))
    rates: dict[str, list[float]] = {load: [] for load in get_args(DiskLoad)}
    for load in get_args(DiskLoad) * loads.ROUNDS:
        rates[load].append(await guest_rate(guest, loads.disk_arguments(load, DISK)))
    seen = circumstances_of(host)._replace(is_cached=theirs.is_cached)
    remark = "the guest reads from the host's page cache" if seen.is_cached else ""
    for subject in (speed_ratios.RANDOM_IO, speed_ratios.SEQUENTIAL_IO):
        check = run.results.check(subject.check, host.name, subject=pool, kind=kind)
        judge(check, subject, rates, theirs, seen, remark)
