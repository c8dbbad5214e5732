"""A dry run names what the change then does, and changes nothing."""

from __future__ import annotations

import re

from novacron.orchestration.component import Orchestration
from tests.api.nodes import Node
from tests.api.routes import OPERATIONS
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


async def test_no_dry_run_or_check_starts_the_cluster_state(node: Node) -> None:
    await create_vm(node, "web")
    in_path = {"vm": "web", "name": "web", "project": "default", "disk": "root", "rule": "1"}
    required = {"size_bytes": 2**20, "at": "02:00", "traffic": "tcp/80"}
    further = {
        "plan.project.edit": {"networks": ["lan"]},
        "plan.backup.schedule.set": {"all": True},
        "plan.vm.edit": {"name": "shop_web"},
        "plan.vm.create": {"disk_bytes": 2**20, "on_node_loss": "restart"},
    }
    context, started_by = node.real[Orchestration].context, []
    async with node.client() as client:
        for row in (row for row in OPERATIONS if row.name.startswith("plan.")):
            body = {
                name: required.get(name, "other")
                for name, field in row.request_record().model_fields.items()
                if field.is_required() and name not in row.path_fields
            } | further.get(row.name, {})
            path = re.sub(r"{(\w+)}", lambda name: in_path.get(name[1], "other"), row.path)
            response = await client.request(row.method, path, json=body if row.has_body else None)
            assert response.status_code != 500, (row.name, response.text)
            started_by += [] if context.is_standalone else [row.name]
    assert started_by[:1] == []
    assert (await node.get("/cluster/vm-checks"))["ok"]
    assert context.is_standalone
