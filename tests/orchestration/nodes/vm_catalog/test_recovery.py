"""The VMs of a dead node stay known, and run elsewhere without a second writer."""

import re
import shutil
import subprocess
import time
from functools import partial

import pytest

from novacron.orchestration.availability.failover.requests import RecoverVm
from novacron.orchestration.availability.failover.takeovers import STOPPED_REPLICA
from novacron.orchestration.fence.hosted import Description
from novacron.orchestration.frame.records.primaries import PRIMARIES, Primary
from novacron.orchestration.frame.requests import DeleteVm, OfVm
from novacron.orchestration.host.locks import locked_volume
from novacron.orchestration.migration.records import Settle
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.nodes.vm_catalog.records import TAKEOVERS, VMS, VmRecord
from novacron.orchestration.nodes.vm_catalog.volume_sync import sync_with_volumes
from novacron.orchestration.storage.requests import AddDisk, TakeSnapshot
from novacron.vm.errors import VmConflictError, VmNotFoundError, VmUnavailableError
from novacron.vm.spec import Move, Taken
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.replica_files import replica_file
from tests.orchestration.qemu_host import MIB, create, disk_path, ended, failure, state, until
from tests.orchestration.replicas import content, next_round, write
from tests.orchestration.sharing import cluster_of
from tests.vm_names import has_vm, vm_named


@pytest.fixture
def cluster(new_data_directory, tmp_path):
    return partial(cluster_of, new_data_directory=new_data_directory, tmp_path=tmp_path)


async def snapshot(parts, name, vm="db"):
    request = TakeSnapshot(vm=vm, name=name, memory=False)
    await ended(parts, await parts.snapshots.create(request, "test"))


def first_byte(parts):
    return content(disk_path(parts, vm_named(parts.inventory, "db").disks[0]))[0]


@pytest.mark.slow
async def test_records_follow_their_vms_and_outlive_the_node(cluster):
    async with cluster("ab") as (a, b):
        db = await create(a.parts, "db", pool="team", start=False)
        secret = "#cloud-config\npassword: hunter2\n"
        web = await create(b.parts, "web", start=False, user_data=secret)
        assert "hunter2" not in (await a.is_indexed(web)).model_dump_json()
        await ended(a.parts, await a.parts.migration.migrate(MigrateVm(vm="db", to="b"), "test"))
        await a.is_indexed(db, lambda record: record.node == "b" and record.generation)
        gone = await create(b.parts, "gone", pool="team", start=False)
        await a.is_indexed(gone)
        await ended(b.parts, await b.parts.vms.delete(DeleteVm(vm="gone"), "test"))
        await until(lambda: gone.id not in a.catalog.view(), "the deletion of its record")
        assert [path.name for path in (a.cluster.pool / "records").iterdir()] == [db.id]
        assert await a.stranded() == {}

        await b.stop()
        await a.stop()
        a.has_quorum = False
        await a.boot()
        await a.is_indexed(db)
        listed = await a.stranded()
        assert "novacron vm recover db --on NODE --node-is-off" in listed["db"]["why"]
        assert "not shared" in listed["web"]["why"]
        shown = await a.failover.stranded.view(await a.failover.stranded.find("db", "b"))
        assert (shown["node"], shown["state"], shown["disks"][0]["pool"]) == (
            "b",
            "unknown",
            "team",
        )

        a.has_quorum = True
        with pytest.raises(VmUnavailableError, match="without b"):
            await a.recover("web", node_is_off=True)
        await a.recover("web@b", node_is_off=True, forget=True)
        assert list(await a.stranded()) == ["db"]

        # As if a were that host after a reinstallation, with a new VM of the same name.
        former = {"node_name": "a", "generation": 2**50}
        collections = a.service.collections
        await collections.update(VMS, db.id, lambda record: record.model_copy(update=former))
        a.parts.inventory.cache(db.model_copy(update={"id": web.id, "pool": "local", "disks": ()}))
        assert await a.failover.stranded.find("db", "a") is None
        assert await a.failover.stranded.resolve_id("db@a") == db.id
        await a.parts.takeovers.adopt(db.id, Description(machine=db).encode(), "")
        assert a.parts.inventory.vms[db.id].generation > 2**50


