"""Stopped VMs at two and three sites: which of them arrive, in which pools, and what is said."""

from __future__ import annotations

import time
from contextlib import asynccontextmanager
from functools import partial
from itertools import combinations
from unittest.mock import patch

import pytest
import trio
import trio.testing

from novacron.cli.task_progress import task_error
from novacron.files.stored import new_id
from novacron.orchestration.backups.records import SCHEDULES, Schedule
from novacron.orchestration.component import Orchestration
from novacron.orchestration.sites.copies.records import COPIES
from novacron.orchestration.sites.protection.records import PROTECTIONS
from novacron.orchestration.sites.protection.sender import Sender
from novacron.orchestration.sites.recovery import hearing, inspection, messages, standby
from novacron.orchestration.sites.recovery.inspection import TrialStep
from novacron.orchestration.sites.recovery.steps import NodeSteps, Parent
from novacron.orchestration.storage.snapshots import RemoveFile, Snapshots
from novacron.orchestration.vms.component import Vms
from novacron.tasks import queue
from novacron.tasks.record import Task, Undo
from novacron.units import MIB
from novacron.vm.errors import VmUnavailableError
from tests.orchestration.sites.paired import site_nodes
from tests.orchestration.sites.recovery.test_two_sites import (
    GRANTS,
    SETTINGS,
    TINY,
    done,
    grant,
    has_left,
    host,
    protect,
    send_round,
    sites,
    task,
    view,
    vm_of,
)
from tests.vm.launching import end_processes
from tests.waiting import until

pytestmark = pytest.mark.slow

PROMOTE = "site-copies/promote"


@asynccontextmanager
async def all_paired(root, *names, with_bulk="", settings=None):
    """Yield a node for each site. The site *with_bulk* has a second pool, which it does not grant."""
    async with site_nodes(root, *names, settings=SETTINGS) as nodes:
        (root / "bulk").mkdir()
        for node in nodes:
            if node.name == with_bulk:
                node.settings["vm.pools"] = {"bulk": str(root / "bulk")}
            node.settings.update((settings or {}).get(node.name, {}))
            await node.start()
        for first, second in combinations(nodes, 2):
            token = (await second.call("POST", "sites", name=first.name, **GRANTS))["token"]
            await first.call("POST", "site-joins", name=second.name, token=token, **GRANTS)
            await until(partial(first.reaches, second.name))
            await until(partial(second.reaches, first.name))
        try:
            with patch.object(hearing, "PROBE_SECONDS", 0.2):
                yield nodes
        finally:
            for node in nodes:
                end_processes(node.directory)


async def create(node, name, **more):
    await done(node, "vms", name=name, tags=["prod"], start=False, **TINY, **more)
    return vm_of(node, name).id


async def copy_to(node, site, *names):
    await node.call("POST", "site-protections", site=site, tags=["prod"], every_seconds=3600)
    for name in names:
        await send_round(node, site, name)


async def lose(node, *partners):
    await node.stop()
    await until(lambda: not any(one.reaches(node.name) for one in partners))


async def restart_during(node, kind, vm, arguments):
    """Restart *node* during a task of *vm*, whose rollback removes a snapshot's file."""
    step = Undo(kind=RemoveFile.KIND, arguments={"pool": "default", "file": "old"})
    running = Task(
        kind=kind, subject="vm", arguments=arguments, state="running", undo=(step,), holds=(vm,)
    )
    await host(node).tasks._add_task(running)
    await node.stop()
    await node.start()
    return running


def states(result):
    return {vm["id"]: vm["state"] for vm in result["vms"]}


def pools_of(node, name):
    return {disk.name: disk.pool for disk in vm_of(node, name).disks if disk.kind == "disk"}


