"""`vm show`, `vm check`, `cluster status` and the metrics read what holds for a VM."""

from __future__ import annotations

from unittest.mock import AsyncMock

import pytest

from novacron.orchestration.availability.failover.component import VmFailover
from novacron.orchestration.backups.target_checks import TargetChecks
from novacron.orchestration.frame.peers import UnknownRequestError
from novacron.orchestration.promises import metrics, reports
from novacron.orchestration.promises.checker import PromiseChecker
from novacron.orchestration.promises.component import Promises
from novacron.orchestration.scheduler.component import Scheduling
from tests.api.nodes import Node, Pair
from tests.api.projects.teams import add_project, call, token
from tests.api.vm_layer import create_vm, features
from tests.waiting import until


def verdicts(vm):
    return [(one["kind"], one["subject"], one["holds"]) for one in vm["promises"]]


async def test_details_check_and_metrics_agree(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    db = await create_vm(node, "db", protect=True)
    web = await create_vm(node, "web", after=["db"])
    checks = await node.get("/cluster/vm-checks")
    assert (checks["ok"], checks["unchecked"]) == (True, [])
    assert [verdicts(vm) for vm in checks["vms"]] == [
        [("delete_protection", "", True)],
        [("start_order", "db", True)],
    ]

    await call(node, "PATCH", "/vms/web", {"away_from": ["db"], "replicate_seconds": 60})
    checks = await node.get("/cluster/vm-checks?failing=true")
    [failing] = checks["vms"]
    assert (checks["ok"], failing["name"], failing["ok"]) == (False, "web", False)
    assert verdicts(failing) == [
        ("replica", "", False),
        ("start_order", "db", True),
        ("away_from", "db", False),
    ]
    assert (await node.get("/vms/web"))["promises"] == failing["promises"]
    assert (await node.get(f"/cluster/vm-checks?ids={db['id']}"))["ok"]

    update = (await node.real[Promises].use()).promise_metrics.update
    await call(node, "PATCH", "/vms/web", {"on_node_loss": "restart"})
    await update(web["id"])
    assert ("web", "away_from") in metrics.BROKEN.values
    await call(node, "PATCH", "/vms/web", {"name": "till", "away_from": []})
    await update(web["id"])
    ours = {labels for labels in metrics.BROKEN.values if labels[0] in ("web", "till")}
    assert ours >= {("till", "replica"), ("till", "failover")}
    assert ("web", "away_from") not in ours
    assert ("till", "away_from") not in ours
    assert ("till",) in metrics.EXPOSED.values
    with monkeypatch.context() as patch:
        patch.setattr(node.real[VmFailover], "available", False)
        await update(web["id"])
    assert ("till",) in metrics.EXPOSED.values
    await call(node, "DELETE", "/vms/till")
    await update(web["id"])
    assert ("till",) not in metrics.EXPOSED.values


async def test_a_component_that_is_down_is_named_and_hides_nothing_else(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    await create_vm(node, "web", protect=True, near=["db"])
    monkeypatch.setattr(node.real[Scheduling], "available", False)
    vm = await node.get("/vms/web")
    assert verdicts(vm) == [("delete_protection", "", True)]
    assert "component scheduler" in vm["unchecked"][0]
    assert (await node.get("/cluster/vm-checks?failing=true"))["unchecked"] == vm["unchecked"]
    with monkeypatch.context() as patch:
        patch.setattr(PromiseChecker, "lacks_records", True)
        vm = await node.get("/vms/web")
        assert (vm["promises"], "yet to load" in vm["unchecked"][0]) == ([], True)
    monkeypatch.setattr(PromiseChecker, "check", AsyncMock(side_effect=ZeroDivisionError))
    assert "unexpected error" in (await node.get("/vms/web"))["unchecked"][0]
    monkeypatch.setattr(node.real[Promises], "available", False)
    assert "component promises" in (await node.get("/vms/web"))["unchecked"][0]


@pytest.mark.slow
async def test_all_nodes_are_checked_also_older_ones_and_members_see_only_their_own(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b = pair.a, pair.b
    await add_project("shop", a, b)
    secret = await create_vm(a, "secret", near=["absent"])
    await create_vm(a, "shop_db")
    web = await create_vm(b, "shop_web", away_from=["shop_db"], protect=True)
    known = [(await one.real[Promises].use()).vms for one in (a, b)]
    await until(lambda: known[0].get(web["id"]) and known[1].named("shop_db"))
    checks = await a.get("/cluster/vm-checks")
    assert [(vm["name"], vm["node"], vm["ok"]) for vm in checks["vms"]] == [
        ("secret", "a", False),
        ("shop_db", "a", True),
        ("shop_web", "b", True),
    ]
    assert verdicts(checks["vms"][2]) == [
        ("delete_protection", "", True),
        ("away_from", "shop_db", True),
    ]
    assert (checks["unchecked"], len(checks["forecast"])) == ([], 2)

    async with a.client(await token(a, "shop", scope="cluster")) as client:
        for query in ("", f"?ids={secret['id']},{web['id']}"):
            response = await client.get(f"/cluster/vm-checks{query}")
            assert response.json()["ok"]
            assert "shop_web" in response.text
            assert "secret" not in response.text
            assert "forecast" not in response.json()

    async def unknown(*arguments: object) -> None:
        raise UnknownRequestError("b does not know vm.promises")

    monkeypatch.setattr(reports.PROMISES, "call", unknown)
    with_older = await a.get("/cluster/vm-checks")
    assert with_older["vms"] == checks["vms"]
    assert with_older["unchecked"] == [
        "b runs an older release, so its VMs are judged by its last report"
    ]

    pair.link.broken = True
    without_b = await a.get("/cluster/vm-checks")
    assert without_b["vms"] == checks["vms"]
    assert "b is unreachable, so its VMs are judged by its last report" in without_b["unchecked"]
    # The broken link leaves the session open, which a lost node's does not stay.
    stranded = (await features(a)).stranded
    monkeypatch.setattr(stranded, "find", AsyncMock(return_value=web["id"]))
    shown = await a.get("/vms/shop_web")
    assert (shown["stranded"], shown["promises"]) == (True, checks["vms"][2]["promises"])


async def test_a_target_that_cannot_be_listed_is_unchecked(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    web, check = await create_vm(node, "web"), AsyncMock(return_value={"vault": "no route"})
    monkeypatch.setattr(TargetChecks, "check", check)
    assert (await node.get("/cluster/vm-checks"))["unchecked"] == []
    assert (await node.get("/cluster/vm-checks?list_targets=true"))["unchecked"] == [
        "cannot tell whether backup target vault still has the backups: no route"
    ]
    check.assert_awaited_once_with([web["id"]])
