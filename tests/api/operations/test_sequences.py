"""``POST /plans`` judges each step as if the earlier ones had been made."""

from __future__ import annotations

import pytest

from novacron.api import sequences
from novacron.api.operations.plans.vms import Changes
from novacron.orchestration.component import Orchestration
from novacron.orchestration.frame.peers import UnknownRequestError
from novacron.orchestration.networks import survey
from novacron.orchestration.projects import rules
from novacron.orchestration.scheduler.creation import VmCreation
from novacron.units import MIB
from tests.api.nodes import Node, Pair
from tests.api.projects.teams import token
from tests.api.vm_layer import Vm, add_disk_with_data, create_vm, create_vm_with_data, done

SMALL = {"memory_bytes": 64 * MIB, "disk_bytes": MIB, "start": False}
BACK = {"name": "back", "subnets": ["10.20.0.0/24"]}


@pytest.fixture(autouse=True)
def quick_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    async def examine_host(*arguments):
        return survey._Findings(mtu=1500)

    monkeypatch.setattr(survey.Surveyor, "_examine_host", examine_host)
    monkeypatch.setattr(rules, "SETTLE_SECONDS", 0)


def step(route: str, project: str | None = None, /, **body) -> dict:
    method, path = route.split()
    return {"method": method, "path": path, "body": body, "project": project}


def create(name: str, path: str = "/vms", **fields) -> dict:
    return step(f"POST {path}", name=name, **SMALL | fields)


def nic(address: str) -> list[dict]:
    return [{"network": "back", "ips": [address]}]


async def post(node: Node, *steps: dict, secret: str | None = None, **fields):
    async with node.client(secret) if secret else node.client() as client:
        return await client.post("/plans", json={"steps": steps, **fields})


async def refusals(node: Node, *steps: dict, **options) -> list[str]:
    response = await post(node, *steps, **options)
    assert response.status_code == 200, response.text
    found = [plan["refusal"] for plan in response.json()["plans"]]
    return [f"{one['code']}: {one['what']}: {one['why']}" if one else "" for one in found]


async def test_a_quota_counts_what_earlier_steps_add_and_free(node: Node) -> None:
    *passed, third, raised, again, deleted, fourth, too_large = await refusals(
        node,
        step("POST /projects", name="shop", vms=2, disk_bytes=5 * MIB),
        step("POST /vms", "shop", name="a", **SMALL),
        create("shop_b"),
        create("shop_c"),
        step("PATCH /projects/shop", vms=3),
        create("shop_c"),
        step("DELETE /vms/a?trash=true", "shop"),
        create("shop_a"),
        step("POST /vms/shop_a/disks", name="data", size_bytes=2 * MIB),
    )
    assert [*passed, raised, again, deleted, fourth] == [""] * 7
    assert "2 VMs: 2 in use, 1 more requested" in third
    assert "4 MiB in use, 2 MiB more requested" in too_large
    assert [one["name"] for one in (await node.get("/projects"))["projects"]] == ["default"]
    assert (await node.get("/vms"))["vms"] == []


async def test_a_name_address_or_port_goes_to_one_vm(node: Node) -> None:
    port = [{"host_address": "0.0.0.0", "host_port": 18080, "guest_port": 80}]
    network, first, name, address, published, used, *handed_over = await refusals(
        node,
        step("POST /networks", **BACK),
        create("a", nics=nic("10.20.0.5"), publish=port),
        create("A"),
        create("b", nics=nic("10.20.0.5")),
        create("b", nics=nic("10.20.0.6"), publish=port),
        step("DELETE /networks/back"),
        step("PATCH /vms/a", publish=[]),
        step("DELETE /vms/a/nics/back"),
        create("b", nics=nic("10.20.0.5"), publish=port),
    )
    assert [network, first, *handed_over] == [""] * 5
    for refusal, taken in ((name, "name a"), (address, "10.20.0.5"), (published, "18080")):
        assert f"{taken}: after the earlier steps, it is in use by a" in refusal
    assert used.endswith("in use by a")
    assert (await node.get("/networks"))["networks"] == []


