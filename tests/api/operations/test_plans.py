"""A dry run names what the change then does, and changes nothing."""

from __future__ import annotations

from tests.api.nodes import Node
from tests.api.vm_layer import create_vm, done


def effects(plan):
    return [(one["vm"], one["outcome"], one["kind"], one["subject"]) for one in plan["effects"]]


async def test_a_dry_run_has_the_plan_of_the_change_and_keeps_the_vm(node: Node) -> None:
    await create_vm(node, "web")
    async with node.client() as client:
        plan = (await client.delete("/plans/vms/web?trash=true")).json()
        assert ("web", "trashes", "disk", "root") in effects(plan)
        assert (plan["refusal"], plan["unknown"]) == (None, [])
        response = await client.delete("/vms/web?trash=true")
        assert response.json()["plan"] == plan
        await done(node, response)
        assert (await client.delete("/plans/vms/web")).status_code == 404


async def test_a_dry_run_has_the_refusal_of_the_change(node: Node) -> None:
    await create_vm(node, "web", protect=True)
    async with node.client() as client:
        plan = (await client.delete("/plans/vms/web")).json()
        problem = (await client.delete("/vms/web")).json()
    assert ("web", "destroys", "vm", "") in effects(plan)
    assert plan["refusal"]["why"] == "web is protected"
    assert plan["refusal"]["code"] == problem["code"]
