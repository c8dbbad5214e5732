"""The tokens of a project's members, on two real nodes of which only a votes."""

from __future__ import annotations

import base64
import json
from pathlib import Path
from typing import Any

import pytest
import trio

from novacron.api.logins import member_tokens
from novacron.api.logins.records import USERS
from novacron.api.websocket import streams
from novacron.cluster.state import backup_file
from novacron.vm import versions
from tests.api.calling import concluded
from tests.api.logins.people import PASSWORD, Visitor, admin_of, services_of
from tests.api.nodes import Node, Pair
from tests.api.projects.teams import add_project
from tests.api.vm_layer import Guest, create_vm
from tests.api.websocket.test_streams import opened
from tests.identity_provider import identity_provider
from tests.waiting import DEADLINE

CREATE, LIST = "POST /account/tokens", "GET /account/tokens"
DAY = 86400
PAGE = "https://cluster/novacron/"


async def member(node: Node, name: str, role: str = "operator", project: str = "shop") -> Visitor:
    admin = admin_of(node)
    await admin.ok("POST /users", name=name, password=PASSWORD)
    await admin.ok(f"POST /users/{name}/grants", project=project, role=role)
    return await Visitor(node).log_in(name)


async def token_of(person: Visitor, role: str = "operator", **more: Any) -> Visitor:
    made = await person.ok(CREATE, **{"project": "shop", "name": "ci", "role": role} | more)
    return Visitor(person.node, made["secret"])


def id_of(token: Visitor) -> str:
    return token.token.split("_")[1]


async def role_of(token: Visitor) -> str:
    """The token's role, or the code of its refusal."""
    caller = (await token.send("GET /whoami")).json()
    return caller.get("role") or caller["code"]


ENDED = "api.unauthenticated"


