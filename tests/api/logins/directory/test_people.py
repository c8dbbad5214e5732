"""People of Samba's domain and of OpenLDAP, on two real nodes of which only a votes."""

from __future__ import annotations

import itertools
import socket
from collections.abc import Iterator
from typing import Any

import pytest
import trio

from novacron.api import Api, directory_timer
from novacron.api.logins import relay
from novacron.api.logins.directory import connection
from novacron.api.logins.records import USERS, User
from novacron.api.operations.directory import directory_checks
from novacron.api.operations.operation import Services
from novacron.api.websocket import streams
from tests.api.calling import on_record
from tests.api.conftest import PEER_SECONDS
from tests.api.logins.people import PASSWORD as LOCAL_PASSWORD
from tests.api.logins.people import SEED, Visitor, admin_of, services_of, totp
from tests.api.logins.test_local import closing_message
from tests.api.nodes import Node, Pair
from tests.api.routes import OPERATIONS
from tests.api.vm_layer import Guest, create_vm
from tests.api.websocket.test_streams import opened
from tests.directories.samba import Samba
from tests.directories.server import PASSWORD, Directory
from tests.directories.slapd import Slapd
from tests.waiting import until

pytestmark = pytest.mark.slow
_ADDRESSES = (f"198.51.100.{number}" for number in itertools.cycle(range(1, 255)))


@pytest.fixture(scope="module", params=[Slapd, Samba])
def server(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Directory]:
    with request.param.running(tmp_path_factory.mktemp("directory") / "server") as running:
        running.add_group("Staff")
        running.add_group("Platform", groups=["Staff"])
        running.add_member("Platform", "Staff")  # A cycle.
        running.add_user("somebody")  # A directory without people is refused.
        yield running


@pytest.fixture(autouse=True)
def patient_with_servers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "CONNECT_SECONDS", PEER_SECONDS)
    monkeypatch.setattr(connection, "REQUEST_SECONDS", PEER_SECONDS)


def as_declared(name: str, response: Any) -> Any:
    [row] = [row for row in OPERATIONS if row.name == name]
    row.answer_record().model_validate(response)
    return response


async def set_up(node: Node, server: Directory, **more: object) -> Visitor:
    admin = admin_of(node)
    settings = {
        "servers": [server.ldaps_url],
        "bind_user": server.bind_user,
        "bind_password": PASSWORD,
        "ca_certificate": server.ca_file.read_text(),
        "recheck_seconds": 3600,
    }
    as_declared("directory.set", await admin.ok("POST /directory", **settings | more))
    await admin.ok("POST /groups/map", group="staff", role="operator", project="default")
    return admin


async def recheck(node: Node) -> None:
    await (await services_of(node).directory()).rechecks.run_once()


async def doctor(node: Node) -> tuple[str, str]:
    finding = await (await directory_checks(node.real[Api]._services))["directory"]()
    return finding.status, finding.code


async def with_token(node: Node, name: str) -> tuple[Visitor, Visitor]:
    person = await Visitor(node).log_in(name, PASSWORD)
    made = await person.ok("POST /account/tokens", name="ci", role="operator", project="default")
    return person, Visitor(node, made["secret"])


async def are_in(*visitors: Visitor) -> list[bool]:
    return [(await one.send("GET /whoami")).is_success for one in visitors]


def stranger(node: Node) -> Visitor:
    return Visitor(node, address=next(_ADDRESSES))


