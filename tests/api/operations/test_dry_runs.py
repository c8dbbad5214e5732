"""A dry run is in the audit log as one, whichever way it came."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from novacron.api.grpc.methods import to_camel_case
from novacron.security import Role
from tests.api.calling import calling, records, until
from tests.api.grpc.client import connected, grpc
from tests.api.nodes import Node, Pair
from tests.api.routes import OPERATIONS
from tests.api.vm_layer import SMALL_VM, Vm

FOR_ADMINS = ("cluster.shutdown", "network.create", "site.migrate", "source.import")
PLANS = [row for row in OPERATIONS if row.path.endswith("/plan") and row.action not in FOR_ADMINS]
"""Without those for administrators, whose role is usually not forwarded to another node."""
BODIES: dict[str, dict[str, Any]] = {
    "vm.create.plan": SMALL_VM | {"name": "db"},
    "vm.import.plan": {"descriptor": "name: db\nsata0: local:vm-100-disk-0"},
    "vm.migrate.plan": {"to": "a"},
}
RESTORE = {"id": "0" * 16}


def audited(node: Node) -> list[tuple[str, bool]]:
    return [
        (one["action"], one["details"].get("dry_run", False))
        for one in records(node)
        if one["outcome"] == "started" and one["actor"].startswith("token:")
    ]


def test_every_operation_with_a_dry_run_declares_it() -> None:
    for row in OPERATIONS:
        is_plan = row.path.endswith("/plan") or row.path.split("/")[1] == "plans"
        assert (row.dry_run == "always") == is_plan, row.name
        on_request = "dry_run" in row.request_record().model_fields and not is_plan
        assert (row.dry_run == "on request") == on_request, row.name


async def test_the_plan_of_a_shutdown_on_the_node_that_is_asked(node: Node) -> None:
    async with calling(node, Role.ADMIN) as client:
        assert (await client.post("/api/v1/cluster/shutdown/plan")).is_success
    assert audited(node) == [("cluster.shutdown.plan", True)]


async def test_the_plan_of_a_network_creates_none(node: Node) -> None:
    async with calling(node, Role.ADMIN) as client:
        assert (await client.post("/api/v1/networks/lan/plan", json={"bridge": "br0"})).is_success
    assert audited(node) == [("network.create.plan", True)]
    assert (await node.get("/networks"))["networks"] == []


async def test_the_plan_of_a_migration_to_another_site(node: Node) -> None:
    async with calling(node, Role.ADMIN) as client:
        await client.post("/api/v1/vms/web/site-migration/plan", json={"site": "dr"})
    assert audited(node) == [("site.migrate.plan", True)]


async def test_by_rest_on_the_node_that_is_asked_and_on_the_one_that_answers(
    pair: Pair, web_on_b: Vm
) -> None:
    async with calling(pair.a, Role.OPERATOR) as client:
        for row in PLANS:
            path = f"/api/v1/nodes/b{row.path.format(vm='web')}"
            answer = await client.post(path, json=BODIES.get(row.name))
            assert answer.is_success, answer.text
        await client.post("/api/v1/vms/web/migrate", json={"to": "b"})
    expected = [*((f"{row.action}.plan", True) for row in PLANS), ("vm.migrate", False)]
    assert audited(pair.a) == audited(pair.b)[1:] == expected


async def test_the_plan_of_a_change_on_the_node_that_is_asked_and_on_the_vms(
    pair: Pair, web_on_b: Vm
) -> None:
    async with calling(pair.a, Role.OPERATOR) as client:
        assert (await client.delete("/api/v1/plans/vms/web")).json()["effects"]
    assert audited(pair.a) == audited(pair.b)[1:] == [("vm.delete.plan", True)]


async def test_a_restore_is_a_dry_run_only_on_request(node: Node) -> None:
    async with calling(node, Role.ADMIN) as client:
        for dry_run in (True, False, "true"):
            await client.post("/api/v1/cluster/restore", json=RESTORE | {"dry_run": dry_run})
        await client.post("/api/v1/cluster/restore", content=b'["dry_run"')
    assert audited(node) == [("cluster.restore.plan", True), *[("cluster.restore", False)] * 3]


async def test_a_denied_dry_run_is_no_denied_migration(node: Node) -> None:
    async with calling(node, Role.VIEWER) as client:
        await client.post("/api/v1/vms/web/migrate/plan", json={"to": "node-b"})
    await until(node, "vm.migrate.plan", "denied")


async def test_by_grpc(pair: Pair, web_on_b: Vm) -> None:
    node = pair.b
    async with connected(node, Role.ADMIN) as client:
        for row in PLANS:
            named = dict.fromkeys(row.path_fields, "web")
            await client.call(to_camel_case(row.name), **named, **BODIES.get(row.name, {}))
        for dry_run in (True, False):
            with suppress(grpc.RpcError):  # Nothing was uploaded.
                await client.call("ClusterRestore", **RESTORE, dry_run=dry_run)
    restores = [("cluster.restore.plan", True), ("cluster.restore", False)]
    assert audited(node)[1:] == [*((f"{row.action}.plan", True) for row in PLANS), *restores]