async def test_a_member_manages_own_tokens_through_any_node(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    admin = admin_of(pair.a)
    for project in ("shop", "blog"):
        await add_project(project, pair.a, pair.b)
    bob, eve = (await member(pair.a, "bob")).at(pair.b), await member(pair.a, "eve", "viewer")
    await admin.ok("POST /tokens", name="theirs", role="operator", resources=["project:shop"])
    ci = await token_of(bob, project="SHOP")
    for node in (pair.a, pair.b):
        caller = await ci.at(node).ok("GET /whoami")
        assert (caller["role"], caller["resources"]) == ("operator", ["project:shop"])
    [listed] = (await bob.ok(LIST))["tokens"]
    assert (listed["id"], listed["expires"], listed["owner"]) == (id_of(ci), None, "bob")
    assert listed in (await admin.ok("GET /tokens"))["tokens"]
    assert (await eve.ok(LIST))["tokens"] == (await ci.ok(LIST))["tokens"] == []

    wanted, route = {"project": "shop", "name": "more"}, f"/account/tokens/{id_of(ci)}"
    assert await eve.code(CREATE, **wanted, role="operator") == "api.forbidden"
    assert await ci.code(CREATE, **wanted, role="viewer") == "api.forbidden"
    assert await ci.code(f"POST {route}/rotate", grace=0) == "api.forbidden"
    assert await bob.code(CREATE, project="blog", name="ci", role="viewer") == "vm.not_found"
    assert await eve.code(f"POST {route}/rotate", grace=0) == "security.token_not_found"
    assert await eve.code(f"DELETE {route}") == "security.token_not_found"
    assert await admin.code(f"POST /tokens/{id_of(ci)}/rotate", grace=0) == "security.token"

    rotated = Visitor(pair.b, (await bob.ok(f"POST {route}/rotate", grace=0))["secret"])
    assert (await role_of(ci), await role_of(rotated)) == (ENDED, "operator")
    assert await rotated.code("DELETE /vms/absent") == "vm.not_found"
    assert (await concluded(pair.b, "vm.delete"))[-1]["details"]["token_owner"] == "bob"
    await bob.ok(f"DELETE {route}")
    assert await role_of(rotated) == ENDED
    reader = await token_of(eve, "viewer")
    await admin.ok(f"DELETE /tokens/{id_of(reader)}")
    assert await role_of(reader) == ENDED

    monkeypatch.setattr(member_tokens, "MAX_TOKENS_PER_USER", 1)
    for _ in range(3):
        last = await token_of(bob)
        assert await bob.code(CREATE, **wanted, role="viewer") == "security.token_limit"
        await bob.ok(f"DELETE /account/tokens/{id_of(last)}")
    assert len((await bob.ok(LIST))["tokens"]) == 2

    saved = base64.b64decode((await admin.ok("POST /cluster/backup", id="", offset=0))["data"])
    keys = backup_file.decode(saved).records
    assert any("users" in key for key in keys)
    assert not any("member-tokens" in key for key in keys)

    too_new = versions.SPEC_VERSION + 1
    monkeypatch.setattr("novacron.api.operations.tokens.MEMBER_TOKENS_SPEC_VERSION", too_new)
    await admin.ok("GET /cluster/nodes")
    refused = (await bob.send(CREATE, wanted | {"role": "viewer"})).json()
    assert "the release on b does not know" in refused["detail"]


async def test_a_token_ends_with_its_owners_role_and_never_returns(
    node: Node, guest: Guest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(streams, "TOKEN_RECHECK_SECONDS", 0.02)
    admin = admin_of(node)
    for project in ("shop", "lab"):
        await add_project(project, node)
    bob = await member(node, "bob")

    async def grant(role: str = "operator", project: str = "shop") -> None:
        await admin.ok("POST /users/bob/grants", project=project, role=role)

    await grant(project="lab")  # So that his login outlasts his role in shop.
    await create_vm(node, "shop_web")
    ci = await token_of(bob)
    await grant()
    await bob.ok("POST /account", password=PASSWORD, new_password=PASSWORD)
    assert await role_of(ci) == "operator"

    bearer = {"role": None, "authorization": f"Bearer {ci.token}"}
    async with opened(node, "/vms/web/console", **bearer) as console:
        await grant("viewer")
        with trio.fail_after(DEADLINE):
            while "error" not in str(message := await console.get_message()):
                pass
    assert "only the role viewer" in json.loads(message)["error"]["detail"]
    await grant()
    assert await role_of(ci) == "viewer"

    await admin.ok("DELETE /users/bob/grants/shop")
    assert await role_of(ci) == ENDED
    await grant()
    assert await role_of(ci) == ENDED
    assert (await bob.ok(LIST))["tokens"][0]["state"] == "revoked"

    # As if the voter had died right after storing the loss.
    ci, accounts = await token_of(bob), services_of(node).accounts
    disabled = accounts.view(USERS)["bob"].model_copy(update={"disabled": True})
    await accounts.commit([], [USERS.put("bob", disabled)])
    assert "role of bob in project shop" in (await ci.send("GET /whoami")).json()["detail"]
    await admin.ok("PATCH /users/bob", disabled=False)
    assert await role_of(ci) == ENDED

    bob = await Visitor(node).log_in("bob")
    ci, of_lab = await token_of(bob), await token_of(bob, project="lab")
    await admin.ok("DELETE /projects/lab")
    assert await role_of(of_lab) == ENDED
    await add_project("lab", node)
    await grant(project="lab")
    assert (await role_of(ci), await role_of(of_lab)) == ("operator", ENDED)

    await admin.ok("DELETE /users/bob")
    namesake = await member(node, "bob")
    assert (await role_of(ci), (await namesake.ok(LIST))["tokens"]) == (ENDED, [])


@pytest.mark.slow
async def test_the_token_of_a_providers_user_follows_their_groups_and_expires(
    node: Node, tmp_path: Path
) -> None:
    admin, visitor = admin_of(node), Visitor(node)
    await add_project("shop", node)
    mapping = {"group": "team", "project": "shop"}

    async def log_in(*groups: str) -> Visitor:
        provider.set_person("u1", preferred_username="ada", groups=["staff", *groups])
        begun = await visitor.ok("POST /login/redirect", redirect_uri=PAGE)
        back = await trio.to_thread.run_sync(provider.sign_in, begun["url"], "u1")
        proof = {name: back.params[name] for name in ("code", "state")}
        result = await visitor.ok(
            "POST /login/redirect/finish", **proof, verifier=begun["verifier"], redirect_uri=PAGE
        )
        return Visitor(node, result["token"])

    with identity_provider(tmp_path / "provider", [PAGE]) as provider:
        await admin.ok("POST /provider", **provider.request())
        await admin.ok("POST /groups/map", group="staff", project="default", role="viewer")
        await admin.ok("POST /groups/map", **mapping, role="operator")
        ada = await log_in("team")
        ci = await token_of(ada)
        listed = await ada.ok(LIST)
        assert listed["tokens"][0]["expires"]
        assert listed["max_ttl"] == 30 * DAY
        too_long = {"project": "shop", "name": "ci", "role": "viewer", "ttl": 31 * DAY}
        assert await ada.code(CREATE, **too_long) == "security.token"
        rotation = f"POST /account/tokens/{id_of(ci)}/rotate"
        assert await ada.code(rotation, ttl=31 * DAY) == "security.token"

        await log_in()
        ada = await log_in("team")
        assert await role_of(ci) == ENDED

        ci = await token_of(ada)
        await admin.ok("POST /groups/unmap", **mapping)
        await admin.ok("POST /groups/map", **mapping, role="operator")
        assert await role_of(ci) == ENDED

        ci = await token_of(ada)
        assert await role_of(ci) == "operator"
        await admin.ok("DELETE /provider")
        await admin.ok("POST /provider", **provider.request())
        assert await role_of(ci) == ENDED


async def test_removing_a_user_lists_and_revokes_their_tokens_on_all_nodes(pair: Pair) -> None:
    admin = admin_of(pair.a)
    for name in ("ada", "ada@example.com"):
        await admin.ok("POST /users", name=name, password=PASSWORD, role="admin")
    ada = (await Visitor(pair.a).log_in("ada")).at(pair.b)
    other = (await Visitor(pair.a).log_in("ada@example.com")).at(pair.b)

    async def create(creator: Visitor, name: str, scope: str) -> Visitor:
        made = await creator.ok("POST /tokens", name=name, role="admin", scope=scope)
        return Visitor(creator.node, made["secret"])

    shared, on_b = await create(ada, "shared", "cluster"), await create(ada, "on b", "node")
    # A node that is no voter passes each change of a cluster token on.
    shared.token = (await ada.ok(f"POST /tokens/{id_of(shared)}/rotate", grace=0))["secret"]
    child, kept = await create(shared.at(pair.a), "child", "node"), await create(other, "k", "node")
    await ada.ok(f"DELETE /tokens/{id_of(await create(ada, 'gone', 'cluster'))}")
    found = await admin.ok("GET /users/ada/tokens")
    places = {one["name"]: one.get("node") for one in found["tokens"]}
    assert (places, found["missing_nodes"]) == ({"shared": None, "on b": "b", "child": "a"}, [])

    pair.link.cut = "tokens.list", "request"
    partial = await admin.ok("GET /users/ada/tokens")
    pair.link.mend()
    assert [(one["name"], one["reason"]) for one in partial["missing_nodes"]] == [
        ("b", "unreachable")
    ]

    removed = await other.ok("DELETE /users/ada?revoke_tokens=true")
    assert [one["state"] for one in removed["created_tokens"]["tokens"]] == ["revoked"] * 3
    assert [await role_of(one) for one in (shared, on_b, child, kept)] == [*[ENDED] * 3, "admin"]
    assert (await concluded(pair.b, "token.revoke"))[-1]["target"] == id_of(on_b)

    removed = await admin.ok("DELETE /users/ada@example.com")
    assert [one["state"] for one in removed["created_tokens"]["tokens"]] == ["active"]
    await admin.ok("DELETE /users/ada@example.com/tokens")
    assert (await role_of(kept), await role_of(admin_of(pair.b))) == (ENDED, "admin")
