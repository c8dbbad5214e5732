"""A plan that cannot be made says so, and blocks nothing."""

from __future__ import annotations

import pytest
import trio

from novacron.api import forwarded
from novacron.api.operations.plans import PLANNED, planning
from novacron.orchestration.component import Orchestration
from novacron.orchestration.host.hooks import Hook
from novacron.orchestration.promises import planner
from novacron.security.access.policy import RULES
from tests.api.nodes import Node, Pair
from tests.api.projects.teams import token
from tests.api.routes import OPERATIONS
from tests.api.vm_layer import Vm, done

WITHOUT_A_PLAN = {
    "changes no VM, nor anything that one relies on": """
        account. alert. certificate. cluster.backup cluster.scrub cluster.test cluster.upload_backup
        directory. environment. grant. group. join_token. login. ml. node.doctor provider. source.add
        source.edit source.scan token. transfer. user. backup.verify backup.target.unlock
        site.test vm.name.release saved.""",
    "removes only data that no VM and no backup uses": "backup.target.prune pool.check",
    "is refused while a VM reads from the source": "source.remove",
    "takes back only what its task has done so far": "task.cancel",
    "only adds": """
        backup.create backup.target.add image.import network.create node.join pool.add pool.grow
        pool.adopt pool.accept project.create replica.clone site.add site.join vm.clone
        image.create""",
    "is refused while a VM uses the image": "image.delete cluster.image.delete",
    "changes only the guest, or the pace of work": """
        vm.exec vm.import.limit backup.attach backup.detach""",
    "has a dry run of its own": """
        backup.restore_all cluster.restore cluster.shutdown site.promote source.import""",
    "is about hosts and their links, and ends no promise": """
        cluster.balancing. cluster.cpu. cluster.data_network. node.address. node.uncordon""",
    "takes back a drain": "node.undrain",
    "repairs what has failed": "cluster.recover pool.unlock",
    "is refused without `force`, with the danger, if it may lose data": "pool.restore",
}
"""How the names of the operations begin, by the reason."""


def test_each_change_is_planned_or_has_a_reason_not_to_be() -> None:
    exempt = tuple(" ".join(WITHOUT_A_PLAN.values()).split())
    changes = {
        row.name for row in OPERATIONS if RULES[row.action].changes and row.dry_run != "always"
    }
    assert PLANNED.keys() <= changes
    assert {name for name in changes - PLANNED.keys() if not name.startswith(exempt)} == set()
    assert [one for one in exempt if not any(name.startswith(one) for name in changes)] == []


async def plan_of_deletion(node: Node) -> dict:
    async with node.client() as client:
        response = await client.delete("/plans/vms/web")
    assert response.status_code == 200, response.text
    return response.json()


async def delete(node: Node) -> dict:
    async with node.client() as client:
        response = await client.delete("/vms/web")
    await done(node, response)
    return response.json()["plan"]


async def test_without_a_quorum(pair: Pair, web_on_b: Vm, monkeypatch: pytest.MonkeyPatch) -> None:
    assert (await plan_of_deletion(pair.b))["unknown"] == []
    for name in ("QUORUM_SECONDS", "DRY_RUN_QUORUM_SECONDS"):
        monkeypatch.setattr(planner, name, 0.1)
    await pair.a.real.stop()
    for plan in (await plan_of_deletion(pair.b), await delete(pair.b)):
        assert plan["effects"]
        assert "no quorum" in plan["unknown"][0]


async def test_a_node_of_an_earlier_release_neither_plans_nor_changes(
    pair: Pair, web_on_b: Vm, monkeypatch: pytest.MonkeyPatch
) -> None:
    parse = forwarded._parse_request

    def without_plans(rows, node, body):
        return parse({k: v for k, v in rows.items() if not k.startswith("plan.")}, node, body)

    monkeypatch.setattr(forwarded, "_parse_request", without_plans)
    plan = await plan_of_deletion(pair.a)
    assert plan["effects"] == []
    assert "upgrade the older" in plan["unknown"][0].lower()
    assert (await pair.b.get("/vms/web"))["state"] == "stopped"


async def test_a_component_that_is_down_is_named(node: Node, web: Vm) -> None:
    node.real[Orchestration].hooks.promises["mirrors"] = Hook()
    for plan in (await plan_of_deletion(node), await delete(node)):
        assert plan["effects"]
        assert "component mirrors" in plan["unknown"][0]


async def test_a_member_does_not_learn_why_a_component_is_down(node: Node, web: Vm) -> None:
    member = await token(node, "default")
    node.real[Orchestration].hooks.promises["mirrors"] = Hook()
    async with node.client(member) as client:
        planned, made = [
            (await client.delete(path)).json() for path in ("/plans/vms/web", "/vms/web")
        ]
    for plan in (planned, made["plan"]):
        assert plan["unknown"] == ["not all could be checked; an administrator can see why"]


@pytest.mark.parametrize("fault", ["hangs", "raises"])
async def test_a_fault_of_the_plan_does_not_stop_the_change(
    node: Node, web: Vm, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    async def plan(*arguments, **options):
        if fault == "hangs":
            await trio.sleep_forever()
        raise ZeroDivisionError

    monkeypatch.setattr(planning, "MAX_DELAY_SECONDS", 0.1)
    monkeypatch.setattr(planner.Planner, "plan", plan)
    assert (await delete(node))["unknown"][0].startswith("cannot plan this change")
