"""Schedules on two nodes, whose calendar the test turns."""

import time
from types import SimpleNamespace

import pytest
import trio

from novacron.api.operations import response_models
from novacron.orchestration.availability.drains.requests import DrainNode
from novacron.orchestration.backups import core, creation, runner, verification_runner
from novacron.orchestration.backups.records import SCHEDULES, STATUS, Schedule
from novacron.orchestration.backups.requests import RestoreBackup, SetBackupSchedule
from novacron.orchestration.frame.requests import DeleteVm, EditVm
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.vm.backups.repository import Repository
from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError
from tests.orchestration.backups.nodes import back_up, disks, listed, migrate, restored
from tests.orchestration.qemu_host import create, do, until
from tests.orchestration.replicas import write
from tests.vm.backups.repositories import PASSWORD
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow


@pytest.fixture
def calendar(monkeypatch):
    found = SimpleNamespace(days=0, wall=lambda: time.time() + found.days * 86400)
    monkeypatch.setattr(runner, "clock", found)
    # verification_runner copies both constants on import, so it is imported above, before the
    # patches. Otherwise later tests would inherit the patched values.
    assert verification_runner.POLL_INTERVAL_SECONDS == runner.POLL_INTERVAL_SECONDS
    monkeypatch.setattr(runner, "POLL_INTERVAL_SECONDS", 0.05)
    monkeypatch.setattr(runner, "RETRY_SECONDS", 0.5)
    return found


async def set_schedule(parts, **more):
    in_twelve_hours = time.strftime("%H:%M", time.gmtime(time.time() + 12 * 3600))
    fields = {"name": "Nightly", "target": "vault", "at": in_twelve_hours, "time_zone": "utc"}
    return await parts.backups.schedules.set(SetBackupSchedule(**fields | more))


def count(parts, kind, state="done"):
    return sum((task["kind"], task["state"]) == (kind, state) for task in parts.tasks.list())


async def run_once(parts, retention="done"):
    before = count(parts, "backup.expire", retention)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(parts.backups.runner.controller.run)
        await until(lambda: count(parts, "backup.expire", retention) > before, "a scheduled run")
        await trio.sleep(0.2)
        nursery.cancel_scope.cancel()


async def test_a_schedule_catches_up_follows_its_vm_and_runs_once(members, a, b, calendar):
    vm = await create(a, "db")
    await create(a, "other", start=False)
    await back_up(a)
    response_models.BackupSchedule.model_validate(await set_schedule(b, vms=["DB"], keep_last=1))
    calendar.days = 3
    await run_once(a)
    assert count(a, "backup.create") == 2
    before = await listed(a)
    assert [(one["vm"], one["schedule"]) for one in before] == [("db", None), ("db", "nightly")]

    # As if the first node had been lost before it published the run.
    await migrate(a, "b")
    collections = members[1].service.collections
    await until(lambda: vm.id in collections.view(STATUS) and collections.view(STATUS)[vm.id].done)
    await collections.update(STATUS, vm.id, lambda _: None)
    await run_once(b)
    assert await listed(a) == before

    await write(b, "write -P 7 0 4k")
    calendar.days, members[1].has_quorum = 4, False
    await run_once(b, retention="failed")
    members[1].has_quorum = True
    # Beyond the partition, a live restore might have been reading the expired backup.
    *kept, without_quorum = await listed(a)
    assert (kept, without_quorum["incremental"]) == (before, True)
    calendar.days = 5
    await run_once(b)
    by_hand, latest = await listed(a)
    assert (by_hand, latest["incremental"]) == (before[0], True)
    assert await restored(a) == disks(b)


async def test_a_schedule_by_tag_covers_the_vms_that_have_it_at_the_time(members, a, calendar):
    assert (await set_schedule(a, tags=["prod"]))["problems"] == ["no VM has the tag prod"]
    # An older node reads only this field, where None means all VMs.
    assert members[0].service.collections.view(SCHEDULES)["nightly"].vms == {}
    await create(a, "db", start=False, tags=["eu", "prod"])
    await create(a, "other", start=False, tags=["eu"])
    calendar.days = 2
    await run_once(a)
    assert [one["vm"] for one in await listed(a)] == ["db"]
    assert (await a.backups.schedules.list())["schedules"][0]["problems"] == []


