"""The page's files, and the cookie at the gate."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator

import httpx
import pytest

from novacron.api.operations.plans import PLANNED
from novacron.api.web import files, sessions
from novacron.security import Role
from tests.api.calling import calling, records
from tests.api.nodes import Node

SESSION = "/api/v1/session"


@pytest.fixture
async def client(node: Node) -> AsyncIterator[httpx.AsyncClient]:
    async with calling(node) as made:
        yield made


async def log_in(client: httpx.AsyncClient, token: str) -> dict[str, str]:
    """The header that a browser sends from then on, beside a cookie of another program."""
    answer = await client.post(SESSION, headers={"authorization": f"Bearer {token}"})
    client.cookies.clear()
    return {"cookie": 'other={"a b; ' + answer.headers["set-cookie"].partition(";")[0]}


async def status(client: httpx.AsyncClient, headers: dict[str, str]) -> int:
    """The status of a change that operators may make."""
    return (await client.post("/api/v1/node/undrain", headers=headers)).status_code


async def test_the_files_need_no_token_and_are_sent_once(node: Node, client) -> None:
    page = await client.get("/")
    assert "<title>NovaCron" in page.text
    assert "unsafe" not in page.headers["content-security-policy"]
    assert page.headers["content-encoding"] == "gzip"
    assert (await client.get("/", headers={"accept-encoding": ""})).text == page.text
    again = await client.get("/", headers={"if-none-match": page.headers["etag"]})
    assert (again.status_code, again.content) == (304, b"")
    for path in ("/web/%2e%2e/files.py", "/web/parts", "/web/%00"):
        assert (await client.get(path)).status_code == 404
    assert (await client.get(SESSION)).json() == {"open": False}
    assert not [one for one in records(node) if one["outcome"] == "denied"]


async def test_the_page_learns_which_changes_have_a_dry_run(client) -> None:
    routes = (await client.get("/web/planned.json")).json()
    assert "DELETE /vms/{vm}" in routes
    assert len(routes) == len(PLANNED)


def test_the_page_names_nothing_from_the_root_of_its_site() -> None:
    """A reverse proxy may serve it below any path."""
    own = [*files.PAGE.glob("*.*"), *files.PAGE.glob("parts/*"), *files.PAGE.glob("views/*")]
    absolute = re.compile(r"""["'`(]/(web|api)/|location\.origin""")
    assert [path.name for path in own if absolute.search(path.read_text())] == []


async def test_a_cookie_has_the_rights_of_its_token_until_the_logout(node: Node, client) -> None:
    assert await status(client, await log_in(client, await node.token(Role.VIEWER))) == 403
    cookie = await log_in(client, await node.token(Role.OPERATOR))
    assert await status(client, cookie) == 202
    assert (await client.post(SESSION, headers=cookie)).status_code == 401, "it cannot renew itself"
    await client.delete(SESSION, headers=cookie)
    assert await status(client, cookie) == 401
    assert {"session.open", "session.close"} <= {one["action"] for one in records(node)}


async def test_a_cookie_ends_with_its_token(node: Node, client) -> None:
    cookie = await log_in(client, await node.token(Role.ADMIN))
    own = (await client.get("/api/v1/whoami", headers=cookie)).json()["name"]
    await client.delete(f"/api/v1/tokens/{own}", headers=cookie)
    assert await status(client, cookie) == 401
    assert (await client.get(SESSION, headers=cookie)).json() == {"open": False}


async def test_a_cookie_is_good_from_one_address(node: Node, client) -> None:
    cookie = await log_in(client, await node.token(Role.ADMIN))
    client._transport.client = ("192.0.2.8", 5000)
    assert await status(client, cookie) == 401


async def test_a_cookie_expires(node: Node, client, monkeypatch) -> None:
    monkeypatch.setattr(sessions, "SESSION_LIFETIME_SECONDS", 0)
    assert await status(client, await log_in(client, await node.token(Role.ADMIN))) == 401


async def test_too_many_logins_end_the_oldest_of_that_token(
    node: Node, client, monkeypatch
) -> None:
    monkeypatch.setattr(sessions, "MAX_SESSIONS_PER_TOKEN", 2)
    other, token = await node.token(Role.ADMIN), await node.token(Role.ADMIN)
    cookies = [await log_in(client, one) for one in (other, token, f" {token}", token)]
    assert [await status(client, cookie) for cookie in cookies] == [202, 401, 202, 202]


async def test_pages_of_other_sites_cannot_use_the_cookie(node: Node, client) -> None:
    cookie = await log_in(client, await node.token(Role.ADMIN))
    upgrade = {"connection": "upgrade", "upgrade": "websocket"}
    for site in (
        {"origin": "http://node:8080"},
        {"origin": "null"},
        {"sec-fetch-site": "same-site"},
    ):
        assert await status(client, cookie | site) == 403
        for stream in ("vms/web/console", "events"):
            opened = await client.get(f"/api/v1/{stream}", headers=cookie | site | upgrade)
            assert opened.status_code == 403
    assert (await node.get("/tasks"))["tasks"] == []
    assert await status(client, cookie | {"origin": "http://node"}) == 202


async def test_a_cookie_from_tls_stays_with_tls(node: Node) -> None:
    async with calling(node, Role.VIEWER) as client:
        assert "Secure" in (await client.post(f"https://node{SESSION}")).headers["set-cookie"]