async def test_a_promotion_leaves_deleted_vms_out_unless_they_are_named(tmp_path):
    async with all_paired(tmp_path, "main", "dr") as (main, dr):
        old, mailer = await create(main, "web"), await create(main, "mailer")
        await copy_to(main, "dr", "web", "mailer")
        before = time.time()
        for name in ("web", "mailer"):
            await done(main, f"vms/{name}", "DELETE")
        await until(lambda: all(copy.ended_at for copy in view(dr, COPIES).values()))
        assert "all selected copies are left out" in await dr.refused("POST", PROMOTE, all=True)
        new = await create(main, "web")
        await send_round(main, "dr", "web")
        await lose(main, dr)

        earlier = await done(dr, PROMOTE, tags=["prod"], at=before, dry_run=True)
        assert states(earlier) == {old: "stopped", mailer: "stopped", new: "skipped"}
        tested = await done(dr, "site-copies/test", vms=["web"], dry_run=True)
        assert states(tested) == {old: "skipped", new: "running"}
        promoted = await done(dr, PROMOTE, tags=["prod"])
        assert states(promoted) == {old: "skipped", mailer: "skipped", new: "stopped"}
        assert set(host(dr).inventory.vms) == {new}
        [named] = (await done(dr, PROMOTE, vms=["mailer"]))["vms"]
        assert "deleted" in named["notes"][-1]

        await done(dr, "vms/web", "DELETE")
        await until(lambda: has_left(dr, "web"))
        await done(dr, PROMOTE, all=True)
        assert set(host(dr).inventory.vms) == {mailer}


async def test_a_promotion_does_not_wait_for_the_hung_rollback_of_another_vm(tmp_path, monkeypatch):
    async def hang(snapshots, step):
        await trio.sleep_forever()

    monkeypatch.setattr(queue, "START_WAIT_SECONDS", 0)
    monkeypatch.setattr(Snapshots, "_remove_saved_file", hang)
    async with all_paired(tmp_path, "main", "dr") as (main, dr):
        web, local = await create(main, "web"), await create(dr, "local")
        await copy_to(main, "dr", "web")
        await lose(main, dr)
        hung = await restart_during(dr, "vm.snapshot", local, {})

        assert states(await done(dr, PROMOTE, all=True)) == {web: "stopped"}
        assert host(dr).tasks.awaits_recovery(hung.id)


async def test_a_third_site_promotes_only_what_no_partner_has(tmp_path):
    async with all_paired(tmp_path, "main", "dr", "third") as (main, dr, third):
        web, db, app = [await create(main, name) for name in ("web", "db", "app")]
        for site in ("dr", "third"):
            await copy_to(main, site, "web", "db", "app")
        switched = await done(main, "sites/dr/switch", vms=["web"])
        assert switched["notes"][0] == "web loses its copies at site third"
        await until(lambda: has_left(main, "web"))
        await lose(main, dr, third)
        await done(dr, PROMOTE, vms=["db"])
        own = await create(dr, "own")
        await dr.call("POST", "site-protections", site="third", vms=["own"])
        await send_round(dr, "third", "own")

        with patch.object(messages.FIND, "method", "site.of_a_later_release"):
            plan = await done(third, PROMOTE, vms=["db"], dry_run=True)
        assert "site dr has not said whether it runs" in plan["notes"][0]
        forced = await done(third, PROMOTE, all=True, site="main", force=True, dry_run=True)
        assert states(forced) == {web: "skipped", db: "skipped", app: "stopped"}
        promoted = (await task(third, PROMOTE, tags=["prod"])).result
        assert states(promoted) == states(forced) | {own: "failed"}
        named = (await task(third, PROMOTE, vms=["web", "db"])).result
        assert ["site dr has the VM" in why for why in named["failed"]] == [True, True]
        assert set(host(third).inventory.vms) == {app}
        await dr.call("PATCH", "vms/db", tags=[])
        await dr.call("POST", "site-protections", site="third", vms=["db"])
        await send_round(dr, "third", "db")
        await until(lambda: all(copy.rounds for copy in view(third, COPIES).values()))
        plan = await done(third, PROMOTE, tags=["prod"], force=True, dry_run=True)
        [retagged] = [vm for vm in plan["vms"] if vm["id"] == db]
        assert "from site dr; --from main" in retagged["notes"][-1]
        await done(third, "vms/app", "DELETE")
        await until(lambda: has_left(third, "app"))
        nothing = await task(third, PROMOTE, all=True, site="main")
        assert nothing.error["what"] == "all selected copies are left out"
        [twin] = (await done(third, PROMOTE, vms=["web"], force=True))["vms"]
        assert "nothing stops it there" in twin["notes"][-1]
        assert vm_of(third, "web")