async def test_a_schedule_follows_a_vm_that_is_restored_or_renamed_but_no_copy(a, b):
    def named():
        return a.context.cluster.view(SCHEDULES)["nightly"].vms

    async def restore(parts, **more):
        request = RestoreBackup(target="vault", source="db", **more)
        return await do(parts, parts.backups.restores.restore, request)

    async def delete(parts, id):
        await do(parts, parts.vms.delete, DeleteVm(vm=id))
        await until(lambda: all(id not in one.context.cluster.view(VMS) for one in (a, b)))

    original = await create(a, "db", start=False)
    await set_schedule(a, vms=["db"])
    await back_up(a)
    await a.vms.edit(EditVm(vm="db", name="broken"))
    beside = await restore(a)
    assert "db gets no backups by schedule nightly" in beside["warning"]
    await until(lambda: named() == {original.id: "broken"})
    await delete(a, beside["vm"]["id"])
    await a.vms.edit(EditVm(vm="broken", name="db"))
    await until(lambda: named() == {original.id: "db"})
    await delete(a, original.id)
    assert (
        "drill gets no backups by schedule nightly" in (await restore(a, name="drill"))["warning"]
    )
    [schedule] = (await a.backups.schedules.list())["schedules"]
    assert schedule["problems"] == ["db: the cluster no longer has this VM"]

    first = (await restore(b))["vm"]["id"]
    await until(lambda: named() == {first: "db"})
    await delete(b, first)
    second = (await restore(a))["vm"]["id"]
    await until(lambda: named() == {second: "db"})
    await a.vms.edit(EditVm(vm="db", name="sql"))
    await until(lambda: named() == {second: "sql"})


async def test_a_failed_backup_is_shown_and_retried(a, calendar, tmp_path, nursery, caplog):
    await create(a, "db", start=False)
    await set_schedule(a, all=True)
    (tmp_path / "vault").rename(tmp_path / "unmounted")
    calendar.days = 2
    nursery.start_soon(a.backups.runner.controller.run)
    await until(lambda: runner._failed.values == {("db", "vault"): 1})
    assert runner._overdue.values["db", "nightly"] < 3600
    calendar.days = 3
    await until(lambda: runner._overdue.values["db", "nightly"] >= 86400)
    [schedule] = (await a.backups.schedules.list())["schedules"]
    assert "mounted" in schedule["problems"][0]
    (tmp_path / "unmounted").rename(tmp_path / "vault")
    await until(lambda: runner._latest.values and count(a, "backup.expire"))
    assert runner._failed.values == runner._overdue.values == {}
    stored = b"".join(
        path.read_bytes() for path in a.pools.get("local").path.parent.glob("state.db*")
    )
    assert b"backup.create" in stored
    assert PASSWORD[:13].encode() not in stored + caplog.text.encode()


async def test_a_paused_schedule_does_nothing_until_it_is_resumed(a, calendar, tmp_path, nursery):
    await create(a, "db", start=False)
    await set_schedule(a, all=True)
    (tmp_path / "vault").rename(tmp_path / "unmounted")
    calendar.days = 2
    nursery.start_soon(a.backups.runner.controller.run)
    await until(lambda: runner._failed.values and runner._overdue.values)
    assert (await a.backups.schedules.set_paused("Nightly", True))["problems"] == []
    await until(
        lambda: not (runner._failed.values or runner._overdue.values or a.tasks.unfinished())
    )
    edited = await set_schedule(a, all=True, keep_last=1)
    assert (edited["paused"], edited["all"], edited["keep_last"]) == (True, True, 1)

    # As after a restart, which resumes a retention.
    task = await a.tasks.enqueue(runner.RetentionTask(schedule="nightly"), "nightly")
    assert (await a.tasks.wait_ended(task.id)).result == {"deleted": []}
    (tmp_path / "unmounted").rename(tmp_path / "vault")
    tasks, runs = len(a.tasks.list()), a.backups.runner.controller.status()["runs"]
    await until(lambda: a.backups.runner.controller.status()["runs"] > runs + 2)
    assert len(a.tasks.list()) == tasks

    await a.backups.schedules.set_paused("nightly", False)
    await until(lambda: count(a, "backup.create") == 1)


