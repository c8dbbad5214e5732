"""Before anything moves an operator sees whether it fits, part by part, and how long it takes."""

import math

import pytest
import trio

from novacron.dwcp.pba.forecasts import Band
from novacron.orchestration.migration import disk_copies
from novacron.orchestration.migration.disk_copies import PastCopy, hosts_rate
from novacron.orchestration.migration.forecast import (
    SETUP_SECONDS,
    SWITCHOVER_SECONDS,
    MigrationLoad,
    estimate_duration,
    forecast,
    switchover_seconds,
)
from novacron.orchestration.migration.requests import MigrateVm
from novacron.units import GIB, TIB
from novacron.vm.errors import VmConflictError
from novacron.vm.storage.disk_survey import DiskSurvey
from tests.orchestration.qemu_host import (
    MIB,
    boot_with_disk,
    create,
    disk_path,
    ended,
    shell,
    state,
)
from tests.vm_names import vm_named


def wrong(plan):
    return {check["part"]: check for check in plan["checks"] if not check["fits"]}


async def plan_while_writing(parts, **more):
    """A dry run that saw the guest write, and the link carry clearly more than that.

    A busy host may not run the guest during its measurement, or stall the probe of the link.
    """
    for _ in range(10):
        plan = await parts.migration.dry_run(MigrateVm(vm="web", to="b", **more))
        if MIB < plan["written_bytes_per_second"] < plan["link_bytes_per_second"] / 2:
            return plan
    raise AssertionError(f"no dry run measured the guest's writes and a faster link: {plan}")