async def test_a_promotion_maps_networks(tmp_path, command):
    async with sites(tmp_path) as ([main], [dr]):
        subnet = {"subnets": ["10.20.0.0/24"], "encryption": "off"}
        await main.call("POST", "networks", name="backend", **subnet)
        await create(main, "db", nics=[{"network": "backend"}])
        await protect(main, "db", every_seconds=3600)
        plan = await task(main, "sites/dr/switch", all=True, dry_run=True)
        error = task_error(host(main).tasks.view(plan.id))
        assert error.what == "the dry run shows that `novacron site switch` would fail"
        assert "--map-network" in error.why

        typo = await command(dr, "test --all --map-network bakend=dr-backend", 1)
        assert "no selected copy uses the network bakend" in typo
        request = {"all": True, "network_map": {"backend": "dr-backend"}}
        with patch.object(inspection, "_label", lambda vm: inspection.Label(name=vm.name, tags=())):
            assert "earlier release" in (await task(dr, PROMOTE, **request)).result["failed"][0]
        no_tap = VmUnavailableError("these nodes create no tap devices")
        with patch.object(host(dr).hypervisor, "start", side_effect=no_tap) as start:
            await task(dr, "site-copies/test", **request)
        assert [nic.kind for nic in start.call_args.args[0].nics] == ["private"]
        await main.stop()
        await until(lambda: not dr.reaches("main"))
        assert "--map-network" in await command(dr, "promote db --dry-run", 1)
        await command(dr, "promote db --map-network backend=dr-backend")
        assert vm_of(dr, "db").nics[0].network == "dr-backend"
        [back] = view(dr, PROTECTIONS).values()
        assert back.policy.network_map == {"dr-backend": "backend"}


