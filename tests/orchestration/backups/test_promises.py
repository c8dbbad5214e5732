"""What schedules and backups promise a VM, by the records of two nodes with real restic."""

from pathlib import Path

import pytest
import trio.testing

from novacron.files.stored import new_id
from novacron.orchestration.backups import last_backups, target_checks
from novacron.orchestration.backups.records import LAST_BACKUPS, STATUS, TARGETS
from novacron.orchestration.backups.requests import (
    GiveBackups,
    ListBackups,
    OfBackup,
    RestoreBackup,
    SetBackupSchedule,
)
from novacron.orchestration.frame.requests import DeleteVm
from novacron.orchestration.host.promises import Change
from novacron.orchestration.projects.requests import CreateProject, EditProject
from novacron.orchestration.promises.component import Promises
from novacron.pacing import clock
from novacron.vm.backups.repository import Repository
from novacron.vm.errors import VmConflictError
from tests.orchestration.backups.nodes import back_up
from tests.orchestration.backups.test_runner import set_schedule
from tests.orchestration.qemu_host import create, do, until
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow


async def faults(parts, vm):
    """Why each of the VM's promises does not hold, by kind."""
    promises = await parts.node[Promises].use()
    await until(lambda: promises.vms.get(vm.id), "the VM's record")
    checked = await promises.checker.check(promises.checker.scene(), promises.vms.get(vm.id))
    return {one.kind: one.why for one in checked.parts["backups"]}


async def effects(parts, change):
    plan = await (await parts.node[Promises].use()).planner.plan(change, bool)
    return {(one["outcome"], one["kind"], one["subject"]) for one in plan["effects"]}


async def recorded(parts, vm, created_at):
    def is_there():
        record = parts.context.cluster.view(LAST_BACKUPS).get(f"vault/{vm.id}")
        return record and record.created_at == created_at

    await until(is_there, "the record of the last backup")


async def test_another_node_knows_the_last_backup_until_it_is_deleted(a, b, monkeypatch):
    await create(a, "db", start=False)
    db = vm_named(a.inventory, "db")
    assert await faults(b, db) == {}
    await set_schedule(b, all=True)
    assert await faults(b, db) == {"schedule": "", "backup": "it has no backup in vault"}

    first, second = [(await back_up(a))["backup"] for _ in range(2)]
    await recorded(b, db, second["created_at"])
    assert await faults(b, db) == {"schedule": "", "backup": ""}
    with monkeypatch.context() as patch:
        later = clock.wall() + 2 * 86400
        patch.setattr(clock, "wall", lambda: later)
        assert "overdue" in (await faults(b, db))["schedule"]

    for backup, left, why in (
        (second, first["created_at"], ""),
        (first, 0, "it has no backup in vault"),
    ):
        request = OfBackup(target="vault", backup=backup["id"], prune=False)
        planned = await effects(b, await b.backups.targets.plan_delete(request, None))
        assert (("ends", "backup", "vault") in planned) == bool(why)
        await do(b, b.backups.targets.delete_backup, request)
        for parts in (a, b):
            await recorded(parts, db, left)
        assert await faults(a, db) == {"schedule": "", "backup": why}

    a.backups.schedules._library.update_status(db.id, lambda one: one.errors.update(vault="full"))
    await until(lambda: b.context.cluster.view(STATUS)[db.id].errors, "the failure's record")
    assert (await faults(b, db))["schedule"] == "its last backup to vault failed: full"
    await b.backups.schedules.set_paused("nightly", True)
    assert await faults(b, db) == {"schedule": "the schedule is paused"}


