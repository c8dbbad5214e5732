"""Fail-over, replicas, start order and affinity are judged by facts, now and after a change."""

from functools import partial

import pytest

from novacron.orchestration.availability.failover import promises as failover_promises
from novacron.orchestration.host.promises import Change, FailoverOutcome, PlacedVm
from novacron.orchestration.host.relations import renamed
from novacron.orchestration.promises.component import Promises
from tests.orchestration.qemu_host import MIB, create, until
from tests.orchestration.sharing import cluster_of

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(new_data_directory, tmp_path):
    return partial(cluster_of, new_data_directory=new_data_directory, tmp_path=tmp_path)


async def checked(member, vm, change=None, forecast=None):
    """The promises to *vm* by their kind, as *member* judges them."""
    checker = (await member.parts.node[Promises].use()).checker
    scene = checker.scene(change, forecast)
    found = await checker.check(scene, scene.vm(vm.id))
    assert not found.unknown
    return {one.kind: one for one in found.promises}


async def planned(member, change):
    """The effects of *change* on promises."""
    planner = (await member.parts.node[Promises].use()).planner
    effects = (await planner.plan(change, lambda name: True))["effects"]
    return {
        (one["vm"], one["outcome"], one["kind"])
        for one in effects
        if one["outcome"] in ("ends", "changes", "begins")
    }


def changed(vm, node="a", **settings):
    return Change(vms={vm.id: PlacedVm(vm.model_copy(update=settings), node, node)})


async def share_reports(*members):
    for member in members:
        await member.parts.own.status()
        await member.parts.neighbours.query_all(20.0)


async def test_fail_over_needs_shared_files_and_a_host_that_fits(cluster, monkeypatch):
    monkeypatch.setattr(failover_promises, "REPORT_DELAY_SECONDS", 0.0)
    async with cluster("abc", failover=True, c={"shared_pools": (), "pools": {}}) as (a, b, c):
        b.parts.admission.capacity.memory_limit_bytes = 100 * MIB
        db = await create(a.parts, "db", pool="team", on_node_loss="restart", start=False)
        web = await create(a.parts, "web", pool="team", start=False)
        await until(lambda: not a.parts.fence.exposed(db), "sharing it")
        await b.is_indexed(db)
        await c.is_indexed(db)
        await share_reports(a, b, c)
        for member in (a, b, c):
            promise = (await checked(member, db))["failover"]
            assert (promise.why, promise.facts.partition(",")[0]) == ("", "to b")

        local = (*db.disks, db.disks[0].model_copy(update={"id": "new", "pool": "local"}))
        for member in (a, b):
            for change, why in (
                (changed(db, disks=local), "pool local, which is not shared"),
                (changed(db, memory_bytes=128 * MIB), "b: not enough memory"),
                (changed(db, pci_devices=("gpu",)), "b: the node has no PCI device named gpu"),
                (changed(db, where={"rack": "2"}), "b: label rack is not set"),
                (Change(removed_pools=["team"], concerns=[db.id]), "pool team is removed"),
                (Change(cordoned_nodes=["b"], concerns=[db.id]), "b: node is cordoned"),
                (Change(removed_nodes=["b"], concerns=[db.id]), "c: the node lacks pool team"),
            ):
                assert why in (await checked(member, db, change))["failover"].why
                assert await planned(member, change) == {("db", "ends", "failover")}
        assert await planned(a, changed(db, "b")) == set()
        assert await planned(a, changed(web, "b", away_from=("db",))) == {
            ("db", "ends", "failover"),
            ("web", "begins", "away_from"),
        }
        assert (await checked(a, web, changed(web, on_node_loss="restart")))["failover"].holds
        forecast = {db.id: FailoverOutcome(why="b: web takes the room")}
        assert not (await checked(a, db, forecast=forecast))["failover"].holds

        await b.parts.admission.cordon.set("the repair of a secret")
        await share_reports(a)
        assert "b: node is cordoned;" in (await checked(a, db))["failover"].why
        assert await planned(a, changed(db, disks=local)) == {("db", "ends", "failover")}
        await a.stop()
        await b.parts.neighbours.query_all()
        assert (await checked(b, db))["failover"].why.startswith("a is unreachable")


async def test_a_replica_holds_while_it_is_current_on_a_node_that_is_up(cluster):
    async with cluster("ab", failover=True) as (a, b):
        settings = {"replicate_seconds": 300, "on_node_loss": "restart"}
        web = await create(a.parts, "web", start=False)
        await share_reports(a, b)
        asked = await checked(a, web, changed(web, wanted="running", **settings))
        assert (asked["replica"].why, asked["failover"].why) == ("", "")
        assert asked["failover"].facts == "to b, losing the writes of the last 5 min"

        db = await create(a.parts, "db", start=False, **settings)
        await until(lambda: not a.parts.fence.exposed(db), "its first round")
        await b.is_indexed(db)
        await share_reports(a, b)
        for member in (a, b):
            now = await checked(member, db)
            assert (now["replica"].why, now["failover"].why) == ("", "")
            assert now["replica"].facts.startswith("on b, ")
        assert await planned(a, changed(db, replicate_seconds=1)) == {("db", "changes", "replica")}
        assert await planned(a, changed(db, "b")) == set()
        both = {("db", "ends", "replica"), ("db", "ends", "failover")}
        assert await planned(a, changed(db, replicate_seconds=0)) == both
        assert await planned(a, changed(db, pool="team")) == both

        await b.stop()
        await a.parts.neighbours.query_all()
        assert (await checked(a, db))["replica"].why == "it is on b, which is unreachable"


async def test_references_end_when_the_other_vm_goes_and_follow_its_name(cluster):
    async with cluster("ab") as (a, b):
        db = await create(a.parts, "db", start=False, protect=True, autostart="always")
        spare = await create(b.parts, "spare", start=False, away_from=("db",))
        web = await create(a.parts, "web", start=False, after=("db",), near=("db",))
        await a.is_indexed(spare)
        await b.is_indexed(web)
        await b.is_indexed(db)
        gone = {("web", "ends", "start_order"), ("web", "ends", "near")}
        gone.add(("spare", "ends", "away_from"))
        for member in (a, b):
            for vm, count in ((db, 2), (spare, 1), (web, 2)):
                assert [one.why for one in (await checked(member, vm)).values()] == [""] * count
            assert await planned(member, Change(vms={db.id: None})) == gone | {
                ("db", "ends", "autostart"),
                ("db", "ends", "delete_protection"),
            }
            assert await planned(member, changed(renamed(db, "shop_db"))) == gone
            assert await planned(member, changed(db, "b")) == {
                ("web", "ends", "start_order"),
                ("web", "changes", "near"),
                ("spare", "ends", "away_from"),
            }
        renaming = changed(renamed(db, "store"))
        assert {one for one in await planned(a, renaming) if one[0] == "web"} == set()
        assert (await checked(a, web, renaming))["start_order"].subject == "store"
        successor = changed(db.model_copy(update={"id": "f" * 32})).vms
        replacing = Change(vms={db.id: None, **successor})
        assert {one for one in await planned(a, replacing) if one[0] != "db"} == set()
        parted = changed(web, "b", on_node_loss="restart")
        assert (await checked(a, web, parted))["start_order"].holds
        assert await planned(a, changed(db, memory_bytes=2**50)) == {("db", "ends", "autostart")}
