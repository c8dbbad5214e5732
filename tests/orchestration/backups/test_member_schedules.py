"""The schedules of a project's members on two nodes: what they cover, and what they delete."""

import pytest
import trio

from novacron.orchestration.backups import creation, runner
from novacron.orchestration.backups import schedules as schedules_module
from novacron.orchestration.backups.creation import BackupTask
from novacron.orchestration.backups.records import MEMBER_SCHEDULES, SCHEDULES
from novacron.orchestration.backups.requests import RestoreAllBackups
from novacron.orchestration.backups.runner import RetentionTask
from novacron.orchestration.backups.schedule_store import MAX_MEMBER_SCHEDULES
from novacron.orchestration.frame.records.projects import PROJECTS
from novacron.orchestration.frame.requests import DeleteVm, EditVm
from novacron.vm.backups.repository import Repository
from novacron.vm.errors import ProjectQuotaError, VmConflictError
from novacron.vm.versions import SPEC_VERSION
from tests.orchestration.backups.nodes import back_up, listed
from tests.orchestration.backups.test_runner import calendar as calendar
from tests.orchestration.backups.test_runner import count, run_once, set_schedule
from tests.orchestration.projects.shop import add_project, edit_project, new_vm
from tests.orchestration.qemu_host import do, ended, failure, submit, until
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow

OWN = {"name": "shop_nightly", "by_members": True}
NETWORK = ("user-network",)
DELETING = (*NETWORK, "delete-backups")


async def add_vm(parts, name):
    await ended(parts, await submit(parts, new_vm(name)))
    return vm_named(parts.inventory, name)


async def schedules(parts):
    return (await parts.backups.schedules.list())["schedules"]


async def test_retention_needs_the_permission_and_deletes_only_its_own_backups(
    a, b, calendar, monkeypatch
):
    async def scheduled(due_at, **more):
        task = BackupTask(vm=vm.id, target="vault", schedule=OWN["name"], due_at=due_at, **more)
        return (await ended(a, await a.tasks.enqueue(task, vm.name)))["backup"]["id"]

    async def expire():
        return await a.tasks.enqueue(RetentionTask(schedule=OWN["name"]), OWN["name"])

    for project in ("shop", "blog"):
        await add_project(a, b, name=project, allows=NETWORK)
    vm = await add_vm(a, "blog_db")
    # As if a schedule of this name had once backed it up in another project.
    with monkeypatch.context() as patch:
        patch.setattr(creation, "_check_covered", lambda *_: None)
        kept = [await scheduled(1, by_members=True)]
    await rename(a, "blog_db", "shop_db")
    kept += [await scheduled(2), (await back_up(a, "shop_db"))["backup"]["id"]]
    await scheduled(3, by_members=True)
    await add_vm(a, "other")

    saved = await set_schedule(b, **OWN, all=True, keep_last=1)
    assert not saved["may_delete"]
    assert "it keeps all backups until an administrator allows" in saved["problems"][0]
    # This is all that a node of release b6d326f0 reads.
    assert not b.context.cluster.view(SCHEDULES)
    await until(lambda: a.context.cluster.view(MEMBER_SCHEDULES), "the schedule to reach a")
    assert (await failure(a, await expire()))["code"] == "novacron.denied"

    await edit_project(a, b, allows=DELETING)
    waiting = trio.Event()

    async def wait_for_the_lock(*_, **__):
        waiting.set()
        await trio.sleep_forever()

    with monkeypatch.context() as patch:
        patch.setattr(Repository, "delete", wait_for_the_lock)
        task = await expire()
        await waiting.wait()
        await edit_project(a, b, allows=NETWORK)
        assert "does not allow its members" in (await failure(a, task))["why"]
    assert len(await listed(a)) == 4

    await edit_project(a, b, allows=DELETING)
    calendar.days = 2
    await run_once(a)
    *others, latest = await listed(a)
    assert [one["id"] for one in others] == kept
    assert (latest["vm"], latest["by_members"]) == ("shop_db", True)
    assert not runner._not_expired.values


async def rename(parts, vm, name):
    await parts.vms.edit(EditVm(vm=vm, name=name))


