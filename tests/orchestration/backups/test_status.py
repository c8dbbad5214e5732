"""`backup status` and verification by schedule, on two nodes with real restic."""

import os
import time

import pytest
import trio

from novacron.api.operations import response_models
from novacron.cli.backups.status import as_text
from novacron.files.stored import new_id
from novacron.orchestration.backups import creation, targets, verification_runner
from novacron.orchestration.backups.records import SCHEDULES, VERIFICATIONS
from novacron.orchestration.backups.requests import ReadBackupStatus, RestoreBackup, VerifyBackup
from novacron.orchestration.backups.verification import VerifyTask
from novacron.orchestration.frame.controller import WHOLE
from novacron.orchestration.frame.requests import DeleteVm
from novacron.orchestration.nodes.vm_history.lines import LINES
from novacron.orchestration.projects.requests import CreateProject
from novacron.orchestration.storage.requests import RestoreTrashEntry
from novacron.parsing.project_names import TEST_PROJECT_MARK
from novacron.vm.backups.repository import Repository
from novacron.vm.errors import VmInvalidError, VmNotFoundError
from tests.orchestration.backups.nodes import back_up, listed
from tests.orchestration.backups.test_runner import calendar as calendar
from tests.orchestration.backups.test_runner import count, run_once, set_schedule
from tests.orchestration.qemu_host import create, disk_path, do, until
from tests.vm.backups.repositories import damage_largest_pack, shell

pytestmark = pytest.mark.slow


async def status(parts, source=None):
    found = await parts.backups.overview.read(ReadBackupStatus(source=source))
    response_models.BackupOverview.model_validate(found)
    return found


def damage(files):
    for file in files:
        file.chmod(0o600)
        file.write_bytes(bytes(file.stat().st_size))


async def hang(repository):
    await trio.sleep_forever()


def states(found):
    return {vm["name"]: vm["state"] for vm in found["vms"]}


def held(found, name="db"):
    """What the only target holds of a VM."""
    [[one]] = [vm["targets"] for vm in found["vms"] if vm["name"] == name]
    return one


async def verify(parts, source="db"):
    request = VerifyBackup(target="vault", source=source)
    return await parts.tasks.wait_ended((await parts.backups.verification.verify(request, "t")).id)


async def test_only_a_vms_own_backups_count_and_uncovered_vms_are_named(a, b):
    for name in ("db", "old"):
        await create(a, name, start=False, tags=["prod"])
    await back_up(a, "old")
    await back_up(a)
    await do(a, a.vms.delete, DeleteVm(vm="old"))
    await create(b, "old", start=False, tags=["prod"])
    restore = RestoreBackup(target="vault", source="db", name="copy")
    await do(a, a.backups.restores.restore, restore)
    await set_schedule(b, vms=["db", "old"])

    found = await status(b)
    assert states(found) == {"copy": "no backup", "db": "ok", "old": "no backup"}
    assert (found["ok"], found["uncovered"], found["problems"]) == (False, ["copy"], [])
    assert held(found)["last_good_backup"]["id"] == (await listed(a, "db"))[0]["id"]
    assert held(found)["last_verification"] is held(found, "old")["last_good_backup"] is None
    [target] = found["targets"]
    assert (target["backups"], target["free_bytes"] > 0) == (2, True)
    assert "no schedule covers copy" in as_text(found)
    assert (await status(b, "DB"))["ok"]
    assert (await status(b, "old"))["backups"] == []
    with pytest.raises(VmNotFoundError):
        await status(b, "nothing")

    await b.backups.schedules.set_paused("nightly", True)
    found = await status(b, "db")
    assert (states(found), found["uncovered"]) == ({"db": "unscheduled"}, ["db"])
    assert "only a paused schedule covers db" in as_text(found)


