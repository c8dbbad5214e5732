"""Local users and their logins, on real nodes. Of a pair, only node a votes."""

from __future__ import annotations

import json
import logging
import time
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from trio_websocket import ConnectionClosed, WebSocketConnection

from novacron.api import Api
from novacron.api.logins import checks, ledger, local, throttle
from novacron.api.logins.records import LOGINS, USERS, User
from novacron.api.logins.relay import METHOD, RelayedRequest, RelayedResponse
from novacron.api.operations import people
from novacron.api.rest import call as rest_call
from novacron.api.websocket import streams
from novacron.cluster.state.component import StateComponent
from novacron.cluster.state.errors import SecretUnavailableError, VoterRequiredError
from novacron.cluster.state.store import STARTED_OVER_KEY
from novacron.http import asgi
from novacron.log.redaction import mask
from novacron.network import Network
from novacron.security import Role
from novacron.security.access import passwords
from tests.api.calling import calling, concluded, on_record, records
from tests.api.grpc.client import Client, connected, failure
from tests.api.logins.people import HOME, PASSWORD, SEED, Visitor, admin_of, services_of, totp
from tests.api.nodes import Node, Pair, running
from tests.api.vm_layer import SMALL_VM, Guest, create_vm, done
from tests.api.websocket.test_streams import opened
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.slow

WRONG = "not the password"
ENDED = "login.ended"


async def closing_message(stream: WebSocketConnection) -> str:
    last: str | bytes = ""
    with pytest.raises(ConnectionClosed):
        while True:
            last = await stream.get_message()
    return json.loads(last)["error"]["detail"]