async def test_a_schedule_ends_for_a_vm_that_leaves_and_with_its_project(members, a, b):
    for project in ("shop", "blog"):
        await add_project(a, b, name=project, allows=NETWORK)
    vm = await add_vm(a, "shop_db")
    await set_schedule(a, **OWN, vms=["shop_db"])
    await rename(a, "shop_db", "shop_data")
    await until(lambda: b.context.cluster.view(MEMBER_SCHEDULES)[OWN["name"]].vms[vm.id] != vm.name)
    assert (await schedules(a))[0]["vms"] == ["shop_data"]

    await rename(a, "shop_data", "blog_secret")
    assert "blog" not in str(await schedules(a))
    await until(lambda: not a.context.cluster.view(MEMBER_SCHEDULES)[OWN["name"]].vms)
    waited = BackupTask(vm=vm.id, target="vault", schedule=OWN["name"], by_members=True)
    error = await failure(a, await a.tasks.enqueue(waited, vm.name))
    assert (error["why"], await listed(a)) == ("it has left the project", [])
    assert not a.backups.overview._library.status(vm.id).errors

    with pytest.raises(VmConflictError, match="backup schedules shop_nightly"):
        await a.projects.delete("shop")
    with pytest.raises(VmConflictError, match="in use by schedule shop_nightly"):
        await a.backups.targets.remove("vault")
    # A node of release b6d326f0 deletes the project all the same.
    await members[0].service.collections.update(PROJECTS, "shop", lambda _: None)
    await add_project(a, b)
    assert await schedules(a) == []

    async def save(parts, number):
        try:
            await set_schedule(parts, name=f"shop_n{number}", by_members=True, all=True)
        except ProjectQuotaError:
            refused.append(number)

    refused = []
    for number in range(MAX_MEMBER_SCHEDULES - 1):
        await save(a, number)
    async with trio.open_nursery() as nursery:
        for number, parts in enumerate((a, b, a), MAX_MEMBER_SCHEDULES):
            nursery.start_soon(save, parts, number)
    stored = await members[0].service.collections.read_all(MEMBER_SCHEDULES)
    assert (len(refused), len(stored)) == (2, MAX_MEMBER_SCHEDULES)
    await set_schedule(a, name="shop_n0", by_members=True, tags=["prod"])


async def test_members_share_few_slots_and_keep_all_without_the_permission(
    a, calendar, monkeypatch, nursery
):
    release, back_up_vm = trio.Event(), creation.BackupCreation._back_up

    async def held(self, *arguments):
        await release.wait()
        return await back_up_vm(self, *arguments)

    monkeypatch.setattr(creation.BackupCreation, "_back_up", held)
    await add_project(a, allows=NETWORK)
    for name in ("db", "shop_db"):
        await add_vm(a, name)
    for name in ("one", "two", "three"):
        await set_schedule(a, name=name, by_members=True, all=True, keep_last=1)
    await set_schedule(a, name="one", vms=["db"])
    calendar.days = 2
    nursery.start_soon(a.backups.runner.controller.run)
    await until(lambda: any(one.caller == "schedule:one" for one in a.tasks.unfinished()))
    await trio.sleep(0.3)
    assert count(a, "backup.create", "running") == creation.MAX_PARALLEL_BACKUPS + 1
    release.set()
    await until(lambda: count(a, "backup.create") == 4 and count(a, "backup.expire"))
    await trio.sleep(0.3)
    assert {one["vm"] for one in await listed(a)} == {"db"}
    assert [one["subject"] for one in a.tasks.list() if one["kind"] == "backup.expire"] == ["one"]


async def test_a_paused_schedule_hides_no_failure_of_another(a, monkeypatch):
    async def refuse(*_):
        raise VmConflictError("the target is busy")

    async def fail(schedule, **more):
        task = BackupTask(vm=vm.id, target="vault", schedule=schedule, **more)
        await failure(a, await a.tasks.enqueue(task, vm.name))

    def alert():
        library = a.backups.overview._library
        return library.status(vm.id).failure("vault", library.schedules)

    monkeypatch.setattr(creation.BackupCreation, "_back_up", refuse)
    vm = await add_vm(a, "db")
    await set_schedule(a, name="fixed", all=True)
    await set_schedule(a, name="own", by_members=True, all=True)
    await fail("fixed")
    await fail("default_own", by_members=True)
    await a.backups.schedules.set_paused("own", True)
    await until(alert)

    await a.backups.schedules.set_paused("own", False)
    await a.backups.schedules.set_paused("fixed", True)
    await until(lambda: not alert())
    await fail("default_own", by_members=True)
    await until(alert)


async def test_restoring_everything_returns_it_to_the_members_paused(a, b):
    await add_project(a, b, allows=DELETING)
    await add_vm(a, "shop_db")
    await set_schedule(a, **OWN, vms=["shop_db"], keep_last=1)
    await back_up(a, "shop_db")
    await a.backups.schedules.delete(OWN["name"])
    await do(a, a.vms.delete, DeleteVm(vm="shop_db"))
    await a.projects.delete("shop")

    result = await do(a, a.backups.cluster_restores.restore_all, RestoreAllBackups(target="vault"))
    assert result["schedules"] == [OWN["name"]]
    await a.neighbours.query_all()
    [shown] = await schedules(a)
    assert (shown["paused"], shown["by_members"], shown["may_delete"]) == (True, True, False)
    assert (shown["vms"], a.context.cluster.view(SCHEDULES)) == (["shop_db"], {})


async def test_it_names_the_vms_of_a_node_that_does_not_run_it(a, b, monkeypatch):
    await add_vm(b, "db")
    await a.neighbours.query_all()
    assert (await set_schedule(a, by_members=True, all=True))["problems"] == []
    newer = SPEC_VERSION + 1
    monkeypatch.setattr(schedules_module, "SPEC_VERSION_WITH_MEMBER_SCHEDULES", newer)
    [shown] = await schedules(a)
    assert shown["problems"] == ["db: its node b runs no schedules of members until it is upgraded"]
