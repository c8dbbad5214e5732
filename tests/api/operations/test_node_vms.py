"""After a fail-over, the list of nodes has each VM once, on the node that has it now."""

import pytest

from novacron.api.operations import node_vms
from novacron.orchestration.component import Orchestration
from novacron.orchestration.fence.keys import TAKEN_PREFIX
from novacron.orchestration.frame.requests import DeleteVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.vms.metrics import faults
from novacron.vm.spec import Taken
from tests.api.test_forwarded import lose_b
from tests.orchestration.nodes.vm_catalog.test_names import put
from tests.orchestration.qemu_host import create, do
from tests.orchestration.sharing import cluster_of
from tests.vm_names import id_of
from tests.waiting import until

pytestmark = pytest.mark.slow


async def test_a_second_loss_lists_only_its_own_fail_overs(pair, monkeypatch):
    monkeypatch.setattr(node_vms, "READ_SECONDS", 60)
    a, b = (node.real[Orchestration].host for node in (pair.a, pair.b))
    cluster = pair.a.real[Orchestration].context.cluster
    # The first loss of b: one VM has stayed on a, and one has migrated back.
    taken = Taken(node=pair.b.id, node_name="b", at=1.0)
    await a.inventory.update((await put(a, "stayed")).id, taken=taken)
    db = await b.inventory.update((await put(b, "db")).id, earlier_takeover=taken)
    old = await put(b, "old")
    await until(lambda: len(cluster.view(VMS)) == 3)

    async def rows():
        nodes = (await pair.a.get("/cluster/nodes"))["nodes"]
        listing = await pair.a.get("/cluster/vms")
        counts = [one["vms"]["all"] for one in nodes]
        assert counts == [len(listing["vms"]), len(listing["elsewhere"])]
        return counts, nodes[1]["taken_vms"]

    assert await rows() == ([1, 2], {})
    await lose_b(pair)
    assert await rows() == ([1, 2], {})
    a.inventory.cache(db.model_copy(update={"taken": taken, "generation": 2, "name": "renamed"}))
    assert await rows() == ([2, 1], {"renamed": "a"})

    # Only the notice of its fail-over tells a deleted VM from one that was never recorded.
    await cluster.started.update(VMS, old.id, lambda _: None)
    assert await rows() == ([2, 1], {"renamed": "a"})
    await cluster.service.store.put(f"{TAKEN_PREFIX}{pair.b.id}/{old.id}", pair.a.id.encode())
    assert await rows() == ([2, 0], {"renamed": "a"})
    monkeypatch.delattr(node_vms.DeletedVms, "_read_notices")
    assert await rows() == ([2, 0], {"renamed": "a"}), "a notice needs a quorum only once"


async def test_a_recovered_and_deleted_vm_leaves_the_last_report(new_data_directory, tmp_path):
    async with cluster_of("ab", new_data_directory, tmp_path) as (a, b):
        for name in ("db", "web"):
            await b.is_indexed(await create(a.parts, name, pool="team", start=False))
        await b.parts.neighbours.query_all(60)
        await a.stop()
        await b.recover("db", node_is_off=True)
        await do(b.parts, b.parts.vms.delete, DeleteVm(vm="db", force=True))
        cluster = b.parts.context.cluster
        await until(lambda: len(cluster.view(VMS)) == 1)
        [lost] = await node_vms.DeletedVms().drop_from(
            await b.parts.neighbours.query_all(), cluster
        )
        assert [vm["name"] for vm in lost.vms] == ["web"]


async def test_a_migration_does_not_repeat_the_fail_over_metric(new_data_directory, tmp_path):
    def exported_by(member):
        member.parts.faults._update_vm_gauges()
        return dict(faults._taken.values)

    async with cluster_of("ab", new_data_directory, tmp_path) as (a, b):
        db = await create(a.parts, "db", pool="team", start=False)
        await a.parts.inventory.update(db.id, taken=Taken(node="c", node_name="c", at=1.0))
        assert exported_by(a) == {("db",): 1.0}
        await do(a.parts, a.parts.migration.migrate, MigrateVm(vm="db", to="b"))
        assert exported_by(b) == {}
        assert (await b.parts.vms.view(id_of(b.parts, "db")))["taken_from"] == "c"


async def test_both_lists_on_both_nodes_agree_about_a_vm_that_two_nodes_report(pair, monkeypatch):
    a, b = (node.real[Orchestration] for node in (pair.a, pair.b))
    db = await put(b.host, "db")
    await until(lambda: all(db.id in one.context.cluster.view(VMS) for one in (a, b)))
    monkeypatch.setitem(a.host.inventory.vms, db.id, db)
    for node in (pair.a, pair.b):
        listing, nodes = await node.get("/cluster/vms"), await node.get("/cluster/nodes")
        assert [vm["node"] for vm in (*listing["vms"], *listing["elsewhere"])] == ["b"]
        assert {one["name"]: one["vms"]["all"] for one in nodes["nodes"]} == {"a": 0, "b": 1}
