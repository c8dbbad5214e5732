"""A cordon, a drain and a rebalance name the promises that they end."""

from __future__ import annotations

import pytest

from novacron.api.operations.plans import maintenance
from novacron.orchestration.availability.drains.component import Drains
from novacron.orchestration.component import Orchestration
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.promises.planner import Planner
from tests.api.nodes import Pair
from tests.api.operations.test_vm_plans import effects, make, plan_of, send
from tests.api.vm_layer import create_vm, done
from tests.waiting import until

pytestmark = pytest.mark.slow


async def test_a_drain_names_what_its_migrations_end_together(pair: Pair) -> None:
    for name in ("db", "cache"):
        await create_vm(pair.a, name)
    await create_vm(pair.a, "web", after=["db"])
    await make(pair.a, "POST", "/vms/cache/migrate", to="b")
    await make(pair.a, "PATCH", "/vms/web", away_from=["cache"])
    # web follows db, so its start order holds.
    lost = {("web", "ends", "away_from", "cache")}
    assert effects(await plan_of(pair.a, "POST", "/node/drain")) == lost
    assert effects((await make(pair.a, "POST", "/node/drain/plan"))["plan"]) == lost
    assert not (await pair.a.get("/node/capacity"))["cordoned"]
    response = await send(pair.a, "POST", "/node/drain")
    assert effects(response.json()["plan"]) == lost
    await done(pair.a, response)
    promises = (await pair.b.get("/vms/web"))["promises"]
    assert [one["kind"] for one in promises if not one["holds"]] == ["away_from"]


async def test_a_rebalance_names_the_start_order_that_it_parts(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    await create_vm(pair.a, "db")
    web = await create_vm(pair.a, "web", after=["db"])
    rebalancer = (await pair.a.real[Drains].use()).rebalancer
    # These nodes run no guest, and a rebalance migrates only running VMs.
    destinations = {web["id"]: pair.b.real[Orchestration].context.own}

    async def unchecked(request):
        return destinations

    async def checked(request, principal):
        return {"moves": [], "refused": []}, destinations

    monkeypatch.setattr(rebalancer, "unchecked_destinations", unchecked)
    monkeypatch.setattr(rebalancer, "plan", checked)
    lost = {("web", "ends", "start_order", "db")}
    assert effects(await plan_of(pair.a, "POST", "/cluster/rebalance")) == lost
    for path in ("/cluster/rebalance/plan", "/cluster/rebalance"):
        assert effects((await send(pair.a, "POST", path)).json()["plan"]) == lost


async def test_a_cordon_concerns_the_vms_that_could_fail_over_to_the_node(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    context, changes, plan = pair.a.real[Orchestration].context, [], Planner.plan
    db, _ = [await create_vm(pair.b, name) for name in ("db", "web")]
    await until(lambda: len(context.cluster.view(VMS)) == 2)
    records, view = dict(context.cluster.view(VMS)), context.cluster.view
    spec = records[db["id"]].spec | {"on_node_loss": "restart"}
    records[db["id"]] = records[db["id"]].model_copy(update={"spec": spec})

    async def note(planner, change, *arguments, **options):
        changes.append((change.cordoned_nodes, change.concerns))
        return await plan(planner, change, *arguments, **options)

    monkeypatch.setattr(context.cluster, "view", lambda one: records if one is VMS else view(one))
    monkeypatch.setattr(Planner, "plan", note)
    for path in ("/node/cordon", "/node/drain"):
        assert (await plan_of(pair.a, "POST", path))["notes"] == []
    assert changes == [([context.own.id], [db["id"]])] * 2
    monkeypatch.setattr(maintenance, "MAX_CHECKED_VMS", 0)
    for path in ("/node/cordon", "/node/drain"):
        assert (await plan_of(pair.a, "POST", path))["notes"] == []
        assert changes[-1] == ([context.own.id], [db["id"]])
    assert "vm check" in (await make(pair.a, "POST", "/node/cordon"))["plan"]["notes"][0]