async def test_listings_find_what_has_happened_to_a_target_outside_novacron(a, b, monkeypatch):
    await create(a, "db", start=False)
    db, created_at = vm_named(a.inventory, "db"), (await back_up(a))["backup"]["created_at"]
    await set_schedule(a, all=True)
    await recorded(b, db, created_at)
    await until(lambda: db.id in b.context.cluster.view(STATUS), "the VM's status")
    await until(lambda: b.backups.schedules._library.schedules, "the schedule")
    vault = Path(b.context.cluster.view(TARGETS)["vault"].location.url)

    async def checked():
        assert await b.backups.target_checks.check([db.id]) == {}
        return (await faults(b, db))["backup"]

    moved = vault.rename(vault.with_name("moved"))
    assert await checked() == "b has found no repository in backup target vault"
    moved.rename(vault)
    hidden = (vault / "snapshots").rename(vault / "hidden")
    (vault / "snapshots").mkdir()
    assert await checked() == "it has no backup in vault"
    hidden.replace(vault / "snapshots")
    await a.backups.targets.list_backups(ListBackups(target="vault"))
    await recorded(b, db, created_at)
    assert (await faults(b, db))["backup"] == ""

    async def hang(repository):
        await trio.sleep_forever()

    monkeypatch.setattr(Repository, "index", hang)
    monkeypatch.setattr(target_checks, "CHECK_SECONDS", 0.01)
    assert await b.backups.target_checks.check([db.id]) == {"vault": "no result within 0.01 s"}
    assert await b.backups.target_checks.check([new_id()]) == {}
    assert (await faults(b, db))["backup"] == ""


async def test_a_listing_does_not_undo_a_backup_that_ends_meanwhile(a):
    await create(a, "db", start=False)
    db, library = vm_named(a.inventory, "db"), a.backups.schedules._library
    _, empty = await library.open(None, "vault")
    await recorded(a, db, (await back_up(a))["backup"]["created_at"])
    baseline = last_backups.Baseline(library.cluster, library.targets["vault"], "")
    [(key, correct)] = baseline.corrections(empty).items()
    old = library.cluster.view(LAST_BACKUPS)[key]
    newer = old.model_copy(update={"created_at": old.created_at + 1})
    assert (correct(old).created_at, correct(newer)) == (0, newer)


async def test_one_node_lists_a_target_in_each_interval(a, b, monkeypatch):
    listings = []

    async def note(checks, target):
        listings.append(target.name)

    async def poll():
        async with trio.open_nursery() as nursery:
            for parts in (a, b, a):
                nursery.start_soon(parts.backups.target_checks._list_if_due, "vault")
        return len(listings)

    await until(lambda: "vault" in b.context.cluster.view(TARGETS), "the target")
    monkeypatch.setattr(target_checks.TargetChecks, "_list", note)
    assert [await poll(), await poll()] == [1, 1]
    later = clock.wall() + target_checks.INTERVAL_SECONDS
    monkeypatch.setattr(clock, "wall", lambda: later)
    assert await poll() == 2


async def test_a_later_target_of_one_name_has_none_of_the_backups(a, tmp_path):
    await create(a, "db", start=False)
    db, library = vm_named(a.inventory, "db"), a.backups.schedules._library
    await recorded(a, db, (await back_up(a))["backup"]["created_at"])
    await until(lambda: db.id in library.cluster.view(STATUS), "the VM's status")
    old, (_, index) = library.targets["vault"], await library.open(None, "vault")
    await a.backups.targets.remove("vault")
    a.backups.schedules._log.drop_obsolete("other", index)
    elsewhere = old.location.model_copy(update={"url": str(tmp_path / "new")})
    new = old.model_copy(update={"location": elsewhere})
    await (await library.cluster.start()).update(TARGETS, "vault", lambda _: new)
    await set_schedule(a, all=True)
    assert (await faults(a, db))["backup"] == "it has no backup in vault"


async def test_a_vm_that_comes_back_has_the_backup_of_its_original_but_a_copy_has_none(a):
    await create(a, "db", start=False)
    await recorded(a, vm_named(a.inventory, "db"), (await back_up(a))["backup"]["created_at"])

    async def restored(name):
        await do(
            a, a.backups.restores.restore, RestoreBackup(target="vault", source="db", name=name)
        )
        return vm_named(a.inventory, name)

    copy = await restored("drill")
    assert await faults(a, copy) == {}
    await do(a, a.vms.delete, DeleteVm(vm="db"))
    assert await faults(a, copy) == {}
    heir = await restored("db")
    assert await faults(a, heir) == {"backup": ""}

    rival = heir.model_copy(update={"id": new_id(), "name": "sql", "disks": (), "nics": ()})
    await a.inventory.save(rival)
    assert (await faults(a, heir), await faults(a, rival)) == ({"backup": ""}, {})


