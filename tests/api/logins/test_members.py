"""Projects as their people see and change them. Of the pair, only node a votes."""

from __future__ import annotations

from typing import Any

import pytest

from novacron.api.logins import members
from novacron.api.logins.records import USERS, User
from novacron.cluster.state.errors import StateUnavailableError
from novacron.orchestration.frame.records.projects import PROJECTS
from novacron.orchestration.nodes.vm_catalog.records import VMS
from tests.api.logins.people import PASSWORD, Visitor, admin_of, services_of
from tests.api.nodes import Node, Pair
from tests.api.vm_layer import create_vm
from tests.waiting import until

pytestmark = pytest.mark.slow


async def person(voter: Node, name: str, role: str | None = None, **grants: str) -> Visitor:
    await admin_of(voter).ok("POST /users", name=name, password=PASSWORD, role=role)
    for project, granted in grants.items():
        await admin_of(voter).ok(f"POST /users/{name}/grants", project=project, role=granted)
    return await Visitor(voter).log_in(name)


async def problem(visitor: Visitor, route: str, **body: object) -> Any:
    response = await visitor.send(route, body or None)
    assert response.is_error, response.text
    return response.json()


async def test_projects_change_through_any_node_and_keep_their_people_when_renamed(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    admin, ada = admin_of(pair.a), (await person(pair.a, "ada", "admin")).at(pair.b)
    refused = await problem(admin_of(pair.b), "POST /projects", name="shop")
    assert refused["code"] == "state.voter_required"
    assert "use a login" in refused["remedy"]
    for name in "shop", "blog":
        assert (await ada.send("POST /projects", {"name": name, "cpus": 4})).status_code == 201
    shop = await ada.ok("PATCH /projects/shop", vms=3, allows=["ports"])
    assert (shop["quota"]["cpus"], shop["quota"]["vms"]) == (4, 3)

    bob = await person(pair.a, "bob", shop="operator")
    await person(pair.a, "eve", shop="viewer", blog="operator")
    await person(pair.a, "mal", blog="viewer")
    await person(pair.a, "gone", shop="viewer")
    await admin.ok("PATCH /users/gone", disabled=True)
    await admin.ok("POST /groups/map", group="Sales", role="viewer", project="shop")
    await admin.ok("POST /groups/map", group="Writers", role="viewer", project="blog")
    of_group = User(created_at=1.0, generation="0", groups=("Sales", "Writers"))
    await services_of(pair.a).accounts.commit([], [USERS.put("grace", of_group)])
    team = await bob.ok("GET /projects/shop/members")
    assert team == {
        "users": [
            {"name": "bob", "role": "operator"},
            {"name": "eve", "role": "viewer"},
            {"name": "grace", "role": "viewer"},
        ],
        "groups": [{"name": "Sales", "role": "viewer"}],
    }
    assert await bob.code("GET /projects/blog/members") == "vm.not_found"
    assert await admin.code("GET /projects/none/members") == "vm.not_found"

    rename = "POST /projects/shop/rename"
    assert await bob.code(rename, name="store") == "api.forbidden"
    for taken in "blog", "default", "shop":
        assert await ada.code(rename, name=taken) == "vm.conflict"
    assert await ada.code("POST /projects/default/rename", name="store") == "vm.invalid"

    # A renaming that fails after copying the roles gives nobody a role in a later namesake.
    copy_grants = members.copy_grants

    async def copy_and_fail(*arguments: Any) -> None:
        await copy_grants(*arguments)
        raise StateUnavailableError("no quorum")

    with monkeypatch.context() as failing:
        failing.setattr(members, "copy_grants", copy_and_fail)
        await problem(admin, rename, name="lab")
    await admin.ok("POST /projects", name="lab")
    assert await admin.ok("GET /projects/lab/members") == {"users": [], "groups": []}
    assert await bob.ok("GET /projects/shop/members") == team

    # Roles that change between the copy and the commit arrive as they are then.
    async def copy_and_change(*arguments: Any) -> None:
        await copy_grants(*arguments)
        if "shop" in services_of(pair.a).accounts.view(PROJECTS):
            await admin.ok("DELETE /users/eve/grants/shop")
            await admin.ok("POST /users/mal/grants", project="shop", role="operator")

    monkeypatch.setattr(members, "copy_grants", copy_and_change)
    token = await admin.ok("POST /tokens", name="ci", role="viewer", resources=["project:shop"])
    script = Visitor(pair.a, token["secret"])
    await script.ok("GET /projects/shop")
    renamed = await ada.ok(rename, name="Store")
    assert renamed["name"] == "store"
    assert "are now listed as store_" in str(renamed["notes"])
    store = await bob.ok("GET /projects/store")
    assert (store["quota"], store["allows"]) == (shop["quota"], ["ports"])
    moved = await ada.ok("GET /projects/store/members")
    assert [one["name"] for one in moved["users"]] == ["bob", "grace", "mal"]
    assert moved["groups"] == team["groups"]
    assert (await admin.ok("GET /users/gone"))["grants"] == [{"project": "store", "role": "viewer"}]
    assert await script.code("GET /projects") == "api.unauthenticated"
    await ada.ok("POST /projects", name="shop")
    assert await admin.ok("GET /projects/shop/members") == {"users": [], "groups": []}
    await ada.ok("DELETE /projects/shop")
    monkeypatch.setattr(members, "copy_grants", copy_grants)
    await ada.ok("POST /projects/lab/rename", name="shop")
    await ada.ok("DELETE /projects/shop")

    await create_vm(pair.b, "store_web")
    refused = await problem(ada, "POST /projects/store/rename", name="shop")
    assert "novacron vm rename store_web shop_web" in refused["remedy"]
    assert await admin.code("GET /projects/shop") == "vm.not_found"


async def test_a_missing_vm_is_pointed_out_only_in_projects_that_the_caller_sees(
    pair: Pair,
) -> None:
    admin = admin_of(pair.a)
    for name in "shop", "blog", "lab":
        await admin.ok("POST /projects", name=name)
    for name in "shop_web", "blog_web", "blog_secret", "mail":
        await create_vm(pair.b, name)
    bob = await person(pair.a, "bob", "viewer", shop="operator")
    eve = await person(pair.a, "eve", shop="operator", lab="operator")
    await until(lambda: len(services_of(pair.a).accounts.view(VMS)) == 4)

    for node in pair.a, pair.b:
        missed = await problem(eve.at(node), "PATCH /vms/Web", cpus=2)
        assert missed["code"] == "vm.not_found"
        assert (
            missed["remedy"] == "project shop has a VM Web: add --project shop, or write shop_Web"
        )
        hidden, absent = [
            await problem(eve.at(node), f"GET /vms/{one}") for one in ("secret", "none")
        ]
        assert hidden["remedy"] == absent["remedy"]
        assert hidden["detail"] == absent["detail"].replace("none", "secret")
        assert "role" not in (await problem(eve.at(node), "PATCH /vms/mail", cpus=2))["detail"]
    # The suggested project is one in which the call can work.
    missed = await problem(bob, "PATCH /vms/web", cpus=2)
    assert missed["remedy"].startswith("projects shop, blog have a VM web: add --project shop")
    assert "role in project default" in (await problem(bob, "PATCH /vms/mail", cpus=2))["detail"]
    in_shop = await admin.send("GET /vms/mail", headers={"novacron-project": "shop"})
    assert in_shop.json()["remedy"] == "project default has a VM mail: add --project default"
    token = await admin.ok("POST /tokens", name="ci", role="viewer", resources=["project:lab"])
    assert "shop" not in str(await problem(Visitor(pair.a, token["secret"]), "GET /vms/web"))