async def test_the_target_is_asked_and_records_never_stand_in_for_it(a, tmp_path, monkeypatch):
    vault = tmp_path / "vault"
    await create(a, "db", start=False)
    await set_schedule(a, all=True)
    await back_up(a)
    assert (await verify(a, None)).state == "done"
    assert held(await status(a))["last_verification"]["outcome"] == "intact"

    async def assert_unreachable():
        found = await status(a)
        assert (found["ok"], states(found)) == (False, {"db": "unknown"})
        assert held(found)["last_good_backup"] is held(found)["last_verification"] is None
        assert (found["targets"][0]["reachable"], found["targets"][0]["free_bytes"]) == (
            False,
            None,
        )
        assert "vault is unreachable from a" in as_text(found)

    vault.rename(tmp_path / "unmounted")
    await assert_unreachable()
    (tmp_path / "unmounted").rename(vault)
    with monkeypatch.context() as hanging:
        hanging.setattr(targets, "RESPONSE_SECONDS", 0.01)
        hanging.setattr(Repository, "uncached_index", hang)
        await assert_unreachable()

    with monkeypatch.context() as slow:
        slow.setattr("novacron.orchestration.backups.status.UNCACHED_SECONDS", 0.01)
        slow.setattr(Repository, "uncached_index", hang)
        found = await status(a)
        assert (found["ok"], found["targets"][0]["cached"]) == (True, True)
        assert "partly from the node's cache" in as_text(found)

    forget = "restic forget $(restic snapshots | grep {} | cut -c-8 | grep '^[0-9a-f]')"
    shell(vault, forget.format("qcow2$"))
    found = await status(a)
    assert (states(found), held(found)["last_good_backup"]) == ({"db": "damaged"}, None)
    assert held(found)["last_verification"]["backup_gone"]
    assert "intact (backup gone)" in as_text(found)
    shell(vault, forget.format("json$"))
    assert states(await status(a)) == {"db": "no backup"}


async def test_a_vm_that_comes_back_twice_keeps_its_backups_and_its_schedule(a):
    await create(a, "db", start=False, autostart="always")
    await set_schedule(a, vms=["db"])
    await back_up(a)
    await verify(a)
    before = held(await status(a))
    cluster = a.context.cluster

    def is_scheduled(vm_id):
        return [list(one.vms) for one in cluster.view(SCHEDULES).values()] == [[vm_id]]

    [entry] = (await do(a, a.vms.delete, DeleteVm(vm="db", trash=True)))["trash"]
    back = await do(a, a.trash.restore, RestoreTrashEntry(entry=entry["id"]))
    await until(lambda: is_scheduled(back["id"]), "the schedule's new VM")
    found = await status(a)
    assert (found["ok"], held(found, back["name"])) == (True, before)

    await do(a, a.vms.delete, DeleteVm(vm=back["name"]))
    await until(lambda: cluster.view(LINES), "the record of the deleted VM")
    again = await do(a, a.backups.restores.restore, RestoreBackup(target="vault", source="db"))
    await until(lambda: is_scheduled(again["vm"]["id"]), "the schedule's new VM")
    assert (held(await status(a)), again.get("warning")) == (before, None)
    assert a.inventory.get(again["vm"]["id"]).autostart == "always"

    request = RestoreBackup(target="vault", source="db", name="drill")
    drill = await do(a, a.backups.restores.restore, request)
    assert "drill does not start with its node" in drill["warning"]
    assert a.inventory.get(drill["vm"]["id"]).autostart == "last"


async def test_a_damaged_snapshot_file_is_seen_although_the_node_has_cached_it(a, tmp_path):
    await create(a, "db", start=False)
    await set_schedule(a, all=True)
    await back_up(a)
    assert (await status(a))["ok"]
    damage((tmp_path / "vault").glob("snapshots/*"))
    found = await status(a)
    assert (found["ok"], states(found)) == (False, {"db": "no backup"})
    assert "vault is damaged" in found["problems"][0]


async def test_a_schedule_does_not_verify_an_older_backup_in_place_of_an_unreadable_one(
    a, b, tmp_path
):
    vm = await create(a, "db", start=False)
    await set_schedule(a, all=True, verify="daily")
    await back_up(a)
    older = set((tmp_path / "vault").glob("snapshots/*"))
    await back_up(a)
    damage(set((tmp_path / "vault").glob("snapshots/*")) - older)
    # The other node has nothing in its cache, as after a migration.
    request = VerifyBackup(target="vault", source=vm.id)
    arguments = VerifyTask(id=new_id(), request=request, schedule="nightly", run_at=time.time())
    await b.tasks.wait_ended((await b.tasks.enqueue(arguments, "db", caller="t")).id)
    assert count(b, "backup.verify", "failed") == 1
    assert states(await status(b)) == {"db": "failed"}


async def test_a_schedule_does_not_verify_a_backup_from_a_clock_that_was_far_ahead(
    a, calendar, monkeypatch
):
    for module in (creation, verification_runner):
        monkeypatch.setattr(module, "clock", calendar)
    a.stop_work("verify backups by schedule")
    await create(a, "db", start=False)
    calendar.days = 1000
    await back_up(a)
    await set_schedule(a, all=True, verify="daily")
    calendar.days = 1
    await run_once(a)
    await a.backups.verification_runner._reconcile(WHOLE)
    [id] = [task["id"] for task in a.tasks.list() if task["kind"] == "backup.verify"]
    assert (await a.tasks.wait_ended(id)).result["backup"]["schedule"] == "nightly"