async def test_a_person_logs_in_on_one_node_and_is_named_on_the_other(
    pair: Pair, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    counted: list[str] = []
    monkeypatch.setattr(people, "_FAILED", SimpleNamespace(inc=counted.append))
    caplog.set_level(logging.DEBUG, "novacron")
    a, b = pair.a, pair.b
    await create_vm(a)
    user = {"name": "Ada", "role": "admin", "password": PASSWORD, "totp_secret": SEED}
    assert await admin_of(b).code("POST /users", **user) == "state.voter_required"
    recovery = (await admin_of(a).ok("POST /users", **user))["recovery_codes"]
    assert await admin_of(a).code("POST /users", **user) == "login.conflict"

    services_of(a).unfinished_records.set_limits(1e-9, 1)
    guest = Visitor(b)
    await guest.ok("POST /login/password", user="ada", password=PASSWORD)
    first = await guest.ok("POST /login/password", user="ADA", password=PASSWORD)
    assert first == {"state": "code_required"}
    ada = await guest.log_in("ada", code=(code := totp()))
    for node in (a, b):
        assert await Visitor(node).refusal("ada", code=code) == "login.refused", "a replay"
    await guest.log_in("ada", code=recovery[0].upper().replace("-", " "))
    assert await guest.refusal("ada", code=recovery[0]) == "login.refused"
    assert await guest.refusal("ada", WRONG, code=recovery[1]) == "login.refused"
    await guest.log_in("ada", code=recovery[1])

    task = await done(b, await ada.send("POST /vms/web/stop"))
    assert task["caller"] == f"user:ada@{b.id}"
    assert {one["actor"] for one in on_record(b, "vm.stop")} == {"user:ada"}
    assert {one["actor"] for one in on_record(a, "vm.stop")} == {f"user:ada@{b.id}"}
    attempts = on_record(a, "login.password")
    for one, outcome in zip(attempts, ("started", "success"), strict=False):
        assert (one["actor"], one["source"], one["outcome"]) == ("user:ada", HOME, outcome)
    denied = [one["details"] for one in attempts if one["outcome"] == "denied"]
    assert [one["cause"] for one in denied] == counted == ["wrong_code"] * 3 + ["wrong_password"]
    assert [one.get("via") for one in denied] == [None, b.id, b.id, b.id]
    assert [one["outcome"] for one in attempts].count("started") == 3, "one before each success"
    assert on_record(b, "login.password")[-1]["details"]["why"] == "wrong user name or password"

    # The audit log is the only place that names the creator of a node's token.
    token = await ada.ok("POST /tokens", name="ci", role="viewer", scope="node")
    creation = (await concluded(b, "token.create"))[-1]
    assert (creation["actor"], creation["target"]) == ("user:ada", token["id"])

    # An administrator's login works for changes on any node, and shows them there at once.
    await ada.ok("POST /users", name="bob", role="viewer", password=PASSWORD)
    assert [one["name"] for one in (await ada.ok("GET /users"))["users"]] == ["ada", "bob"]
    bob = await guest.log_in("bob")
    [own] = (await bob.ok("GET /logins"))["logins"]
    everybody = (await ada.ok("GET /logins"))["logins"]
    assert [one["user"] for one in everybody] == ["ada", "ada", "ada", "bob"]
    assert await bob.code(f"DELETE /logins/{everybody[0]['id']}") == "login.not_found"
    assert await bob.code("PATCH /users/bob", role="admin") == "api.forbidden"
    await ada.ok(f"DELETE /logins/{own['id']}")
    assert {await bob.at(node).code("GET /whoami") for node in (a, b)} == {ENDED}

    # The key of node b is no proof: neither for the records nor in a relayed call.
    collections = await b.real[StateComponent].collections()
    eve = User(created_at=0, generation="", role=Role.ADMIN)
    collections.is_voter = lambda: True
    with pytest.raises(VoterRequiredError):
        await collections.commit([], [USERS.put("eve", eve)])
    collections.is_voter = lambda: False
    for credential in ("", b.real.admin_token):
        request = {"name": "eve", "role": "admin", "password": PASSWORD}
        call = RelayedRequest(name="user.add", request=request, credential=credential, address=HOME)
        session = b.real[Network].session(a.id)
        body = await session.request(METHOD, call.model_dump_json().encode(), within=DEADLINE)
        assert RelayedResponse.model_validate_json(body).status == 401

    assert await guest.refusal("my-password-in-the-wrong-field") == "login.refused"
    stored = b"".join(collections.records().values()).decode()
    written = json.dumps([records(a), records(b)]) + caplog.text + stored
    for secret in (PASSWORD, WRONG, SEED, *recovery, ada.token, "the-wrong-field"):
        assert secret not in written
    assert mask("ncl_0123456789abcdef_secret") == "ncl_[redacted]"

    await a.real.stop()
    await until(lambda: b.real[Network].session(a.id) is None)
    assert (await ada.ok("GET /whoami"))["name"] == "ada"
    refused = (
        await guest.send("POST /login/password", {"user": "bob", "password": PASSWORD})
    ).json()
    assert (refused["status"], refused["code"]) == (503, "login.unavailable")
    assert "quorum" in refused["detail"]


async def test_grants_narrow_each_call_and_their_end_closes_streams(
    pair: Pair, guest: Guest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(streams, "TOKEN_RECHECK_SECONDS", 0.02)
    admin, b = admin_of(pair.a), pair.b
    await admin.ok("POST /users", name="ada", password=PASSWORD)
    assert await Visitor(b).refusal("ada") == "login.no_access"
    grant = "POST /users/ada/grants"
    assert await admin.code(grant, project="shop", role="viewer") == "login.not_found"
    for project in ("shop", "lab", "brief"):
        await admin.ok("POST /projects", name=project)
    assert await admin.code(grant, project="shop", role="admin") == "api.invalid"
    await admin.ok(grant, project="shop", role="operator")
    for name in ("web", "shop_web", "lab_web"):
        await create_vm(pair.a, name)

    ada = await Visitor(b).log_in("ada")
    local = ada.at(pair.a)  # Node a sees each change before its call returns.
    assert [vm["name"] for vm in (await local.ok("GET /vms"))["vms"]] == ["shop_web"]
    assert (await local.ok("POST /vms/web/stop"))["task"]["subject"] == "shop_web"
    await admin.ok(grant, project="lab", role="viewer")
    caller = await local.ok("GET /whoami")
    assert (caller["kind"], caller["name"], caller["cluster_role"]) == ("user", "ada", None)
    assert caller["projects"] == [
        {"project": "lab", "role": "viewer"},
        {"project": "shop", "role": "operator"},
    ]
    assert {vm["name"] for vm in (await local.ok("GET /vms"))["vms"]} == {"shop_web", "lab_web"}
    assert (await local.send("POST /vms/lab_web/stop")).is_client_error
    assert await local.code("GET /users") == "api.forbidden"

    # Reading `web` means that of default, so stopping `web` must not mean that of shop.
    await admin.ok("PATCH /users/ada", role="viewer")
    assert (await local.ok("GET /vms/web"))["name"] == "web"
    assert (await local.send("POST /vms/web/stop")).is_client_error
    assert (await local.send("POST /vms", SMALL_VM | {"name": "db"})).is_client_error
    await local.ok("POST /vms/shop_web/stop")
    assert (await local.send("POST /vms/web/stop", None, {"novacron-project": "shop"})).is_success
    await admin.ok("PATCH /users/ada", role="none")

    await admin.ok(grant, project="brief", role="operator")
    await admin.ok("DELETE /projects/brief")
    await admin.ok("POST /projects", name="brief")
    assert (await local.ok("GET /whoami"))["projects"] == caller["projects"]

    bearer = {"authorization": f"Bearer {ada.token}"}
    await admin.ok(grant, project="brief", role="operator")
    at_b = services_of(b).accounts
    await until(lambda: len(at_b.rights(at_b.view(USERS)["ada"]).projects) == 3)
    rechecks, recheck = [], services_of(b).checks.recheck

    async def counted_recheck(*arguments: object) -> None:
        await recheck(*arguments)
        rechecks.append(set(at_b.view(USERS)["ada"].grants))

    monkeypatch.setattr(services_of(b).checks, "recheck", counted_recheck)
    async with opened(b, "/vms/shop_web/console", None, **bearer) as console:
        await admin.ok("DELETE /users/ada/grants/brief")
        await until(lambda: {"lab", "shop"} in rechecks)  # It outlasts another project.
        await admin.ok("DELETE /users/ada/grants/shop")
        assert "taken away" in await closing_message(console)
    await admin.ok(grant, project="shop", role="operator")
    await until(lambda: "shop" in at_b.view(USERS)["ada"].grants)
    async with (
        opened(b, "/events", None, **bearer) as events,
        opened(b, "/vms/shop_web/console", None, **bearer) as console,
    ):
        await admin.ok("DELETE /users/ada")
        assert "revoked" in await closing_message(console)
        assert "revoked" in await closing_message(events)
    assert not services_of(pair.a).accounts.view(LOGINS)
    added = await admin.ok("POST /users", name="ada", role="operator", password=PASSWORD)
    assert added["user"]["grants"] == []
    assert await local.code("GET /whoami") == ENDED

    async def removed_while_uploading() -> AsyncIterator[bytes]:
        yield b"first"
        await until(lambda: on_record(pair.a, "image.import"))
        await admin.ok("DELETE /users/ada")
        await until(lambda: len(on_record(pair.a, "image.import")) == 2)

    monkeypatch.setattr(rest_call, "LINGER_SECONDS", 1e9)
    async with pair.a.client((await Visitor(b).log_in("ada")).token) as client:
        upload = await client.put("/images/upload?name=late", content=removed_while_uploading())
    assert upload.json()["code"] == ENDED

    # A login that has ended with its last project does not return with a new role.
    await admin.ok("POST /users", name="bob", password=PASSWORD)
    await admin.ok("POST /users/bob/grants", project="brief", role="viewer")
    bob = await Visitor(pair.a).log_in("bob")
    await admin.ok("DELETE /projects/brief")
    assert (await admin.ok("GET /logins"))["logins"] == []
    await admin.ok("POST /users/bob/grants", project="lab", role="viewer")
    assert await bob.code("GET /whoami") == ENDED


async def test_guesses_are_slowed_on_all_nodes_and_the_user_still_gets_in(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    never = 1e9
    monkeypatch.setattr(throttle, "PER_USER_AND_ADDRESS", (2, never))
    monkeypatch.setattr(throttle, "PER_ADDRESS", (5, never))
    monkeypatch.setattr(throttle, "PER_USER", (4, never))
    monkeypatch.setattr(throttle, "WRONG_CODES_PER_USER", (1, never))
    a, b, admin = pair.a, pair.b, admin_of(pair.a)
    added = await admin.ok(
        "POST /users", name="ada", role="admin", password=PASSWORD, totp_secret=SEED
    )
    recovery = added["recovery_codes"]
    await Visitor(a).log_in("ada", code=recovery.pop())

    async def guess(node: Node, user: str, address: str) -> tuple[int, str, str]:
        body = {"user": user, "password": WRONG}
        response = await Visitor(node, address=address).send("POST /login/password", body)
        assert ("retry-after" in response.headers) == (response.status_code == 429)
        return response.status_code, response.json()["code"], response.json()["detail"][:27]

    answers = {
        user: [await guess(node, user, "198.51.100.1") for node in (a, b, a, b)]
        for user in ("ada", "nobody")
    }
    assert answers["ada"] == answers["nobody"]
    assert [status for status, *_ in answers["ada"]] == [403, 403, 429, 429]
    assert [(await guess(b, user, "198.51.100.1"))[0] for user in ("x", "y")] == [403, 429]

    statuses: list[int] = []

    async def guess_from(number: int) -> None:
        statuses.append((await guess((a, b)[number % 2], "ada", f"203.0.113.{number}"))[0])

    async with trio.open_nursery() as nursery:
        for number in range(8):
            nursery.start_soon(guess_from, number)
    assert sorted(statuses) == [403] * 2 + [429] * 6

    await Visitor(b).log_in("ada", code=totp())
    abroad = Visitor(b, address="198.51.100.1")
    assert await abroad.refusal("ada", code=totp()) == "login.throttled"
    await abroad.log_in("ada", code=recovery.pop())

    # Someone who knows the password has few guesses at the code.
    assert await Visitor(a).refusal("ada", code="wrong") == "login.refused"
    assert await Visitor(a).refusal("ada", code=totp()) == "login.throttled"
    assert "throttled" in {one["details"].get("cause") for one in on_record(a, "login.password")}

    async def without_key(sealed: str, context: str) -> str:
        if sealed:
            raise SecretUnavailableError("the key is lost")
        return ""

    monkeypatch.setattr(services_of(a).accounts, "unseal", without_key)
    asked = await Visitor(b).ok("POST /login/password", user="ada", password=PASSWORD)
    assert asked == {"state": "code_required"}
    await Visitor(b).log_in("ada", code=recovery.pop())

    # A user without a second factor has recovery codes too, each for one login.
    code = (await admin.ok("POST /users/ada/reset", totp_secret=""))["recovery_codes"][0]
    nearby = Visitor(b, address="203.0.113.99")
    await nearby.log_in("ada")
    assert [(await guess(b, "ada", nearby.address))[0] for _ in range(3)] == [403, 403, 429]
    await nearby.log_in("ada", code=code)
    assert await nearby.refusal("ada", code=code) == "login.throttled"


async def test_logins_of_a_single_node_expire_end_and_outlast_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ledger, "MAX_LOGINS_PER_USER", 3)
    page = {"origin": "https://cluster"}
    async with running(tmp_path, {"security.login_seconds": "2h"}) as node:
        guest, admin = Visitor(node), admin_of(node)
        assert await guest.ok("GET /login") == {"password": False, "provider": None}
        assert await guest.refusal("ada") == "login.refused"
        assert await Visitor(node, "ncl_0123_x").code("GET /whoami") == ENDED
        assert node.real[StateComponent].is_standalone, "a stranger starts no state"
        for weak, code in (("short", "api.invalid"), ("adaadaadaada", "login.invalid")):
            assert await admin.code("POST /users", name="ada", password=weak) == code
        await admin.ok("POST /users", name="ada", role="operator", password=PASSWORD)

        assert await Visitor(node, scheme="http").refusal("ada") == "api.clear_text"
        oldest = await Visitor(node, address="127.0.0.1", scheme="http").log_in("ada")
        other, ada, _ = [await guest.log_in("ada") for _ in range(3)]
        assert [await one.code("GET /whoami") for one in (oldest, other)] == [ENDED, ""]

        new = {"new_password": "caf\u00e9 au lait, merci"}
        assert await ada.code("POST /account", password=WRONG, **new) == "login.refused"
        assert await admin.code("POST /account", password=PASSWORD, **new) == "login.invalid"
        await ada.ok("POST /account", password=PASSWORD, **new)
        assert [await one.code("GET /whoami") for one in (ada, other)] == ["", ENDED]
        assert await guest.refusal("ada") == "login.refused"
        await guest.log_in("ada", "cafe\u0301 au lait, merci")
        await admin.ok("POST /users/ada/reset", password=PASSWORD)
        assert await ada.code("GET /whoami") == ENDED

        ada = await guest.log_in("ada")
        await admin.ok("PATCH /users/ada", disabled=True)
        assert await guest.refusal("ada") == "login.no_access"
        await admin.ok("PATCH /users/ada", disabled=False)
        assert await ada.code("GET /whoami") == ENDED

        ada, browser = await guest.log_in("ada"), await guest.log_in("ada", **page)
        given = (await browser.send("POST /session", None, page)).headers["set-cookie"]
        assert given.endswith("; HttpOnly; SameSite=Strict; Secure")
        cookie = {"cookie": given.partition(";")[0]}

    async with running(tmp_path) as node:
        guest, ada = Visitor(node), ada.at(node)
        assert (await guest.send("GET /session", None, cookie)).json() == {"open": True}
        stolen = Visitor(node, address="192.0.2.99")
        assert (await stolen.send("GET /whoami", None, cookie)).status_code == 401
        assert await Visitor(node, browser.token, "192.0.2.99").code("GET /whoami") == ENDED
        for site, status in (({"origin": "https://cluster:8080"}, 403), (page, 200)):
            assert (
                await guest.send("POST /node/uncordon", None, cookie | site)
            ).status_code == status
        assert (
            "Max-Age=0" in (await guest.send("DELETE /session", None, cookie)).headers["set-cookie"]
        )
        assert (await guest.send("GET /session", None, cookie)).json() == {"open": False}
        assert (await guest.send("GET /whoami", None, cookie)).status_code == 401

        login = (await ada.ok("GET /whoami"))["login"]
        assert login["expires_at"] - login["created_at"] == pytest.approx(7200)
        later = SimpleNamespace(wall=lambda: time.time() + 7200)
        for module in (checks, ledger):
            monkeypatch.setattr(module, "clock", later)
        assert await ada.code("GET /whoami") == ENDED
        await guest.log_in("ada")
        assert len(services_of(node).accounts.view(LOGINS)) == 1, "ended logins are purged"


async def test_other_sites_do_not_use_up_the_rate_limit_of_their_visitor(node: Node) -> None:
    visitor, limited = Visitor(node), "api.rate_limited"
    node.real[Api]._buckets.set_limits(1e-9, 20)
    for route, headers in 2 * (
        ("GET /login", {"sec-fetch-site": "cross-site"}),
        ("POST /login/device", {"sec-fetch-site": "same-site"}),
        ("GET /events", {"origin": "https://guest:8080"}),
    ):
        response = await visitor.send(route, None, headers)
    assert response.json()["code"] == limited
    behind_proxy = {"sec-fetch-site": "same-origin", "origin": "https://cluster:8443"}
    assert (await visitor.send("GET /login", None, behind_proxy)).is_success
    assert [await visitor.code("GET /login") for _ in range(2)] == ["", limited]


async def test_passwords_are_refused_in_clear_text_and_from_other_sites(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with calling(node, trusted_proxies=("127.0.0.2", "192.0.2.7")) as client:
        for proxy, to_node, to_proxy, code in (
            ("127.0.0.2", "http", "https", "login.refused"),
            ("192.0.2.7", "https", "https", "login.refused"),
            ("127.0.0.2", "https", "http", "api.clear_text"),
            ("192.0.2.7", "http", "https", "api.clear_text"),
        ):
            client._transport.client = (proxy, 5000)
            response = await client.post(
                f"{to_node}://node/api/v1/login/password",
                json={"user": "ada", "password": WRONG},
                headers={"x-forwarded-for": HOME, "x-forwarded-proto": to_proxy},
            )
            assert response.json()["code"] == code, (proxy, to_node, to_proxy)

    guess = {"user": "ada", "password": WRONG}
    for headers, code in (
        ({"origin": "https://guest:8080", "content-type": "text/plain"}, "api.forbidden"),
        ({"origin": "null", "content-type": "text/plain; application/json"}, "api.forbidden"),
        ({"sec-fetch-site": "cross-site", "content-type": ""}, "api.forbidden"),
        ({"origin": "https://cluster", "content-type": "Application/JSON; a=b"}, "login.refused"),
        ({"content-type": "application/x-www-form-urlencoded"}, "login.refused"),  # curl -d
    ):
        response = await Visitor(node).send("POST /login/password", guess, headers)
        assert response.json()["code"] == code, headers
    without_body = await Visitor(node).send("POST /login/device", None, {"origin": "null"})
    assert without_body.json()["code"] == "api.forbidden"

    async with connected(node) as client:
        for is_loopback, code in ((True, "login.refused"), (False, "api.clear_text")):
            monkeypatch.setattr(asgi, "is_loopback", lambda _, answer=is_loopback: answer)
            _, _, trailers = await failure(Client(client.channel).call("LoginPassword", **guess))
            assert trailers["novacron-code"] == code


async def test_a_cluster_backup_returns_users_on_request_and_without_secrets(node: Node) -> None:
    admin = admin_of(node)
    await admin.ok("POST /users", name="ada", role="viewer", password=PASSWORD, totp_secret=SEED)
    await admin.ok("POST /groups/map", group="platform", role="viewer")
    await admin.ok("POST /users", name="bob", password=PASSWORD)
    ada, accounts = await Visitor(node).log_in("ada", code=totp()), services_of(node).accounts
    logins = [LOGINS.put(*item) for item in accounts.view(LOGINS).items()]
    backup = (await admin.ok("POST /cluster/backup"))["data"]
    await admin.ok("DELETE /users/ada")
    await admin.ok("POST /groups/unmap", group="platform")

    async def restore(*, with_tokens: bool, dry_run: bool = False) -> tuple[dict[str, int], int]:
        id = (await admin.ok("POST /cluster/restore/parts", data=backup))["id"]
        request = {"id": id, "with_tokens": with_tokens, "dry_run": dry_run}
        result = await admin.ok("POST /cluster/restore", **request)
        return result["restored"], result["people_left_out"]

    assert await restore(with_tokens=True) == ({}, 2), "the state is intact"
    await admin.ok("DELETE /users/bob")
    assert await restore(with_tokens=True, dry_run=True) == ({"users": 2, "groups": 1}, 0)
    # No password exists, and only people of the backup; but no restore was interrupted.
    await accounts.commit([], [USERS.put("bob", User(created_at=0, generation="restored"))])
    assert await restore(with_tokens=True, dry_run=True) == ({}, 2)
    await admin.ok("DELETE /users/bob")
    await admin.ok("POST /users", name="bob", password=PASSWORD)
    await (await node.real[StateComponent].service()).store.put(STARTED_OVER_KEY, b"since")
    assert await restore(with_tokens=False) == ({}, 2)
    assert await restore(with_tokens=True) == ({"users": 1, "groups": 1}, 0)
    await until(lambda: "ada" in accounts.view(USERS))
    await accounts.commit([], logins)  # As if the state had started over from an older copy.
    assert await ada.code("GET /whoami") == ENDED
    assert await Visitor(node).refusal("ada") == "login.refused"
    assert await admin.code("POST /users/ada/reset", totp_secret="") == "login.invalid"
    await admin.ok("POST /users/ada/reset", password=PASSWORD)
    await Visitor(node).log_in("ada")


async def test_a_name_that_no_local_user_can_have_is_refused_like_a_wrong_password(
    node: Node,
) -> None:
    await admin_of(node).ok("POST /users", name="root", role="admin", password=PASSWORD)
    for name in ("my secret words", "zoë", "CORP\\root", " ", "x" * 256):
        assert await Visitor(node).refusal(name, PASSWORD) == "login.refused", name


def test_earlier_releases_can_check_a_password_against_a_user_of_the_directory() -> None:
    # They pass the stored hash to this function as it is.
    assert not passwords.verify_password("none", local._NO_PASSWORD.password_hash)