def test_an_older_node_reads_a_paused_schedule_as_one_without_vms_and_retention():
    times = {"at": "02:00", "time_zone": "UTC", "since": 1.0}
    for selection in ({"vms": None}, {"vms": {"1": "db"}, "tags": ("prod",)}):
        paused = Schedule(name="n", target="t", keep_daily=7, paused=True, **times | selection)
        stored = SCHEDULES.put("n", paused).value
        as_read_before = Schedule.model_validate_json(stored)
        assert not as_read_before.covers("1", "db", ["prod"])
        assert core.retention_rules(as_read_before) == []
        assert SCHEDULES.decode(stored) == paused


async def test_a_slow_vm_holds_up_no_other_and_a_drain_cancels_its_backup(
    a, b, calendar, nursery, monkeypatch
):
    store = Repository.store

    async def stall_db(*arguments):
        if "vm=db" in arguments[-1]:
            await trio.sleep_forever()
        return await store(*arguments)

    monkeypatch.setattr(Repository, "store", stall_db)
    for name in ("db", "web"):
        await create(a, name, start=False)
    await set_schedule(a, all=True)
    nursery.start_soon(a.backups.runner.controller.run)
    for calendar.days in (1, 2):
        await until(lambda: count(a, "backup.create") == calendar.days)
    await until(lambda: vm_named(a.inventory, "db").snapshots)
    assert sorted((await do(a, a.drains.drain, DrainNode()))["moved"]) == ["db", "web"]
    assert vm_named(b.inventory, "db").snapshots == ()


async def test_a_retention_that_waits_for_a_lock_is_not_started_again(
    a, calendar, nursery, monkeypatch
):
    unlocked = trio.Event()
    monkeypatch.setattr(Repository, "delete", lambda *arguments, **options: unlocked.wait())
    await create(a, "db", start=False)
    await set_schedule(a, all=True, keep_last=1)
    nursery.start_soon(a.backups.runner.controller.run)
    for calendar.days in (1, 2, 3):
        await until(lambda: count(a, "backup.create") == calendar.days)
        await until(lambda: count(a, "backup.expire", "running"))
    assert sum(task["kind"] == "backup.expire" for task in a.tasks.list()) == 1
    unlocked.set()
    await until(lambda: count(a, "backup.expire") >= 2)


async def test_a_clock_that_was_ahead_does_not_date_later_backups(a, calendar, monkeypatch):
    monkeypatch.setattr(creation, "clock", calendar)
    await create(a, "db", start=False)
    await set_schedule(a, all=True, keep_last=1)
    for calendar.days in (400, 1):
        await run_once(a)
    assert [round((one["created_at"] - time.time()) / 86400) for one in await listed(a)] == [1, 400]


async def test_what_cannot_work_is_refused(a):
    for fields, error in (
        ({}, VmInvalidError),
        ({"all": True, "time_zone": "../Berlin"}, VmInvalidError),
        ({"all": True, "target": "other"}, VmNotFoundError),
        ({"vms": ["nothing"]}, VmNotFoundError),
    ):
        with pytest.raises(error):
            await set_schedule(a, **fields)
    await set_schedule(a, all=True)
    with pytest.raises(VmConflictError, match="in use by schedule nightly"):
        await a.backups.targets.remove("vault")
    await a.backups.schedules.delete("NIGHTLY")
    await a.backups.targets.remove("vault")
    assert await a.backups.targets.list() == {"targets": []}