async def test_a_paused_schedule_does_not_verify(a, calendar, monkeypatch):
    for module in (creation, verification_runner):
        monkeypatch.setattr(module, "clock", calendar)
    a.stop_work("verify backups by schedule")
    await create(a, "db", start=False)
    await set_schedule(a, all=True, verify="daily")
    calendar.days = 1
    await run_once(a)
    for paused in (True, False):
        await a.backups.schedules.set_paused("nightly", paused)
        await a.backups.verification_runner._reconcile(WHOLE)
        assert any(task["kind"] == "backup.verify" for task in a.tasks.list()) != paused
    await until(lambda: not a.tasks.unfinished())


async def test_a_schedule_verifies_weekly_and_damage_stands_until_a_verification_passes(
    members, a, b, calendar, tmp_path, monkeypatch, nursery
):
    for module in (creation, verification_runner):
        monkeypatch.setattr(module, "clock", calendar)
    monkeypatch.setattr("novacron.vm.backups.index.MAX_CLOCK_SKEW_SECONDS", 30 * 86400)
    monkeypatch.setattr(verification_runner, "POLL_INTERVAL_SECONDS", 0.05)
    monkeypatch.setattr(verification_runner, "RETRY_SECONDS", 0.0)
    for parts in (a, b):
        parts.stop_work("verify backups by schedule")
    vm = await create(a, "db", start=False)
    (noise := tmp_path / "noise").write_bytes(os.urandom(2**20))
    fill = ["qemu-io", "-c", f"write -s {noise} 0 1M", disk_path(a, vm.disks[0])]
    await trio.run_process(fill, capture_stdout=True)
    await set_schedule(a, all=True, keep_last=1, verify="weekly")
    controller, failed = a.backups.verification_runner.controller, verification_runner._failed
    nursery.start_soon(controller.run)

    async def verifications_after(days, expected):
        calendar.days = days
        await run_once(a)
        runs = controller.status()["runs"]
        await until(lambda: controller.status()["runs"] > runs + 2)
        await until(lambda: not a.tasks.unfinished())
        assert (count(a, "backup.verify"), count(a, "backup.verify", "failed")) == expected

    await verifications_after(1, (1, 0))
    await until(lambda: [*verification_runner._verified.values] == [("db", "vault")])
    healthy = {path: path.read_bytes() for path in (tmp_path / "vault").glob("data/*/*")}
    damage_largest_pack(tmp_path / "vault")
    await verifications_after(7, (1, 0))
    await verifications_after(8, (1, 1))
    await until(lambda: failed.values == {("db", "vault"): 1})
    events = a.tasks.events.since(0, "vm", "db")
    outcomes = [one.data.get("backup_verification") for one in events]
    assert [*filter(None, outcomes)] == ["intact", "damaged"]
    assert "damaged" in (await a.backups.schedules.list())["schedules"][0]["problems"][0]

    # The next backup builds on the damaged one: it is not called good, and nothing expires.
    await verifications_after(9, (1, 2))
    assert len(await listed(a)) == 2
    shared = members[1].service.collections.view(VERIFICATIONS)
    await until(lambda: len(shared[f"vault/{vm.id}"].findings) == 3)
    found = await status(b)
    assert (states(found), held(found)["last_good_backup"]) == ({"db": "damaged"}, None)

    for path, content in healthy.items():
        if path.exists():
            path.chmod(0o600)
            path.write_bytes(content)
    assert (await verify(b)).state == "done"
    await until(lambda: not failed.values)
    assert (await status(a))["ok"]


async def test_the_guests_of_a_cluster_test_are_no_concern_of_schedules_or_the_status(a):
    project = "novacron-test-0a1b2c3d"
    with pytest.raises(VmInvalidError, match="no schedule backs them up"):
        await a.projects.create(CreateProject(name=project))
    await a.projects.create(
        CreateProject(name=project, description=TEST_PROJECT_MARK, allows=("user-network",))
    )
    guest, db = [await create(a, name, start=False) for name in (f"{project}_guest", "db")]
    await set_schedule(a, all=True)
    [schedule] = a.context.cluster.view(SCHEDULES).values()
    assert [schedule.covers(vm.id, vm.name, ()) for vm in (guest, db)] == [False, True]
    assert [*states(await status(a))] == ["db"]