async def test_a_recovered_vm_has_all_changes_and_one_writer(cluster):
    async with cluster("ab") as (a, b):
        db = await create(a.parts, "db", pool="team")
        await b.is_indexed(db, lambda record: record.spec["wanted"] == "running")
        with pytest.raises(VmConflictError, match="node is up"):
            await b.recover("db", node_is_off=True)
        a.has_quorum = False
        await snapshot(a.parts, "monday")
        request = AddDisk(vm="db", name="data", size_bytes=MIB)
        await ended(a.parts, await a.parts.disks.add(request, "test"))
        await write(a.parts, "write -P 7 0 64k")
        await a.catalog.save_in_pool(db.id)

        await a.stop(power_off=False)
        with pytest.raises(VmConflictError, match="--node-is-off"):
            await b.recover("db")
        with pytest.raises(VmConflictError, match="holds the lock"):
            await b.recover("db", node_is_off=True)
        request = RecoverVm(name="db", node_is_off=True)
        change = b.failover.recovery.describe(db.id, request)
        with pytest.raises(VmConflictError, match="holds the lock"):
            await change.check()
        a.host.end()
        await change.check()
        assert ([vm.id for vm in change.edited], change.losses) == ([db.id], [])
        assert not has_vm(b.parts, "db")
        forgetting = b.failover.recovery.describe(db.id, RecoverVm(name="db", forget=True))
        assert (forgetting.vms, forgetting.removal) == ({db.id: None}, "keeps")
        assert (await b.recover("db", node_is_off=True))["running"]
        now = vm_named(b.parts.inventory, "db")
        assert [one.name for one in (*now.disks, *now.snapshots)] == ["root", "data", "monday"]
        assert first_byte(b.parts) == 7
        assert await locked_volume(b.parts.pools, now)

        # Without a quorum, and without anybody to ask.
        await b.stop()
        await a.boot()
        await until(lambda: not a.parts.inventory.vms, "giving it up")
        assert not a.parts.power.all_guests()
        assert content(disk_path(a.parts, now.disks[0]))[0] == 7
        a.has_quorum = True
        await until(lambda: a.service.collections.synchronized.is_set())
        await until(lambda: not a.service.collections.view(TAKEOVERS), "its acknowledgement")
        assert (await a.is_indexed(db)).node == "b"


@pytest.mark.slow
async def test_a_restored_data_directory_neither_loses_nor_starts_nor_rewinds_a_vm(
    cluster, tmp_path
):
    async with cluster("ab") as (a, b):
        db = await create(a.parts, "db", pool="team", start=False)
        await create(a.parts, "moved", pool="team", start=False)
        await a.stop()
        shutil.copy(a.host.root / "vm/state.db", tmp_path / "backup")
        await a.boot()
        await snapshot(a.parts, "monday")
        later = await create(a.parts, "later", pool="team", start=False)
        await ended(a.parts, await a.parts.migration.migrate(MigrateVm(vm="moved", to="b"), "t"))
        await snapshot(b.parts, "tuesday", "moved")
        await b.catalog.save_in_pool(vm_named(b.parts.inventory, "moved").id)
        await b.is_indexed(later)
        await a.stop()
        await b.stop()
        shutil.copy(tmp_path / "backup", a.host.root / "vm/state.db")

        await a.boot()
        assert (await a.parts.pool_service.check("team", repair=True))["findings"] == []
        moved = vm_named(a.parts.inventory, "moved")
        a.parts.fence.marked.add(moved.id)
        await until(lambda: a.catalog.cluster.is_synchronized)
        assert await a.parts.ownership.has_left(moved.id)
        assert not await a.parts.ownership.has_left(db.id)
        a.parts.fence.marked.clear()
        task = await a.parts.vms.delete(DeleteVm(vm="moved"), "test")
        error = await failure(a.parts, task)
        assert error["code"] == "vm.conflict"
        assert re.match(r"moved .*no longer", error["what"])
        await until(lambda: a.parts.inventory.vms[db.id].snapshots, "catching up")
        await b.boot()
        await b.is_indexed(later, lambda record: record.missing)
        assert (await b.recover("later"))["node"] == "b"
        a.parts.ownership.controller.enqueue(moved.id)
        await until(lambda: not has_vm(a.parts, "moved"), "giving it up")
        assert disk_path(b.parts, vm_named(b.parts.inventory, "moved").disks[0]).exists()