async def test_the_parts_of_an_edit_see_each_other(node: Node, web: Vm) -> None:
    disk = step("POST /vms/web/disks", name="data", size_bytes=MIB)
    added, twice, protected, kept, lifted, removed, deleted, gone, anew = await refusals(
        node,
        disk,
        disk,
        step("PATCH /vms/web", protect=True),
        step("DELETE /vms/web/disks/data"),
        step("PATCH /vms/web", protect=False),
        step("DELETE /vms/web/disks/data"),
        step("DELETE /vms/web?force=true"),
        step("PATCH /vms/web", cpus=1),
        create("web"),
    )
    assert [added, protected, lifted, removed, deleted, anew] == [""] * 6
    assert "data" in twice
    assert "protected" in kept
    assert gone.startswith("vm.not_found")


async def test_an_image_is_free_once_neither_a_vm_nor_the_trash_needs_it(node: Node) -> None:
    await create_vm_with_data(node, bytes(range(256)) * 256)
    delete, vm = step("DELETE /cluster/images/base"), "DELETE /vms/web"
    used, *freed = await refusals(node, delete, step(vm), delete)
    assert "image base is in use by web" in used
    assert freed == ["", ""]
    *_, trashed = await refusals(node, step(f"{vm}?trash=true"), delete)
    assert trashed.endswith("the trash of web: only the trash holds it")
    *_, taken = await refusals(node, step(vm), create("db", image="base"), delete)
    assert "in use by db" in taken


async def test_what_cannot_be_judged_blocks_nothing_and_still_counts(node: Node) -> None:
    response = await post(
        node,
        step("PATCH /projects/default", vms=2),
        step("POST /images", name="base"),
        create("db", image="base"),
        create("web", after=["db"]),
        create("third"),
        create("fourth", image="misspelt"),
    )
    _, *open_ended, third, misspelt = response.json()["plans"]
    assert [(one["refusal"], len(one["unknown"])) for one in open_ended] == [(None, 1)] * 3
    assert third["refusal"]["code"] == "project.quota"
    assert "misspelt" in str(misspelt["refusal"])


@pytest.mark.slow
async def test_steps_on_other_nodes_share_quota_networks_and_room(pair: Pair, web_on_b: Vm) -> None:
    capacity = pair.b.real[Orchestration].host.admission.capacity
    capacity.memory_limit_bytes = 100 * MIB
    on_b = "/nodes/b/vms"
    found = await refusals(
        pair.a,
        step("PATCH /projects/default", vms=3),
        step("POST /networks", **BACK),
        create("one", on_b, start=True, nics=nic("10.20.0.5")),
        create("two", on_b, start=True),
        create("two", "/nodes/a/vms", nics=nic("10.20.0.5")),
        step("POST /vms/one/stop"),
        create("two", on_b, start=True),
        create("three", on_b),
        step("DELETE /vms/web"),
        create("web", on_b),
    )
    codes = [one.partition(":")[0] for one in found]
    assert codes == ["", "", "", "vm.capacity", "vm.conflict", "", "", "project.quota", "", ""], (
        found
    )


async def test_a_sequence_goes_on_for_its_caller_until_it_expires(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sequences, "CALL_SECONDS", -1)
    first = (await post(node, create("a"), create("b"))).json()
    assert len(first["plans"]) == 1
    id = first["sequence"]
    assert await refusals(node, create("a"), sequence=id) != [""]
    assert await refusals(node, create("b"), sequence=id) == [""]
    assert await refusals(node, create("a")) == [""]
    member = await token(node, "default")
    assert (await post(node, sequence=id, secret=member)).status_code == 409
    assert (await post(node, *[create("a")] * 101)).status_code == 422
    monkeypatch.setattr(sequences, "MAX_KEPT_STEPS", 1)
    assert (await post(node, sequence=id)).status_code == 409


