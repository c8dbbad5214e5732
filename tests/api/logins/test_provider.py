"""Logins through a real OpenID Connect provider, on two real nodes of which only a votes."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
import trio

from novacron.api.logins import oidc
from novacron.api.logins import provider as provider_logins
from novacron.cluster.state.component import StateComponent
from tests.api.calling import concluded, on_record
from tests.api.logins.people import PASSWORD, Visitor, admin_of, services_of
from tests.api.nodes import Pair
from tests.api.routes import OPERATIONS
from tests.identity_provider import CLIENT_SECRET, IdentityProvider, identity_provider
from tests.waiting import until

PAGE = "https://cluster/novacron/"
FINISH = "POST /login/redirect/finish"


def as_declared(name: str, response: Any) -> Any:
    [row] = [row for row in OPERATIONS if row.name == name]
    row.answer_record().model_validate(response)
    return response


async def come_back(visitor: Visitor, provider: IdentityProvider, subject: str) -> dict[str, str]:
    """Sign in at the provider, and return what the page then sends."""
    begun = await visitor.ok("POST /login/redirect", redirect_uri=PAGE)
    as_declared("login.redirect.begin", begun)
    back = await trio.to_thread.run_sync(provider.sign_in, begun["url"], subject)
    assert back.params["state"] == begun["state"]
    returned = {name: back.params[name] for name in ("code", "state")}
    return returned | {"verifier": begun["verifier"], "redirect_uri": PAGE}


async def a_slow_provider_has_few_calls_waiting(
    visitors: list[Visitor], device: dict[str, str]
) -> None:
    """With room for one call of each address, and for two in all."""
    waiting, released = [], trio.Event()

    async def hang(*arguments: object) -> None:
        waiting.append(arguments)
        await released.wait()
        raise oidc.Pending(slow_down=False)

    async def poll(visitor: Visitor) -> str:
        return await visitor.code("POST /login/device/finish", **device)

    with patch.object(oidc.OidcClient, "redeem_device", hang):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(poll, visitors[0])
            await until(lambda: waiting)
            assert await poll(visitors[0]) == "login.busy"
            nursery.start_soon(poll, visitors[1])
            await until(lambda: len(waiting) == 2)
            assert await poll(visitors[2]) == "login.busy"
            released.set()


@pytest.mark.slow
async def test_people_of_a_provider_get_the_roles_of_their_groups(
    pair: Pair, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    never = 1e9
    monkeypatch.setattr(provider_logins, "CALLS_PER_ADDRESS", (100, never))
    monkeypatch.setattr(provider_logins, "DEVICE_CODES_PER_ADDRESS", (2, never))
    monkeypatch.setattr(provider_logins, "DEVICE_CODES", (3, never))
    monkeypatch.setattr(provider_logins, "PER_ADDRESS", (1, 0))
    monkeypatch.setattr(provider_logins, "MAX_CONCURRENT_LOGINS", 2)
    monkeypatch.setattr(provider_logins, "METADATA_SECONDS", never)
    admin, at_a, at_b = admin_of(pair.a), Visitor(pair.a), Visitor(pair.b)

    async def log_in(subject: str) -> Visitor:
        result = await at_b.ok(FINISH, **await come_back(at_a, provider, subject))
        return Visitor(pair.a, as_declared("login.redirect.finish", result)["token"])

    with identity_provider(tmp_path / "provider", [PAGE]) as provider:
        provider.set_person("u1", preferred_username="Ada", groups=["platform", "Night shift"])
        provider.set_person("u2", preferred_username="root", groups=["platform"])
        assert await at_b.code("POST /login/device") == "login.not_found"
        wanted = provider.request()
        for wrong, code in (
            ({"ca_certificate": ""}, "login.provider_response"),
            ({"ca_certificate": "no PEM"}, "login.invalid"),
            ({"issuer": f"{provider.issuer}/other"}, "login.provider_response"),
            ({"issuer": "id.invalid"}, "login.invalid"),
        ):
            assert await admin.code("POST /provider", **wanted | wrong) == code
        await admin.ok("POST /provider", **wanted | {"client_secret": "another"})
        assert "invalid_client" in (await at_b.send("POST /login/device")).json()["detail"]
        pasted = {"issuer": f"{provider.issuer}/.well-known/openid-configuration"}
        shown = as_declared("provider.set", await admin.ok("POST /provider", **wanted | pasted))
        assert (shown["issuer"], shown["scopes"]) == (
            provider.issuer,
            "openid profile email groups",
        )
        del shown["change"]
        assert shown == await admin.ok("GET /provider")
        stored = (await pair.a.real[StateComponent].collections()).records()
        assert CLIENT_SECRET.encode() not in b"".join(stored.values())

        refused = (await at_b.send(FINISH, await come_back(at_a, provider, "u1"))).json()
        assert (refused["code"], "platform" in refused["detail"]) == ("login.no_access", True)
        assert (await admin.ok("GET /users"))["users"] == []
        denial = on_record(pair.a, "login.provider")[-1]
        assert (denial["target"], denial["details"]["subject"]) == ("user:ada", "u1")
        await admin.ok("POST /projects", name="shop")
        mapping = {"group": "platform", "project": "shop"}
        assert await admin.code("POST /groups/map", **mapping, role="admin") == "login.invalid"
        await admin.ok("POST /groups/map", **mapping, role="operator")

        mine, other = [await come_back(at_a, provider, "u1") for _ in range(2)]
        for mixed in ({"state": other["state"]}, {"code": other["code"]}):
            assert await at_b.code(FINISH, **mine | mixed) == "login.refused"
        ada = Visitor(pair.a, (await at_b.ok(FINISH, **mine))["token"])
        assert await at_b.code(FINISH, **mine) == "login.refused", "a code works once"
        caller = await ada.at(pair.b).ok("GET /whoami")
        assert (caller["name"], caller["resources"]) == ("ada", ["project:shop"])
        [opening] = [
            one for one in await concluded(pair.a, "login.provider") if one["outcome"] == "success"
        ]
        assert (opening["actor"], opening["details"]["subject"]) == ("user:ada", "u1")
        assert await at_a.refusal("ada") == "login.refused"
        assert await admin.code("POST /users/ada/reset", password=PASSWORD) == "login.conflict"
        await admin.ok("POST /groups/map", group="Night shift", role="viewer")
        assert (await ada.ok("GET /whoami"))["cluster_role"] == "viewer"
        await admin.ok("POST /groups/unmap", group="Night shift")
        assert (await ada.ok("GET /whoami"))["cluster_role"] is None

        # A name at the provider is no claim to the user of that name.
        await admin.ok("POST /users", name="root", role="admin", password=PASSWORD)
        begun = as_declared("login.device.begin", await at_b.ok("POST /login/device"))
        device = {name: begun[name] for name in ("device_code", "verifier")}
        assert await at_a.ok("POST /login/device/finish", **device) == {"state": "pending"}
        await trio.to_thread.run_sync(provider.sign_in, begun["url"], "u2")
        namesake = Visitor(pair.a, (await at_b.ok("POST /login/device/finish", **device))["token"])
        caller = await namesake.ok("GET /whoami")
        assert (caller["name"][:5], caller["cluster_role"]) == ("root-", None)

        strangers = [Visitor(pair.b, address=f"203.0.113.{number}") for number in range(3)]
        codes = [await one.code("POST /login/device") for one in (at_b, *strangers[:2])]
        assert codes == ["login.throttled", "", "login.throttled"]
        await a_slow_provider_has_few_calls_waiting(strangers, device)

        provider.stop()
        await at_b.ok("POST /login/redirect", redirect_uri=PAGE)  # From the cached metadata.
        monkeypatch.setattr(provider_logins, "METADATA_SECONDS", 0)
        down = (await at_b.send("POST /login/redirect", {"redirect_uri": PAGE})).json()
        assert (down["status"], down["code"]) == (503, "login.provider_unavailable")
        await ada.ok("GET /whoami")
        await at_b.log_in("root")

        # With a new signing key, and a new name for the same subject.
        provider.start(claims_in_id_token=True)
        provider.set_person("u1", preferred_username="lovelace", groups="platform")
        assert (await (await log_in("u1")).ok("GET /whoami"))["name"] == "ada"
        provider.set_person("u1", preferred_username="lovelace", groups=[])
        await admin.ok("POST /users/ada/grants", project="shop", role="viewer")
        assert await at_b.code(FINISH, **await come_back(at_a, provider, "u1")) == "login.no_access"
        assert await ada.code("GET /whoami") == "login.ended"

        await namesake.ok("GET /whoami")
        await admin.ok("DELETE /provider")
        assert [one["user"] for one in (await admin.ok("GET /logins"))["logins"]] == ["root"]
        await admin.ok("POST /provider", **wanted)
        assert await namesake.code("GET /whoami") == "login.ended"

        # Nor does a login return with its group's role, or with another group.
        provider.set_person("u1", groups=["platform"])
        ada, namesake = await log_in("u1"), await log_in("u2")
        await admin.ok("POST /groups/map", group="day", role="viewer")
        await admin.ok("POST /groups/unmap", group="platform")
        assert await ada.code("GET /whoami") == "login.ended", "despite her own grant"
        provider.set_person("u1", groups=["day"])
        again = await log_in("u1")
        await admin.ok("POST /groups/map", group="platform", role="viewer")
        codes = [await one.code("GET /whoami") for one in (ada, namesake, again)]
        assert codes == ["login.ended", "login.ended", ""]

    (await services_of(pair.a).provider())._calls.set_limits(1 / never, 1)
    await at_b.code("POST /login/redirect", redirect_uri=PAGE)
    assert await at_b.code(FINISH, **mine) == "login.throttled"
    assert await at_b.ok("POST /login/device/finish", **device) == {"state": "slow_down"}