@pytest.mark.slow
async def test_a_vm_whose_host_died_during_a_task_fails_over_once_its_node_is_removed(cluster):
    async with cluster("ab", failover=True) as (a, b):
        db = await create(a.parts, "db", pool="team", on_node_loss="restart", start=False)
        await until(lambda: not a.parts.fence.exposed(db), "sharing it")
        await b.is_indexed(db)
        hosted = a.parts.hosted
        hosted.is_busy = lambda id: True
        await a.parts.fence.engine.release_vm(db.id, "db")
        await a.stop()
        # What a snapshot and a resize leave when not even the pool's record was saved.
        overlay = f"machines/{db.id}/root_new.qcow2"
        await driver_for(b.parts.pools, "team").create_overlay(overlay, db.disks[0].file, 2 * MIB)
        command = ["qemu-io", "-c", "write -P 9 0 64k", a.cluster.pool / overlay]
        subprocess.run(command, check=True, capture_output=True)  # noqa: ASYNC221
        second = f"machines/{db.id}/root_other.qcow2"
        await driver_for(b.parts.pools, "team").create_overlay(second, db.disks[0].file)
        with pytest.raises(VmUnavailableError, match="which volume"):
            await sync_with_volumes(b.parts.pools, db)
        (a.cluster.pool / second).unlink()
        await until(b.parts.fence.engine.has_lease)
        assert "for a task" in (await b.stranded())["db"]["why"]

        a.cluster.removed["a"] = None
        assert [vm["fate"] for vm in b.failover.recovery.node_removed("a")] == ["restarts"]
        await until(lambda: has_vm(b.parts, "db") and not state(b.parts, "db")["exposed"])
        assert vm_named(b.parts.inventory, "db").disks[0].size_bytes == 2 * MIB
        assert first_byte(b.parts) == 9


@pytest.mark.slow
async def test_a_stopped_vm_waits_for_its_node_and_is_recovered_from_its_replica_on_request(
    cluster,
):
    async with cluster("ab") as (a, b):
        settings = {"replicate_seconds": 3600, "on_node_loss": "restart"}
        db = await create(a.parts, "db", start=False, **settings)
        await snapshot(a.parts, "monday")
        await next_round(a.parts)
        await b.is_indexed(db, lambda record: record.holder and record.spec["snapshots"])
        described = {db.id: a.parts.hosted.encode_spec(db.id)}
        await a.stop()
        assert db.id in b.parts.fencing.catalog.view()
        assert not b.parts.takeovers.recorded_specs([db.id]), "a holder reads the published spec"
        assert await b.parts.takeovers.rank_vms(described, ["a"], {}) == {db.id: STOPPED_REPLICA}

        record = b.catalog.view()[db.id]
        moved_on = record.model_copy(update={"holder": "c", "changed_at": time.time()})
        with pytest.raises(VmUnavailableError, match="no current replica"):
            await b.failover.recovery._spec_from_replica(db.id, moved_on)

        change = b.failover.recovery.describe(db.id, RecoverVm(name="db", node_is_off=True))
        [planned], [loss] = change.edited, change.losses
        assert (planned.snapshots, loss.kind) == ((), "disk_content")
        held = b.parts.replica_index.by_vm
        await until(lambda: held[db.id].folded)
        await change.check()
        file = b.parts.pools.get("local").path_of(replica_file(db.id, db.disks[0]))
        file.rename(aside := file.with_name("aside"))
        with pytest.raises(VmUnavailableError, match="no replica of disk root"):
            await change.check()
        aside.rename(file)
        pending = held[db.id] = held[db.id].model_copy(update={"folded": False})
        await change.check()
        assert held[db.id] is pending, "a dry run commits no round"

        result = await b.recover("db", node_is_off=True)
        assert result["copied_at"]
        assert "no snapshots" in result["warning"]
        a.has_quorum = False
        await a.boot()
        a.parts.ownership._state_deadline = 0.0
        with pytest.raises(VmConflictError, match=r"on b .*replica"):
            await a.parts.ownership.confirm(db.id, starting=True)
        a.has_quorum = True
        await until(lambda: not a.parts.inventory.vms, "giving it up")
        assert a.parts.trash_store.entries()
        assert (await a.is_indexed(db)).node == "b"


@pytest.mark.slow
async def test_the_forecast_counts_capacity_rules_pools_and_the_quorum(cluster):
    async with cluster("abc", failover=True, c={"shared_pools": ()}) as (a, b, c):
        b.parts.admission.capacity.memory_limit_bytes = 100 * MIB
        for name in ("db", "web"):
            vm = await create(a.parts, name, pool="team", on_node_loss="restart")
            await until(lambda vm=vm: not a.parts.fence.exposed(vm), "sharing it")
            await b.is_indexed(vm)
            await c.is_indexed(vm)

        async def without_a(voters):
            loss = (await c.failover.forecast.simulate_losses(voters))[0]
            return sorted((vm["restarts_on"] or "", vm["why"]) for vm in loss["vms"])

        (nowhere, why), fits = await without_a({"a": True, "b": True, "c": True})
        assert (nowhere, fits) == ("", ("b", ""))
        assert "b: not enough memory: 64" in why
        assert re.search(r"c: disk root [^;]*pool team[^;]*not shared", why)
        [(_, why), _] = await without_a({"a": True, "b": True, "c": False})
        assert "no quorum" in why
        await b.parts.admission.cordon.set("repair")
        assert all("b: node is cordoned" in why for _, why in await without_a({}))