async def test_a_member_has_only_the_rights_of_each_step(node: Node, web: Vm) -> None:
    async with node.client() as client:
        assert (await client.post("/projects", json={"name": "shop"})).is_success
        await done(node, await client.post("/vms", json={"name": "shop_db", **SMALL}))
    id = (await node.get("/vms/shop_db"))["id"]
    member = await token(node, "default")
    quota, foreign, absent, new, own = await refusals(
        node,
        step("PATCH /projects/default", vms=9),
        step("DELETE /vms/shop_db"),
        step("DELETE /vms/shop_no"),
        create("shop_new"),
        create("new"),
        secret=member,
    )
    assert [quota.partition(":")[0], new.partition(":")[0], own] == ["api.forbidden"] * 2 + [""]
    assert foreign == absent.replace("shop_no", "shop_db") != ""

    async with node.client(member) as client:
        found = [(await client.get(f"/vms/{one}")).json() for one in (id, id[:8], "shop_db", "no")]
    assert [one.get("elsewhere") for one in found] == [None] * 4
    assert "shop" not in str(found[0])
    async with node.client() as client:
        moved = (await client.get(f"/vms/shop_{web['id']}")).json()
    assert moved["elsewhere"] == {"kind": "project", "project": "default"}

    async with node.client() as client:
        assert (await client.patch("/projects/shop", json={"allows": ["user-network"]})).is_success
        assert (await client.patch("/vms/web", json={"name": "shop_web"})).is_success
    async with node.client(member) as client:
        left = [(await client.get(f"/vms/{one}")).json() for one in (web["id"], "web")]
    assert [one.get("elsewhere") for one in left] == [{"kind": "project"}, None]
    assert "shop" not in str(left)


async def test_a_new_network_can_get_its_gateway(node: Node) -> None:
    own = node.real[Orchestration].context.own.name
    edits = (step("PATCH /networks/back", gateway_node=name) for name in (own, "nowhere"))
    *passed, unknown = await refusals(node, step("POST /networks", **BACK), *edits)
    assert passed == ["", ""]
    assert "node nowhere not found" in unknown


@pytest.mark.slow
async def test_a_tag_on_another_vm_lifts_no_refusal_of_a_start_order(
    pair: Pair, web_on_b: Vm
) -> None:
    on_a = "/nodes/a/vms"
    tag, refused, *passed = await refusals(
        pair.a,
        step("PATCH /vms/web", tags=["a"]),
        create("one", on_a, after=[web_on_b["id"]]),
        create("db", on_a),
        create("one", on_a, after=["db"]),
    )
    assert [tag, *passed] == [""] * 3
    assert "cannot start after" in refused


async def test_an_image_of_known_size_counts_in_the_quota(node: Node) -> None:
    def upload(name: str) -> dict:
        return step("POST /images", name=name, size=2 * MIB)

    project = step("POST /projects", name="shop", disk_bytes=3 * MIB)
    *passed, image, vm = await refusals(
        node, project, upload("shop_a"), upload("shop_b"), create("shop_a", disk_bytes=2 * MIB)
    )
    assert passed == ["", ""]
    assert all("2 MiB in use, 2 MiB more requested" in one for one in (image, vm))

    async with node.client() as client:
        assert (await client.post("/projects", json={"name": "shop", "disk_bytes": MIB})).is_success
    assert await refusals(node, upload("shop_a"), secret=await token(node, "default")) == [""]


async def test_new_vms_share_the_addresses_of_a_subnet(node: Node) -> None:
    vms = [create(f"vm{number}", nics=[{"network": "back"}]) for number in range(6)]
    network = step("POST /networks", name="back", subnets=["10.20.0.0/29"])
    *fit, sixth, _, again = await refusals(node, network, *vms, step("DELETE /vms/vm0"), vms[-1])
    assert [*fit, again] == [""] * 7
    assert "no free address" in sixth


def replace(vm: str, **fields) -> dict:
    return step(f"POST /vms/{vm}/replacement", **{"name": vm, **SMALL, **fields})


async def test_a_replacement_keeps_the_old_disks_in_the_quota(node: Node) -> None:
    await create_vm(node, disk_bytes=2 * MIB)
    quota, image, user_data, too_large, replaced, name, disk, again, destroyed = await refusals(
        node,
        step("PATCH /projects/default", vms=1, disk_bytes=4 * MIB),
        replace("web", image="misspelt"),
        replace("web", user_data="#cloud-config\nusers: ["),
        replace("web", trash=True, disk_bytes=3 * MIB),
        replace("web", trash=True, disk_bytes=2 * MIB),
        create("web"),
        step("POST /vms/web/disks", name="data", size_bytes=MIB),
        replace("web", trash=True),
        replace("web", disk_bytes=2 * MIB),
    )
    assert [quota, replaced, destroyed] == [""] * 3
    assert "misspelt" in image
    assert user_data.startswith("vm.invalid")
    assert "2 MiB in use, 3 MiB more requested" in too_large
    assert name != ""
    for refusal in (disk, again):
        assert "4 MiB in use, 1 MiB more requested" in refusal


