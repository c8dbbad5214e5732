"""The plans of the changes of VMs: what they name, and that they refuse as the change does."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from novacron.orchestration.component import Orchestration
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.sites.copies.records import COPIES
from novacron.orchestration.vms.trash import store
from novacron.vm.errors import VmConflictError
from tests.api.nodes import Node, Pair
from tests.api.vm_layer import MIB, SMALL_VM, add_disk_with_data, create_vm, done
from tests.orchestration.sites.paired import paired_sites
from tests.waiting import until


async def send(node: Node, method: str, path: str, **body: Any) -> Any:
    async with node.client() as client:
        return await client.request(method, path, json=body if method != "DELETE" else None)


async def make(node: Node, method: str, path: str, **body: Any) -> Any:
    response = await send(node, method, path, **body)
    assert response.is_success, response.text
    return await done(node, response) if response.status_code == 202 else response.json()


async def plan_of(node: Node, method: str, path: str, **body: Any) -> dict[str, Any]:
    return await make(node, method, f"/plans{path}", **body)


async def replacement(node: Node, **fields: Any) -> dict[str, Any]:
    return await plan_of(
        node, "POST", "/vms/web/replacement", **SMALL_VM | {"name": "web"} | fields
    )


def effects(plan: dict[str, Any]) -> set[tuple[str, ...]]:
    return {(one["vm"], one["outcome"], one["kind"], one["subject"]) for one in plan["effects"]}


async def refused_alike(node: Node, method: str, path: str, **body: Any) -> str:
    """Return why both a dry run and its change are refused."""
    refusal = (await plan_of(node, method, path, **body))["refusal"]
    problem = (await send(node, method, path, **body)).json()
    assert refusal["code"] == problem["code"]
    assert all(refusal[part].lower() in problem["detail"].lower() for part in ("what", "why"))
    return f"{refusal['what']}: {refusal['why']}"


async def test_an_edit_names_the_promises_that_it_ends_and_changes_nothing(node: Node) -> None:
    await create_vm(node, "db")
    before = await create_vm(node, protect=True, autostart="always", after=["db"])
    plan = await plan_of(node, "PATCH", "/vms/web", protect=False, autostart="never", after=[])
    assert effects(plan) == {
        ("web", "ends", "delete_protection", ""),
        ("web", "ends", "autostart", ""),
        ("web", "ends", "start_order", "db"),
    }
    assert await node.get("/vms/web") == before
    assert "already exists" in await refused_alike(node, "PATCH", "/vms/web", name="db")
    assert "too large" in await refused_alike(node, "PATCH", "/vms/web", memory_bytes=2**42)


async def test_the_plan_of_an_edit_reads_no_list_of_all_vms(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    await create_vm(node, "db")
    await create_vm(node, after=["db"], near=["db"])
    monkeypatch.delattr(Inventory, "_names")
    plan = await plan_of(node, "PATCH", "/vms/db", name="store", away_from=["nobody"])
    assert (plan["refusal"], plan["unknown"]) == (None, [])


async def test_what_the_node_lacks_is_a_refusal(node: Node) -> None:
    await create_vm(node)
    device = {"pci_devices": ["gpu"]}
    assert "no PCI device" in await refused_alike(node, "PATCH", "/vms/web", **device)
    new = SMALL_VM | device | {"name": "db"}
    assert "no PCI device" in await refused_alike(node, "POST", "/vms", **new)


async def test_the_plan_of_a_purge_reads_only_the_vms_that_have_trash(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("web", "db"):
        await create_vm(node, name)
    await add_disk_with_data(node, "data")
    [entry] = (await make(node, "DELETE", "/vms/web/disks/data"))["result"]["trash"]
    reader = Mock(wraps=store.trash_entries_of_vm)
    monkeypatch.setattr(store, "trash_entries_of_vm", reader)
    assert (await plan_of(node, "DELETE", f"/trash/{entry['id']}"))["effects"]
    assert {call.args[0].name for call in reader.call_args_list} == {"web"}
    await make(node, "DELETE", f"/trash/{entry['id']}")
    assert (await node.get("/trash"))["entries"] == []


async def test_a_new_vm_is_planned_on_the_node_that_would_get_it(pair: Pair) -> None:
    await make(pair.a, "POST", "/node/cordon")
    new = SMALL_VM | {"name": "web", "protect": True}
    plan = await plan_of(pair.a, "POST", "/vms", **new)
    assert (effects(plan), plan["refusal"]) == ({("web", "begins", "delete_protection", "")}, None)
    assert (await pair.b.get("/vms"))["vms"] == []
    assert "no boot source" in await refused_alike(pair.a, "POST", "/vms", name="x", start=False)


async def test_a_replacement_counts_what_the_old_vm_has_as_free(node: Node) -> None:
    await make(node, "POST", "/networks", name="lan", bridge="br0", subnets=["10.9.0.0/24"])
    nic = {"network": "lan", "ips": ["10.9.0.5"], "mac": "52:54:00:00:00:05"}
    taken = {"nics": [nic]}
    await create_vm(node, **taken)
    for own in ({"ips": []}, {"mac": None}):
        other = SMALL_VM | taken | {"name": "db", "nics": [nic | own]}
        assert "in use by web" in await refused_alike(node, "POST", "/vms", **other)
    quota = {"vms": 1, "cpus": 1, "disk_bytes": 16 * MIB}
    await make(node, "PATCH", "/projects/default", **quota)
    plan = await replacement(node, **taken)
    assert (plan["refusal"], plan["unknown"]) == (None, [])
    for more in ({"cpus": 2}, {"trash": True}):
        assert "quota" in (await replacement(node, **more))["refusal"]["code"]


async def test_a_replacement_names_only_what_the_new_vm_lacks(node: Node) -> None:
    await create_vm(node, "db")
    await create_vm(node, autostart="always", after=["db"])
    await create_vm(node, "proxy", after=["web"])
    assert effects(await replacement(node, autostart="always")) == {
        ("web", "destroys", "vm", ""),
        ("web", "destroys", "disk", "root"),
        ("web", "ends", "start_order", "db"),
        ("proxy", "ends", "start_order", "web"),
    }
    assert "already exists" in (await replacement(node, name="db"))["refusal"]["what"]
    await make(node, "PATCH", "/vms/web", protect=True)
    assert (await replacement(node))["refusal"]["why"] == "web is protected"


async def test_a_replacement_on_another_node_is_checked_as_far_as_possible(pair: Pair) -> None:
    await create_vm(pair.b)
    assert (await replacement(pair.a, on="b"))["unknown"] == []
    plan = await replacement(pair.a, on="a")
    assert plan["refusal"] is None
    assert "would be created on a" in plan["unknown"][0]
    assert (
        "no boot source" in (await replacement(pair.a, on="a", disk_bytes=None))["refusal"]["why"]
    )


async def test_snapshots_and_the_trash_name_the_data_that_goes(node: Node) -> None:
    await create_vm(node)
    await make(node, "POST", "/vms/web/snapshots", name="early")
    await add_disk_with_data(node, "data")
    for path, outcome in (("restore", "trashes"), ("revert", "destroys")):
        assert effects(await plan_of(node, "POST", f"/vms/web/{path}", snapshot="early")) == {
            ("web", outcome, "disk_content", ""),
            ("web", outcome, "disk", "data"),
        }
    plan = await plan_of(node, "DELETE", "/vms/web/snapshots/early")
    assert effects(plan) == {("web", "destroys", "snapshot", "early")}
    plan = await plan_of(node, "DELETE", "/vms/web/disks/data")
    assert effects(plan) == {("web", "trashes", "disk", "data")}
    [entry] = (await make(node, "DELETE", "/vms/web/disks/data"))["result"]["trash"]
    plan = await plan_of(node, "DELETE", f"/trash/{entry['id']}")
    assert effects(plan) == {("web", "destroys", "trash_entry", entry["id"])}


async def test_a_disk_that_was_never_written_is_not_promised_to_the_trash(node: Node) -> None:
    await create_vm(node)
    await make(node, "POST", "/vms/web/disks", name="data", size_bytes=MIB)
    plan = await plan_of(node, "DELETE", "/vms/web/disks/data")
    assert effects(plan) == {("web", "destroys", "disk", "data")}
    assert plan["notes"] == ["disk data was never written, so the trash does not keep it"]
    assert (await make(node, "DELETE", "/vms/web/disks/data"))["result"]["trash"] == []


async def test_a_protected_vm_loses_a_disk_at_no_door(node: Node) -> None:
    web = await create_vm(node)
    await make(node, "POST", "/vms/web/snapshots", name="early")
    restored = await make(node, "POST", "/vms/web/restore", snapshot="early")
    assert restored["result"]["trash"] == []
    await add_disk_with_data(node, "old")
    [entry] = (await make(node, "POST", "/vms/web/restore", snapshot="early"))["result"]["trash"]
    await add_disk_with_data(node, "data")
    await make(node, "PATCH", "/vms/web", protect=True)
    for path, body in (
        ("/vms/web/restore", {"snapshot": "early"}),
        ("/vms/web/revert", {"snapshot": "early"}),
        (f"/trash/{entry['id']}/restore", {}),
    ):
        why = await refused_alike(node, "POST", path, **body)
        assert "web is protected" in why
        assert "disk data" in why
    with pytest.raises(VmConflictError, match="would lose disk root"):
        await node.real[Orchestration].host.inventory.update(web["id"], disks=())
    await make(node, "PATCH", "/vms/web", protect=False)
    await make(node, "POST", "/vms/web/snapshots", name="late")
    await make(node, "DELETE", "/vms/web/disks/data")
    await make(node, "POST", "/vms/web/disks", name="data", size_bytes=MIB)
    await make(node, "PATCH", "/vms/web", protect=True)
    assert "protected" in await refused_alike(node, "POST", "/vms/web/revert", snapshot="late")
    await make(node, "POST", "/vms/web/restore", snapshot="late")


@pytest.mark.slow
async def test_a_name_that_a_vm_of_another_site_has_is_named_but_allowed(tmp_path: Path) -> None:
    async with paired_sites(tmp_path) as ([main], [dr]):
        there, here = Node(main.real), Node(dr.real)
        await create_vm(there)
        await create_vm(here, "db")
        assert effects(await plan_of(here, "PATCH", "/vms/db", name="web")) == set()
        await make(there, "POST", "/site-protections", site="dr", vms=["web"])
        await until(lambda: here.real[Orchestration].context.cluster.view(COPIES), every=0.05)
        namesake = {("web", "ends", "namesake", "main")}
        assert effects(await plan_of(here, "PATCH", "/vms/db", name="web")) == namesake
        new = SMALL_VM | {"name": "WEB"}
        assert effects(await plan_of(here, "POST", "/vms", **new)) == namesake
        response = await send(here, "POST", "/vms", **new)
        assert effects(response.json()["plan"]) == namesake
        await done(here, response)
        await make(here, "DELETE", "/vms/WEB")
        cloned = await make(here, "POST", "/vms/db/clone", name="web")
        assert "site main has a VM web, which cannot come here" in cloned["result"]["warning"]