@pytest.mark.slow
@pytest.mark.parametrize("cancelled", [False, True])
async def test_a_migration_that_is_settled_late_does_not_undo_a_recovery(cluster, cancelled):
    async with cluster("ab") as (a, b):
        db = await create(a.parts, "db", pool="team", start=False)
        move = Move(id="move", node="b", node_name="b", state="leaving")
        await a.parts.inventory.update(db.id, move=move)
        await b.is_indexed(db, lambda record: record.destination)
        await a.stop()
        await b.recover("db", node_is_off=True)

        a.has_quorum = False
        await a.boot()
        await a.parts.migration.settlement._reclaim_vm(
            Settle(id=db.id, stopped=False), overrule=cancelled
        )
        assert await a.parts.ownership.new_owner_name(db.id) == "b"


@pytest.mark.parametrize(
    ("node", "taken_at", "overruled"), [("b", 1.0, True), ("b", 2.0, False), ("c", 1.0, False)]
)
async def test_a_cancelled_settlement_overrules_only_the_destinations_own_arrival(
    host, tmp_path, node, taken_at, overruled
):
    host.vm |= {"pools": {"team": str(tmp_path)}, "shared_pools": ("team",)}
    async with host.running() as parts:
        db = await create(parts, "db", pool="team", start=False)
        taken = Taken(node="d", node_name="d", at=1.0)
        move = Move(id="move", node="b", node_name="b", state="leaving")
        await parts.inventory.update(db.id, move=move, taken=taken, generation=5)
        # After a migration, a fail-over shows only as an earlier one.
        there = db.model_copy(
            update={"earlier_takeover": taken.model_copy(update={"at": taken_at})}
        )
        record = VmRecord(
            name="db", node=node, node_name=node, generation=9, spec=there.model_dump(mode="json")
        )
        body = record.model_dump_json().encode()
        await driver_for(parts.pools, "team").write_record(db.id, node, body)
        await parts.migration.settlement._reclaim_vm(Settle(id=db.id, stopped=False), overrule=True)
        assert (vm_named(parts.inventory, "db").generation > 9) == overruled


async def test_image_locks_return_once_the_old_qemu_has_released_them(host):
    async with host.running() as parts:
        db = await create(parts, "db", start=False)
        await parts.inventory.update(db.id, taken=Taken(node="a", node_name="a", at=1.0))
        await ended(parts, await parts.commands.start(OfVm(vm="db"), "test"))
        assert await locked_volume(parts.pools, db)


@pytest.mark.slow
async def test_a_name_wins_over_an_id_prefix_whichever_vm_is_stranded(cluster):
    async with cluster("ab") as (a, b):
        live, lost = (
            await create(a.parts, "web", start=False),
            await create(b.parts, "db", start=False),
        )
        live_named = await create(a.parts, lost.id[:6], start=False)
        lost_named = await create(b.parts, live.id[:6], start=False)
        await a.is_indexed(lost)
        await a.is_indexed(lost_named)
        await b.stop()
        stranded = a.failover.stranded
        assert await stranded.find(lost_named.name) == lost_named.id
        assert await stranded.find(live_named.name, "b") is None
        assert await stranded.resolve_id(live_named.name) == live_named.id
        assert await stranded.resolve_id(lost.id[:7]) == lost.id


@pytest.mark.slow
async def test_the_name_of_a_vm_at_another_site_is_no_id_prefix(cluster):
    async with cluster("ab") as (a, b):
        lost = await create(b.parts, "db", pool="team", start=False)
        await a.is_indexed(lost)
        await b.stop()
        away = Primary(pairing="dr", generation=1, name=lost.id[:6], since=0.0)
        await a.parts.context.cluster.started.update(PRIMARIES, "away", lambda _: away)
        with pytest.raises(VmNotFoundError, match="site dr"):
            await a.recover(away.name, node_is_off=True)
        await a.recover(lost.id[:7], node_is_off=True)
        assert lost.id in a.parts.inventory.vms
