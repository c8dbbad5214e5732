"""A name such as db01 means what has that name, although it may begin the id of something else.

Ids are random, so each test names one thing after the first digits of another's id.
"""

from __future__ import annotations

from typing import Any
from unittest.mock import PropertyMock, patch

from novacron.orchestration.availability.replication.component import VmReplication
from novacron.orchestration.component import Orchestration
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.primaries import PRIMARIES, Primary
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.nodes.vm_history.vm_search import VmSearch
from novacron.orchestration.vms.component import Vms
from novacron.orchestration.vms.power_commands import VmPowerCommands
from tests.api.calling import concluded
from tests.api.grpc.client import connected
from tests.api.nodes import Node, Pair
from tests.api.projects.teams import add_project, call, other_id, token, upload
from tests.api.vm_layer import SMALL_VM, Vm, create_vm
from tests.vm_names import vm_named
from tests.waiting import until


async def rivals(pair: Pair, project: str = "") -> tuple[Vm, Vm, str]:
    """Return payroll on a, the VM on b that is named after its id, and that short name."""
    payroll = await create_vm(pair.a, f"{project}payroll")
    name = payroll["id"][:6]
    return payroll, await create_vm(pair.b, project + name), name


async def status(node: Node, method: str, path: str, body: object = None) -> int:
    async with node.client() as client:
        return (await client.request(method, path, json=body)).status_code


async def test_a_name_on_another_node_wins_over_a_local_id(pair: Pair) -> None:
    payroll, named, name = await rivals(pair)
    for node in (pair.a, pair.b):
        for reference in (name, name.upper(), f"default_{name}", f"{name}@b"):
            assert (await node.get(f"/vms/{reference}"))["id"] == named["id"]
        assert (await node.get(f"/vms/{payroll['id'][:7]}"))["name"] == "payroll"
        assert await status(node, "DELETE", f"/vms/{name}@a") == 404
        assert await status(node, "GET", f"/vms/{name}@a/export") == 404
    async with connected(pair.a) as grpc:
        assert (await grpc.call("VmRead", vm=name)).id == named["id"]
    assert await status(pair.a, "GET", f"/vms/{name}/export") == 200
    assert (await concluded(pair.b, "vm.export"))[-1]["details"]["id"] == named["id"]

    assert (await call(pair.a, "DELETE", f"/vms/{name}"))["subject"] == name
    for node in (pair.a, pair.b):
        for reference in (name, name.upper(), f"default_{name}", f"{name}@a"):
            assert await status(node, "DELETE", f"/vms/{reference}") == 404
        assert await status(node, "POST", "/vms", SMALL_VM | {"name": "x", "after": [name]}) == 404
        assert (await node.get(f"/vms/{payroll['id'][:7]}"))["name"] == "payroll"


async def test_a_past_name_is_no_id_prefix_on_a_single_node(node: Node, web: Vm) -> None:
    deleted, renamed = web["id"][:4], web["id"][:5]
    for name in (deleted, renamed):
        await create_vm(node, name)
    await call(node, "DELETE", f"/vms/{deleted}")
    await call(node, "PATCH", f"/vms/{renamed}", {"name": "other"})
    inventory = node.real[Orchestration].host.inventory
    inventory.past_names.clear()
    await inventory.open()  # As at the next boot.
    for name in (deleted, renamed):
        assert await status(node, "DELETE", f"/vms/{name}") == 404
    again = await create_vm(node, deleted)
    assert (await node.get(f"/vms/{deleted}"))["id"] == again["id"]


async def test_a_past_name_leads_to_no_other_project_of_a_member(node: Node) -> None:
    await add_project("shop", node)
    name = (await create_vm(node, "shop_payroll"))["id"][:6]
    await create_vm(node, name)
    await call(node, "DELETE", f"/vms/{name}")
    async with node.client(await token(node, "default", "shop")) as member:
        assert (await member.delete(f"/vms/{name}")).status_code == 404
        assert (await member.get(f"/vms/shop_{name}")).json()["name"] == "shop_payroll"


async def test_a_name_on_an_unreachable_node_is_no_id_prefix(pair: Pair) -> None:
    payroll, named, name = await rivals(pair)
    cluster = pair.a.real[Orchestration].context.cluster
    await until(lambda: named["id"] in cluster.view(VMS))
    pair.link.broken = True
    assert await status(pair.a, "DELETE", f"/vms/{name}") == 503
    assert await status(pair.a, "DELETE", f"/vms/{name}@a") == 404
    longer = f"/vms/{payroll['id'][:7]}"
    assert (await pair.a.get(longer))["name"] == "payroll"
    with patch.object(ClusterRecords, "is_synchronized", PropertyMock(return_value=False)):
        assert await status(pair.a, "DELETE", longer) == 503


async def test_the_name_of_a_vm_at_another_site_is_no_id_prefix(node: Node, web: Vm) -> None:
    cluster, name = node.real[Orchestration].context.cluster, web["id"][:6]
    away, id = Primary(pairing="dr", generation=1, name=name, since=0), other_id(web["id"])
    await (await cluster.start()).update(PRIMARIES, id, lambda _: away)
    await until(lambda: id in cluster.view(PRIMARIES))
    assert await status(node, "DELETE", f"/vms/{name}") == 404
    assert await status(node, "POST", "/vms", SMALL_VM | {"name": "app", "after": [name]}) == 404
    assert (await node.get(f"/vms/{web['id'][:7]}"))["name"] == "web"