async def test_a_person_is_one_user_with_nested_and_primary_groups(
    pair: Pair, server: Directory, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.add_user("ada", groups=["Platform"])
    server.add_user("outsider")
    if isinstance(server, Slapd):
        server.add_posix_group("Night shift", ("ada",))
        unique = {"objectClass": "groupOfUniqueNames", "uniqueMember": server.dns["Night shift"]}
        server.add(f"cn=Unique,ou=groups,{server.base}", cn="Unique", **unique)
    else:
        server.add_group("Primary")
    server.set_primary_group("ada", "Primary")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        dead = f"ldaps://127.0.0.1:{closed.getsockname()[1]}"
        admin = await set_up(pair.a, server, servers=[dead, server.starttls_url])
        at_b = Visitor(pair.b)
        tried = as_declared("directory.test", await admin.ok("POST /directory/test", name="ADA"))
        assert [bool(one["problem"]) for one in tried["servers"]] == [True, False]
        others = (
            {"Night shift", "Unique"} if isinstance(server, Slapd) else {"Domain Users", "Users"}
        )
        assert set(tried["person"]["groups"]) == {"Platform", "Staff", "Primary"} | others
        assert (await admin.ok("GET /users"))["users"] == []
        assert await doctor(pair.a) == ("warning", "directory.server_down")
        for spelling in ("ada", " ADA ", "ada@corp.test", "CORP\\Ada", "corp.test\\ada"):
            caller = await (await at_b.log_in(spelling, PASSWORD)).ok("GET /whoami")
            assert (caller["name"], caller["projects"][0]["role"]) == ("ada", "operator")
    await admin.ok("PATCH /directory", servers=[server.ldaps_url])
    assert await doctor(pair.a) == ("ok", "")
    assert await at_b.ok("GET /login") == {
        "password": True,
        "provider": None,
        "directory": "corp.test",
    }
    for wrong in ("OTHER\\ada", "ada@other.test", "ad*", "*", "ada)(cn=*", "CORP\\", "../x"):
        assert await stranger(pair.b).refusal(wrong, PASSWORD) == "login.refused", wrong
    assert await at_b.refusal("ada", "") == await at_b.refusal("ada", "wrong") == "login.refused"
    assert await at_b.refusal("outsider", PASSWORD) == "login.no_access"
    stored = b"".join(services_of(pair.a).accounts.collections.records().values())
    assert PASSWORD.encode() not in stored

    # She keeps her user under a new name, and whoever gets the old name does not inherit it.
    server.rename("ada", "ada.king")
    server.add_user("ada", groups=["Staff"])
    assert (await (await at_b.log_in("ada.king", PASSWORD)).ok("GET /whoami"))["name"] == "ada"
    assert (await (await at_b.log_in("ada", PASSWORD)).ok("GET /whoami"))["name"].startswith("ada-")
    user = as_declared("user.read", await admin.ok("GET /users/ada"))
    assert (user["source"], user["subject"]) == ("directory", tried["person"]["id"])

    # A server that hangs delays no local user, although both come from one address by one voter.
    await admin.ok("POST /users", name="root", role="admin", password=LOCAL_PASSWORD)
    # Until b has heard of the user, it takes the name for one of the directory.
    await until(lambda: "root" in services_of(pair.b).accounts.view(USERS))
    hanging, lanes = stranger(pair.b), services_of(pair.b).relay._kinds
    with server.silent():
        async with trio.open_nursery() as nursery:
            for _ in range(2 * relay.PER_CALLER[0]):
                nursery.start_soon(hanging.refusal, "ada", PASSWORD)
            await until(lambda: lanes._entered.total() == relay.PER_CALLER[0])
            await hanging.log_in("root", LOCAL_PASSWORD)
            assert lanes._entered.total() == relay.PER_CALLER[0]
            nursery.cancel_scope.cancel()

    # A voter of an earlier release does not know the call, and so does not call the password wrong.
    monkeypatch.setattr("novacron.api.relayed.FOR_DIRECTORY", "unknown:")
    refused = await at_b.send("POST /login/password", {"user": "ada", "password": PASSWORD})
    assert "earlier release" in refused.json()["detail"]

    async def older_nodes(self: Services, version: int) -> list[str]:
        return ["b"]

    monkeypatch.setattr(Services, "older_nodes", older_nodes)
    assert await doctor(pair.a) == ("warning", "directory.older_nodes")
    with pytest.raises(AssertionError, match="the release on b would refuse"):
        await set_up(pair.a, server)


@pytest.mark.parametrize("server", [Slapd], indirect=True)
async def test_a_second_group_of_a_mapped_name_neither_gives_its_role_nor_ends_it(
    node: Node, server: Directory
) -> None:
    admin = await set_up(node, server)
    server.add_group("Owners")
    await admin.ok("POST /groups/map", group="owners", role="admin")
    server.add_user("olive", groups=["Owners"])
    server.add_user("wiki", groups=["Staff"])
    olive, wiki = await with_token(node, "olive"), await with_token(node, "wiki")
    other = f"cn=OWNERS,ou=people,{server.base}"
    server.add(other, objectClass="groupOfNames", cn="OWNERS", member=server.dns["wiki"])

    await recheck(node)
    for visitor in (wiki[0], await Visitor(node).log_in("wiki", PASSWORD)):
        assert (await visitor.ok("GET /whoami"))["cluster_role"] is None
    assert await are_in(*olive, await Visitor(node).log_in("olive", PASSWORD)) == [True] * 3
    tried = await admin.ok("POST /directory/test", name="wiki")
    assert "several groups are called OWNERS" in tried["problem"]
    assert tried["person"]["cluster_role"] is None

    server.add_member("Owners", "wiki")
    await recheck(node)
    assert (await wiki[0].ok("GET /whoami"))["cluster_role"] == "admin"


async def test_local_and_provider_users_keep_their_names(node: Node, server: Directory) -> None:
    admin, guest, accounts = await set_up(node, server), Visitor(node), services_of(node).accounts
    await admin.ok("POST /users", name="root", role="admin", password=LOCAL_PASSWORD)
    of_provider = User(created_at=1, generation="g", issuer="https://id.test", role="admin")
    await accounts.commit([], [USERS.put("olga", of_provider)])
    for name in ("root", "olga"):
        server.add_user(name, groups=["Staff"])
    assert await guest.refusal("root", PASSWORD) == "login.refused"
    forecast = (await admin.ok("POST /directory/test", name="root"))["person"]
    assert forecast["login_name"] == "root@corp.test"
    for typed in ("root@corp.test", "olga"):
        caller = await (await guest.log_in(typed, PASSWORD)).ok("GET /whoami")
        assert (caller["name"][:5], caller["cluster_role"]) == (f"{typed[:4]}-", None)
    assert accounts.view(USERS)["olga"] == of_provider
    await guest.log_in("root", LOCAL_PASSWORD)


async def test_the_second_factor_and_the_throttle_hold_for_every_spelling(
    node: Node, server: Directory
) -> None:
    admin, guest = await set_up(node, server), Visitor(node)
    for name in ("tom", "tina", "lou"):
        server.add_user(name, groups=["Staff"])
    tom = await guest.log_in("tom", PASSWORD)
    assert await tom.code("POST /account", password="wrong", totp_secret=SEED) == "login.refused"
    new = {"password": PASSWORD, "new_password": LOCAL_PASSWORD}
    assert await tom.code("POST /account", **new) == "login.conflict"
    assert await admin.code("POST /users/tom/reset", password=LOCAL_PASSWORD) == "login.conflict"
    codes = (await tom.ok("POST /account", password=PASSWORD, totp_secret=SEED))["recovery_codes"]
    proof = {"user": "CORP\\tom", "password": PASSWORD}
    assert await guest.ok("POST /login/password", **proof) == {"state": "code_required"}
    assert await guest.refusal("tom", PASSWORD, code="no code") == "login.refused"
    assert await guest.refusal("tom", "wrong", code=codes[0]) == "login.refused"
    await guest.log_in("tom@corp.test", PASSWORD, code=totp())
    await guest.log_in("tom", PASSWORD, code=codes[0])
    await admin.ok("POST /users/tom/reset", totp_secret="")
    assert await are_in(tom, await guest.log_in("tom", PASSWORD)) == [False, True]

    guesser, spellings = stranger(node), ("tina", "CORP\\tina", "tina@corp.test") * 2
    refusals = [await guesser.refusal(one, "wrong") for one in spellings]
    assert refusals == ["login.refused"] * 5 + ["login.throttled"]

    await guest.log_in("lou", PASSWORD)
    is_samba = isinstance(server, Samba)
    policy = server.base if is_samba else f"cn=policy,{server.base}"
    setting = "lockoutThreshold" if is_samba else "pwdMaxFailure"
    server.modify(policy, **{setting: "4"})
    try:
        assert (await admin.ok("POST /directory/test", name=""))["lockout_threshold"] == 4
        refusals = [await stranger(node).refusal("lou", "wrong") for _ in range(4)]
        assert refusals == ["login.refused"] * 2 + ["login.throttled"] * 2
        services_of(node)._directory = None  # After a restart, the directory's own count holds.
        assert await stranger(node).refusal("lou", "wrong") == "login.throttled"
        await guest.log_in("lou", PASSWORD)
    finally:
        server.modify(policy, **{setting: "0"})

    if is_samba:
        server.require_new_password("lou")
    else:
        server.modify(server.dns["lou"], pwdReset="TRUE")
    refused = await guest.send("POST /login/password", {"user": "lou", "password": PASSWORD})
    assert "must change the password" in refused.json()["detail"]


async def test_access_ends_and_changes_as_the_directory_says(
    node: Node, server: Directory, guest: Guest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(streams, "TOKEN_RECHECK_SECONDS", 0.02)
    await create_vm(node)
    admin, names = await set_up(node, server), ("disabled", "expired", "removed", "left", "stays")
    server.add_group("Admins")
    await admin.ok("POST /groups/map", group="Admins", role="admin")
    for name in names:
        server.add_user(name, groups=["Platform"])
    held = {name: await with_token(node, name) for name in names}
    server.disable("disabled")
    past = {"accountExpires": str(13 * 10**16)}
    if isinstance(server, Slapd):
        server.modify(server.dns["expired"], "add", objectClass="shadowAccount")
        past = {"shadowExpire": "100"}
    server.modify(server.dns["expired"], **past)
    server.remove("removed")
    server.remove_member("Platform", "left")
    server.add_member("Admins", "stays")
    bearer = {"authorization": f"Bearer {held['disabled'][0].token}"}
    async with opened(node, "/vms/web/console", None, **bearer) as console:
        await recheck(node)
        assert "authentication failed" in await closing_message(console)
    for name in names[:4]:
        assert await are_in(*held[name]) == [False, False], name
        assert await Visitor(node).refusal(name, PASSWORD) in ("login.refused", "login.no_access")
    assert await are_in(*held["stays"]) == [True, True]
    assert (await held["stays"][0].ok("GET /whoami"))["cluster_role"] == "admin"
    states = {
        one["name"]: one["directory_state"] for one in (await admin.ok("GET /users"))["users"]
    }
    assert [states[name] for name in names] == [*names[:3], "active", "active"]
    assert len(on_record(node, "directory.recheck")) == len(names)

    # What has ended does not return with the person. The node notices that without being asked.
    server.enable("disabled")
    monkeypatch.setattr(directory_timer, "POLL_SECONDS", 0.05)
    await admin.ok("PATCH /directory", recheck_seconds=5)
    assert await are_in(*held["disabled"]) == [False, False]
    again = await Visitor(node).log_in("disabled", PASSWORD)
    server.disable("disabled")
    with trio.fail_after(PEER_SECONDS):
        while await are_in(again) == [True]:
            await trio.sleep(0.2)

    assert await admin.code("DELETE /directory") == "login.last_administrator"
    as_declared("directory.remove", await admin.ok("DELETE /directory?force=true"))
    assert await Visitor(node).refusal("stays", "none") == "login.refused"
    await set_up(node, server)
    assert await are_in(*held["stays"]) == [False, False]


async def test_no_fault_of_the_directory_ends_access(node: Node, server: Directory) -> None:
    first, second = (f"ou={unit},{server.base}" for unit in ("first", "second"))
    for unit in (first, second):
        server.add(unit, objectClass="organizationalUnit", ou=unit[3:].partition(",")[0])

    def move(name: str, unit: str) -> None:
        rdn = server.dns[name].partition(",")[0]
        lines = f"newrdn: {rdn}\ndeleteoldrdn: 1\nnewsuperior: {unit}\n"
        server._change(server.dns[name], "modrdn", lines)
        server.dns[name] = f"{rdn},{unit}"

    names = ("ann", "ben", "cyd")
    for name in (*names, "bystander", "reader"):
        server.add_user(name, groups=["Staff"])
        move(name, first)
    admin = await set_up(node, server, base=first, bind_user=server.dns["reader"])
    await admin.ok("POST /users", name="root", role="admin", password=LOCAL_PASSWORD)
    everybody = [one for name in names for one in await with_token(node, name)]

    async def assert_harmless(finding: str) -> None:
        await recheck(node)
        assert all(await are_in(*everybody))
        await stranger(node).log_in("root", LOCAL_PASSWORD)
        assert await doctor(node) == ("failed", finding)

    server.stop()
    try:
        await assert_harmless("directory.unusable")
        refused = await Visitor(node).send("POST /login/password", {"user": "ann", "password": "x"})
        assert refused.json()["code"] == "login.directory_unavailable"
        assert "127.0.0.1" not in refused.text
    finally:
        server.start()
    server.disable("reader")
    await assert_harmless("directory.unusable")
    server.enable("reader")

    # Settings that would hide everybody are refused.
    for wrong, code in (
        ({"base": f"ou=none,{server.base}"}, "login.invalid"),
        ({"base": second}, "login.invalid"),
        ({"group_base": second}, "login.invalid"),
        ({"user_filter": "(cn=bystander)"}, "login.conflict"),
        ({"user_filter": "(cn="}, "login.invalid"),
        ({"bind_password": "wrong"}, "login.invalid"),
        ({"servers": ["ldaps://127.0.0.2"]}, "login.invalid"),
    ):
        assert await admin.code("PATCH /directory", **wrong) == code, wrong
    for name in names:
        move(name, second)
    await assert_harmless("directory.incomplete")
    await admin.ok("PATCH /directory", end_access=True)
    assert not any(await are_in(*everybody))
    assert await doctor(node) == ("ok", "")