async def test_a_disk_frees_quota_unless_the_trash_keeps_it(node: Node, web: Vm) -> None:
    await add_disk_with_data(node, "data")
    async with node.client() as client:
        blank = {"name": "blank", "size_bytes": MIB}
        await done(node, await client.post("/vms/web/disks", json=blank))
    used = sum(one["size_bytes"] for one in (await node.get("/vms/web"))["disks"])
    *passed, second = await refusals(
        node,
        step("PATCH /projects/default", disk_bytes=used),
        step("DELETE /vms/web/disks/data"),
        step("DELETE /vms/web/disks/blank"),
        create("first"),
        create("second"),
    )
    assert passed == [""] * 4
    assert second.startswith("project.quota")


async def create_in_network(node: Node, *names: str) -> None:
    async with node.client() as client:
        assert (await client.post("/networks", json=BACK)).is_success
    for number, name in enumerate(names, 5):
        await create_vm(node, name, nics=nic(f"10.20.0.{number}"))


async def test_a_network_can_go_after_the_last_of_its_vms(node: Node) -> None:
    await create_in_network(node, "a", "b")
    network = step("DELETE /networks/back")
    first, early, second, deleted, joined = await refusals(
        node,
        step("DELETE /vms/a?trash=true"),
        network,
        step("DELETE /vms/b"),
        network,
        create("c", nics=[{"network": "back"}]),
    )
    assert [first, second, deleted] == [""] * 3
    assert early.endswith("in use by b")
    assert "back" in joined


async def test_what_an_unplanned_step_may_free_is_not_refused(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def too_old(*arguments):
        raise UnknownRequestError("its node runs an older release")

    await create_in_network(node, "a")
    monkeypatch.setattr(Changes, "vm_delete", too_old)
    deletion = step("DELETE /vms/a")
    for later in (create("a"), create("b", nics=nic("10.20.0.5")), step("DELETE /networks/back")):
        assert await refusals(node, later) != [""]
        plan = (await post(node, deletion, later)).json()["plans"][1]
        assert (plan["refusal"], "may be refused" in plan["unknown"][0]) == (None, True)


async def test_a_vm_whose_creation_was_not_checked_is_not_missing(
    node: Node, web: Vm, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def unavailable(*arguments, **options):
        raise UnknownRequestError("its node runs an older release")

    monkeypatch.setattr(VmCreation, "preview_replacement", unavailable)
    steps = (
        step("POST /vms/web/clone", name="twin"),
        step("PATCH /vms/twin", cpus=1),
        replace("web"),
        step("PATCH /vms/web", cpus=1),
    )
    plans = (await post(node, *steps)).json()["plans"]
    assert [(one["refusal"], bool(one["unknown"])) for one in plans] == [(None, True)] * 4


async def test_a_vm_starts_with_the_devices_of_earlier_steps(node: Node, web: Vm) -> None:
    steps = (
        step("POST /networks", **BACK),
        step("POST /vms/web/disks", name="data", size_bytes=MIB),
        step("PATCH /vms/web/disks/data/limits", limit_iops=100),
        step("POST /vms/web/nics", network="back"),
        step("PATCH /vms/web/firewall", inbound="deny"),
        step("PATCH /vms/web", boot_order=["data", "net1"]),
        step("POST /vms/web/start"),
        create("app", start=True),
        step("POST /vms/app/stop"),
        step("POST /vms/app/start"),
    )
    assert await refusals(node, *steps) == [""] * len(steps)


async def test_a_caller_crowds_out_only_its_own_sequences(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sequences, "MAX_SEQUENCES", 3)
    monkeypatch.setattr(sequences, "MAX_KEPT_STEPS", 4)
    member = await token(node, "default")
    id = (await post(node, create("a"))).json()["sequence"]
    own = [(await post(node, secret=member)).json()["sequence"] for _ in range(4)]
    large = step("POST /images", name="x" * 5 * sequences.STEP_BYTES)
    assert (await post(node, sequence=own[0], secret=member)).status_code == 409
    assert (await post(node, large, sequence=own[-1], secret=member)).status_code == 200
    assert (await post(node, sequence=own[-1], secret=member)).status_code == 409
    assert (await post(node, sequence=id)).status_code == 200