@pytest.mark.slow
async def test_a_busy_guest_is_measured(hosts):
    async with hosts[0].running() as a, hosts[1].running():
        await boot_with_disk(a)
        await shell(
            a, "memory fill 32; memory dirty 2000; dd if=/dev/urandom of=/mnt/x bs=1M count=8; sync"
        )
        plan = await plan_while_writing(a)
        assert plan["fits"]
        assert [check["part"] for check in plan["checks"]] == [
            "node",
            "processor",
            "memory",
            "disks",
            "network",
        ]
        assert 32 * MIB < plan["memory_bytes"] < 256 * MIB
        assert 8 * MIB < plan["disk_bytes"] < 64 * MIB
        assert 0 < plan["seconds_low"] < plan["seconds"]
        assert plan["downtime_seconds"] > 0
        slow = await plan_while_writing(a, limit_bps=MIB // 256)
        assert slow["seconds"] is None


async def test_everything_that_does_not_fit_is_named_at_once(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")
        b.admission.capacity.memory_limit_bytes = 32 * MIB
        await b.admission.cordon.set("new disks")
        plan = await a.migration.dry_run(MigrateVm(vm="web", to="b"))
        assert not plan["fits"]
        assert wrong(plan).keys() == {"node", "memory"}
        assert "new disks" in wrong(plan)["node"]["why"]
        assert plan["seconds"] is None


async def test_one_that_is_not_to_run_there_needs_no_memory_there(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web", start=False)
        await create(a, "db")
        b.admission.capacity.memory_limit_bytes = a.admission.capacity.memory_limit_bytes = 64 * MIB
        await create(b, "own")
        plan = await a.migration.dry_run(MigrateVm(vm="db", to="b", offline=True))
        assert wrong(plan).keys() == {"memory"}
        assert (await a.migration.dry_run(MigrateVm(vm="web", to="b")))["fits"]
        with pytest.raises(VmConflictError, match="web to b within"):
            await a.migration.migrate(MigrateVm(vm="web", to="b", deadline_seconds=0.1), "test")
        task = await a.migration.migrate(MigrateVm(vm="web", to="b", deadline_seconds=3600), "test")
        await ended(a, task)
        promise = (await a.tasks.wait_ended(task.id)).result["promise"]
        assert promise["promised"]
        assert 0 < promise["early_seconds"] < 3600
        assert state(b, "web")["state"] == "stopped"


@pytest.mark.parametrize(
    ("memory", "written", "seconds", "downtime"),
    [
        (0, 0, 1, 0),
        (1000, 0, 11, SWITCHOVER_SECONDS),
        (1000, 50, 21, 0.1 + SWITCHOVER_SECONDS),
        (1000, 100, None, 0.4),
    ],
)
def test_what_is_written_meanwhile_is_sent_again(memory, written, seconds, downtime):
    found = forecast(memory, 0, 100, written, 0.4)
    assert found.seconds == (None if seconds is None else seconds - 1 + SETUP_SECONDS)
    assert found.downtime_seconds == pytest.approx(downtime)


def test_a_range_follows_the_link_the_packed_memory_and_the_limit():
    load, link = MigrationLoad(files=1000, memory=4000, packed=1000), Band(50, 100, 200)
    low, likely, high = estimate_duration(load, link)
    assert low < 10 < 20 < likely < 22 < 40 < high
    assert estimate_duration(load, link, limit=10)[1] == pytest.approx(likely + 90)
    assert estimate_duration(load, link, written=300)[2] is None


def test_an_estimate_follows_the_data_its_compression_and_its_tables():
    def likely(disk, link=100 * MIB):
        load = MigrationLoad(disk.packed_bytes, 0, 0, (disk,))
        return estimate_duration(load, Band(link, link, link))[1]

    dense = DiskSurvey(100 * GIB, 100 * GIB, 0, 100 * GIB)
    assert likely(dense) == pytest.approx(1024, rel=0.01)
    assert likely(dense._replace(packed_bytes=50 * GIB)) == pytest.approx(512, rel=0.01)
    # A link is of no use beyond what the hosts can copy.
    assert likely(dense, 100 * GIB) == pytest.approx(likely(dense, 10 * GIB))
    scattered = DiskSurvey(GIB, GIB, 0, 8 * TIB)
    assert likely(scattered) > 5 * likely(scattered._replace(mapped_bytes=GIB))


def test_an_estimate_follows_the_fastest_copy_that_the_hosts_limited():
    disk = DiskSurvey(10 * GIB, 5 * GIB, 0, 10 * GIB)
    slow, slower = PastCopy((disk,), 200.0), PastCopy((disk,), 400.0)
    rate = hosts_rate([slower, slow], GIB)
    assert rate == pytest.approx(10 * GIB / 200, rel=0.01)
    assert hosts_rate([slow], 30 * MIB) is None, "the link needed that long"
    load, link = MigrationLoad(disk.packed_bytes, 0, 0, (disk,)), Band(GIB, GIB, GIB)
    assumed = estimate_duration(load, link)
    low, likely, high = estimate_duration(load._replace(disk_rate=rate), link)
    assert low == assumed[0] < assumed[2] < likely < high
    assert likely == pytest.approx(200, rel=0.02)


@pytest.mark.slow
async def test_a_dry_run_knows_the_earlier_copies_to_its_destination(hosts, monkeypatch):
    monkeypatch.setattr(disk_copies, "MIN_DATA_BYTES", MIB)
    monkeypatch.setattr(disk_copies, "SURVEY_SECONDS", math.inf)
    async with hosts[0].running() as a, hosts[1].running() as b:
        for name in ("first", "second"):
            await create(a, name, disk_bytes=64 * MIB, start=False)
            path = disk_path(a, vm_named(a.inventory, name).disks[0])
            await trio.run_process(["qemu-io", "-c", "write -q -P 1 0 4M", path])
        await ended(a, await a.migration.migrate(MigrateVm(vm="first", to="b"), "test"))
        assert vm_named(b.inventory, "first")
        [copies] = a.migration._copies._past.values()
        assert [disk.data_bytes // MIB for copy in copies for disk in copy.disks] == [4]
        copies[0] = copies[0]._replace(seconds=1000.0)
        plan = await a.migration.dry_run(MigrateVm(vm="second", to="b"))
        assert plan["seconds"] > 800
        monkeypatch.setattr(disk_copies, "REMEMBERED_SECONDS", 0)
        assert a.migration._copies.past(*a.migration._copies._past) == []


def test_the_switchover_counts_the_distance_and_stored_bitmaps():
    assert switchover_seconds(0.0, 0) == SWITCHOVER_SECONDS
    assert switchover_seconds(0.04, 0) == pytest.approx(SWITCHOVER_SECONDS + 0.1)
    assert switchover_seconds(0.0, 8 * TIB) > 2 * SWITCHOVER_SECONDS