async def test_a_promotion_maps_pools_and_tells_of_missing_space(tmp_path, caplog, command):
    async with all_paired(tmp_path, "main", "dr", with_bulk="dr") as (main, dr):
        for name in ("db", "web"):
            await create(main, name)
            disk = host(main).pools.get("local").path / vm_of(main, name).disks[0].file
            await trio.run_process(["qemu-io", "-c", "write -q 0 1M", disk])
        await copy_to(main, "dr", "db", "web")
        await lose(main, dr)
        pools = host(dr).pools
        space = await pools.space(pools.get("local"))

        def with_free(free_bytes):
            return patch.object(pools, "space", return_value=space._replace(free_bytes=free_bytes))

        with with_free(3 * MIB // 2):
            plan = await done(dr, PROMOTE, all=True, dry_run=True)
        [note] = [note for vm in plan["vms"] for note in vm["notes"]]
        assert "need about 1 MiB in pool local" in note
        with with_free(0):
            await done(dr, PROMOTE, vms=["web"])
            await dr.real[Vms].loaded.overlays.merge_later(vm_of(dr, "web"), ())
            await until(lambda: not host(dr).tasks.unfinished())
        assert sum("merge_postponed" in one["result"] for one in host(dr).tasks.list()) >= 2
        assert caplog.text.count("overlay merge postponed") == 1

        promote = "promote db --map-pool local=bulk"
        for line in (f"{promote} --dry-run", promote):
            assert "not granted pool bulk" in await command(dr, line, 1)
        await grant([dr], pools=["bulk", "local"])
        await command(dr, promote)
        assert pools_of(dr, "db") == {"root": "bulk"}


@pytest.mark.parametrize("way", ["switch", "migration"])
async def test_a_vm_leaves_without_a_copy_and_returns_to_its_pools(way, tmp_path, monkeypatch):
    async def no_scheduled_round(sender, key):
        return None

    async def move(source, target):
        if way == "switch":
            result = await done(source, f"sites/{target.name}/switch", vms=["files"])
        else:
            result = await done(source, "vms/files/site-migration", site=target.name)
        await until(lambda: has_left(source, "files") and not vm_of(target, "files").move)
        await until(lambda: not host(target).tasks.unfinished())
        return result

    monkeypatch.setattr(Sender, "_reconcile", no_scheduled_round)
    async with all_paired(tmp_path, "main", "dr", with_bulk="main") as (main, dr):
        id = await create(main, "files")
        await done(main, "vms/files/disks", name="data", size_bytes=MIB, pool="bulk")
        await copy_to(main, "dr")
        nightly = Schedule(
            name="nightly",
            target="vault",
            vms=None,
            at="02:00",
            time_zone="UTC",
            since=time.time() + 86400,
        )
        collections = await main.real[Orchestration].context.cluster.start()
        await collections.update(SCHEDULES, "nightly", lambda old: nightly)
        plan = await done(main, "sites/dr/switch", all=True, dry_run=True)
        assert states(plan) == {id: "skipped"}
        assert "loses its backups by schedule nightly" in plan["notes"][0]
        migration = await main.call("POST", "vms/files/site-migration/plan", site="dr")
        assert migration["warning"] == plan["notes"][0]
        assert plan["notes"][0] in str(await move(main, dr))
        assert pools_of(dr, "files") == {"root": "local", "data": "local"}
        await move(dr, main)
        assert pools_of(main, "files") == {"root": "local", "data": "bulk"}


async def test_a_promotion_waits_for_the_rollback_of_an_interrupted_test(tmp_path, monkeypatch):
    """The test's VM has another id, but holds the MACs of the VM that is promoted."""
    order = []

    async def undo_after_a_step_has_asked(snapshots, step):
        await until(lambda: order)
        await trio.testing.wait_all_tasks_blocked()
        order.append("rolled back")

    async def wait_for_rollbacks(steps, vm, wait=NodeSteps._wait_for_rollbacks):
        order.append("asked")
        await wait(steps, vm)
        order.append("begun")

    monkeypatch.setattr(queue, "START_WAIT_SECONDS", 0)
    monkeypatch.setattr(Snapshots, "_remove_saved_file", undo_after_a_step_has_asked)
    monkeypatch.setattr(NodeSteps, "_wait_for_rollbacks", wait_for_rollbacks)
    async with all_paired(tmp_path, "main", "dr") as (main, dr):
        web = await create(main, "web")
        await copy_to(main, "dr", "web")
        await lose(main, dr)
        [key], parent = view(dr, COPIES), Parent(node="dr", task="test")
        copy = {"key": key, "round": "", "networks": {}, "timeout_seconds": 60}
        trial = TrialStep(vm=new_id(), name="web", parent=parent, **copy)
        await restart_during(dr, TrialStep.KIND, trial.vm, trial.model_dump(mode="json"))

        assert states(await done(dr, PROMOTE, all=True)) == {web: "stopped"}
        assert order[:3] == ["asked", "rolled back", "begun"]


async def test_a_retirement_cancels_a_task_that_would_resume_after_its_rollback(
    tmp_path, monkeypatch
):
    asked = trio.Event()

    async def wait_recovered(tasks, id, wait=queue.Tasks.wait_recovered):
        asked.set()
        await wait(tasks, id)

    async def undo_once_asked(snapshots, step):
        await asked.wait()

    monkeypatch.setattr(queue, "START_WAIT_SECONDS", 0)
    # A cancellation waits for the rollback too, but gives up on a slow one.
    monkeypatch.setattr(standby, "CANCEL_SECONDS", 0)
    monkeypatch.setattr(Snapshots, "_remove_saved_file", undo_once_asked)
    async with all_paired(tmp_path, "main", "dr") as (main, dr):
        web = await create(main, "web")
        await copy_to(main, "dr", "web")
        step = Undo(kind=RemoveFile.KIND, arguments={"pool": "default", "file": "old"})
        interrupted = Task(
            kind="vm.snapshot",
            subject="web",
            arguments={},
            state="running",
            undo=(step,),
            holds=(web,),
            resumes=True,
        )
        await host(main).tasks._add_task(interrupted)
        await lose(main, dr)
        await done(dr, PROMOTE, all=True)
        monkeypatch.setattr(queue.Tasks, "wait_recovered", wait_recovered)
        await main.start()
        await until(lambda: has_left(main, "web"))
        assert (await host(main).tasks.wait_ended(interrupted.id)).state == "cancelled"