async def test_only_an_id_prefix_costs_a_search(pair: Pair) -> None:
    here, there = await create_vm(pair.a, "db01db01"), await create_vm(pair.b, "dc01dc01")
    with patch.object(VmSearch, "matching", side_effect=AssertionError):
        for vm in (here, there):
            for reference in (vm["name"], vm["id"]):
                assert (await pair.a.get(f"/vms/{reference}"))["id"] == vm["id"]


async def test_a_prefix_of_ids_on_two_nodes_is_ambiguous(pair: Pair, web_on_b: Vm) -> None:
    web = vm_named(pair.b.real[Orchestration].host.inventory, "web")
    twin = web.model_copy(update={"id": web.id[:24] + 12 * "0", "name": "twin", "disks": ()})
    pair.a.real[Orchestration].host.inventory.cache(twin)
    for node in (pair.a, pair.b):
        assert await status(node, "DELETE", f"/vms/{web.id[:8]}") == 422


async def test_only_a_name_that_a_member_may_see_wins(pair: Pair) -> None:
    for project in ("shop", "blog"):
        await add_project(project, pair.a, pair.b)
    payroll, named, name = await rivals(pair, "shop_")
    async with pair.a.client(await token(pair.a, "shop")) as member:
        assert (await member.get(f"/vms/{name}")).json()["id"] == named["id"]
        prefix = payroll["id"][:7]
        for foreign in (f"blog_{prefix}", f"default_{prefix}"):
            await call(pair.b, "PATCH", f"/vms/{named['id']}", {"name": foreign})
            assert (await member.get(f"/vms/{prefix}")).json()["id"] == payroll["id"]
        # Behind the gate payroll goes by its id, which a name must not capture.
        await create_vm(pair.a, f"shop_{payroll['id']}")
        assert (await member.get("/vms/payroll")).json()["id"] == payroll["id"]


async def test_a_name_in_a_body_wins_over_a_local_id(pair: Pair) -> None:
    _, _, name = await rivals(pair)
    await create_vm(pair.a, "web")
    assert await status(pair.a, "PATCH", "/vms/web", {"after": [name]}) == 404
    await call(pair.a, "POST", "/vms", SMALL_VM | {"name": "app", "after": [name]})
    app = await pair.a.get("/vms/app")
    assert (app["node"], app["after"]) == ("b", [name])


async def test_a_vms_name_does_not_mean_the_replica_of_another(pair: Pair) -> None:
    payroll, _, name = await rivals(pair)
    await call(pair.a, "PATCH", "/vms/payroll", {"replicate_seconds": 3600})
    await until((await pair.b.real[VmReplication].use()).replicas._replica_store.rounds)
    await create_vm(pair.a, remote := payroll["id"][:7])
    for taken in (name, remote):
        assert await status(pair.b, "DELETE", f"/replicas/{taken}") == 404
    deleted = await call(pair.b, "DELETE", f"/replicas/{payroll['id'][:8]}")
    assert deleted["deleted"] == payroll["id"]


async def test_an_images_name_on_another_node_wins_over_a_local_id(pair: Pair) -> None:
    golden = await upload(pair.a, "golden")
    named = await upload(pair.b, name := golden["id"][:6], "boot")
    assert await status(pair.a, "DELETE", f"/images/{name}") == 404
    assert await status(pair.a, "POST", "/vms", SMALL_VM | {"name": "web", "image": name}) == 404
    assert await call(pair.a, "DELETE", f"/cluster/images/{name}") == {"deleted": named["id"]}
    assert (await pair.a.get(f"/images/{golden['id'][:7]}"))["name"] == "golden"


async def test_a_handler_gets_the_id_for_every_reference(pair: Pair, web_on_b: Vm) -> None:
    id, service = web_on_b["id"], (await pair.b.real[Vms].use()).vms
    with patch.object(service, "cloud_init", wraps=service.cloud_init) as handler:
        for node in (pair.a, pair.b):
            for reference in ("web", "WEB", "default_web", id[:8], id.upper(), id):
                await node.get(f"/vms/{reference}/cloud-init")
        async with pair.a.client() as admin:
            missing = (await admin.get("/nodes/b/vms/webb/cloud-init")).json()
    assert [one.args[0].vm for one in handler.call_args_list] == 12 * [id]
    assert missing["remedy"].startswith("did you mean web?")


async def test_a_call_does_not_follow_a_vm_that_leaves_its_project(node: Node) -> None:
    for project in ("shop", "blog"):
        await add_project(project, node)
    vm = await create_vm(node, "shop_web")
    inventory, stop = node.real[Orchestration].host.inventory, VmPowerCommands.stop

    async def stop_after_a_move(*arguments: Any) -> Any:
        await inventory.update(vm["id"], name="blog_web")
        return await stop(*arguments)

    with patch.object(VmPowerCommands, "stop", stop_after_a_move):
        async with node.client(await token(node, "shop")) as member:
            response = await member.post("/vms/web/stop", json={})
    assert response.status_code == 404
    assert "blog" not in response.text
    assert inventory.get(vm["id"]).name == "blog_web"