async def test_an_heir_has_none_of_the_backups_that_its_original_made_after_they_parted(a):
    await create(a, "db", start=False)
    db, first = vm_named(a.inventory, "db"), (await back_up(a))["backup"]
    await do(a, a.backups.restores.restore, RestoreBackup(target="vault", source="db", name="pg"))
    later = (await back_up(a))["backup"]
    await recorded(a, db, later["created_at"])
    await do(a, a.vms.delete, DeleteVm(vm="db"))
    await a.inventory.save(heir := vm_named(a.inventory, "pg").model_copy(update={"name": "db"}))
    assert await faults(a, heir) == {"backup": ""}

    request, view = OfBackup(target="vault", backup=first["id"]), a.context.cluster.view
    deletion = await a.backups.targets.plan_delete(request, None)
    assert ("ends", "backup", "vault") in await effects(a, deletion)
    await do(a, a.backups.targets.delete_backup, request)
    await until(
        lambda: view(LAST_BACKUPS)[f"vault/{db.id}"].none_before > first["created_at"] + 0.001,
        "the deletion's record",
    )
    assert await faults(a, heir) == {}


async def test_what_a_changed_vm_loses(a):
    await create(a, "db", start=False, tags=["prod"])
    db, known = vm_named(a.inventory, "db"), (await a.node[Promises].use()).vms
    await set_schedule(a, tags=["prod"])
    await recorded(a, db, (await back_up(a))["backup"]["created_at"])

    async def after(**changes):
        return await effects(a, Change(vms={db.id: known.here(db.model_copy(update=changes))}))

    assert await after(name="pg") == set()
    assert await after(tags=()) == {("ends", "schedule", "nightly")}
    assert await after(name="shop_db") == {("ends", "backup", "vault")}
    deleted = await effects(a, Change(vms={db.id: None}, removal="keeps"))
    assert deleted == {("ends", "schedule", "nightly")}


async def test_the_plans_of_schedules_backups_and_targets_change_nothing(a, b):
    await create(a, "db", start=False)
    db, backup = vm_named(a.inventory, "db"), (await back_up(a))["backup"]
    await recorded(b, db, backup["created_at"])
    await set_schedule(b, all=True)
    schedules, targets = b.backups.schedules, b.backups.targets
    await faults(b, db)

    async def after_set(name, **settings):
        request = SetBackupSchedule(name=name, target="vault", at="02:00", **settings)
        return await effects(b, await schedules.plan_set(request))

    ended = {("ends", "schedule", "nightly")}
    assert await after_set("nightly", tags=["prod"]) == ended
    assert await after_set("nightly", all=True, keep_monthly=7) == {
        ("changes", "schedule", "nightly")
    }
    assert await after_set("other", all=True) == {("begins", "schedule", "other")}
    assert await effects(b, await schedules.plan_paused("nightly", True, by_members=False)) == ended
    assert await effects(b, await schedules.plan_delete("nightly", by_members=False)) == ended

    deletion = await targets.plan_delete(OfBackup(target="vault", backup=backup["id"]), None)
    assert await effects(b, deletion) == {
        ("destroys", "stored_backup", backup["id"]),
        ("ends", "backup", "vault"),
    }
    await b.projects.create(CreateProject(name="shop"))
    gift = await targets.plan_give(GiveBackups(target="vault", source=backup["id"], to="shop"))
    assert await effects(b, gift) == {("ends", "backup", "vault")}
    removal = await targets.plan_remove("vault")
    assert await effects(b, removal) == ended | {("ends", "backup", "vault")}
    with pytest.raises(VmConflictError, match="in use by schedule nightly"):
        await removal.check()
    assert await faults(b, db) == {"schedule": "", "backup": ""}
    assert [one["name"] for one in (await schedules.list())["schedules"]] == ["nightly"]


async def test_a_projects_permission_puts_the_retention_of_its_members_in_force(a):
    await a.projects.create(CreateProject(name="shop", allows=("user-network",)))
    await create(a, "shop_db", start=False)
    await set_schedule(a, name="shop_own", all=True, by_members=True, keep_last=1)
    change = await a.projects.plan_edit(EditProject(project="shop", allows=("delete-backups",)))
    assert await effects(a, change) == {("changes", "schedule", "shop_own")}


async def test_the_removal_of_a_pool_names_the_vms_of_all_nodes_that_use_it(a, b):
    await create(a, "db", start=False, pool="team")
    await create(b, "web", start=False)
    await faults(b, vm_named(a.inventory, "db"))
    with trio.testing.assert_checkpoints():
        change = await b.lost_pools.plan_removal("team")
    assert [(one.vm, one.kind) for one in change.endings] == [("db", "disk"), ("db", "vm")]
