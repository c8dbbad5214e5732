"""The node behind a reverse proxy: forwarded headers in process, and the shipped nginx configuration."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import pytest
import trio
from trio_websocket import open_websocket_url

from bench.processes import free_port
from novacron.config.schema import ApiSettings
from novacron.security import Role
from tests.api.calling import base_url, calling, records, serving
from tests.api.grpc.client import DIRECT, Client, grpc
from tests.api.nodes import Node
from tests.api.routes import ACTIONS
from tests.api.test_gate import certificate_der
from tests.api.vm_layer import Guest, Vm, ended
from tests.nginx import PATH_PREFIX, PROXY_ADDRESS, nginx
from tests.waiting import DEADLINE

PEER = "192.0.2.7"
"""Where :func:`calling` calls from."""
CLIENT = "198.51.100.1"
SESSION, CHANGE, WHOAMI = "/api/v1/session", "/api/v1/node/undrain", "/api/v1/whoami"
UNDRAIN = ACTIONS["POST", CHANGE]
MIB = 2**20


def bearer(token: str) -> dict[str, str]:
    return {"authorization": f"Bearer {token}"}


def sources(node: Node, action: str) -> list[str]:
    return [record["source"] for record in records(node) if record["action"] == action]


async def test_the_client_is_the_last_hop_that_is_not_a_trusted_proxy(node: Node) -> None:
    trusted = ("192.0.2.0/28", "2001:db8:1::/48")
    async with calling(node, Role.VIEWER, trusted_proxies=trusted) as client:
        for peer, lines, source in [
            (PEER, [], PEER),
            (PEER, [CLIENT], CLIENT),
            (PEER, [f"203.0.113.9, {CLIENT}"], CLIENT),
            (PEER, ["203.0.113.9", f"{CLIENT} ,192.0.2.1", "2001:db8:1::1"], CLIENT),
            (PEER, [f"{CLIENT}:4711"], CLIENT),
            (PEER, ["[2001:DB8:2::1]:4711"], "2001:db8:2::1"),
            (PEER, ["fe80::1%<any text>"], "fe80::1"),
            (PEER, ["192.0.2.1"], "192.0.2.1"),
            (PEER, [f"{CLIENT}, unknown"], PEER),
            (f"::ffff:{PEER}", [f"::ffff:{CLIENT}"], CLIENT),
            ("192.0.2.16", [CLIENT], "192.0.2.16"),
            ("127.0.0.1", [CLIENT], "127.0.0.1"),
        ]:
            client._transport.client = (peer, 5000)
            unread = [("x-real-ip", "203.0.113.9"), ("forwarded", "for=203.0.113.9")]
            await client.post(SESSION, headers=[*unread, *(("x-forwarded-for", v) for v in lines)])
            assert sources(node, "session.open")[-1] == source, (peer, lines)


@pytest.mark.parametrize("trusted", [True, False])
async def test_forwarded_headers_count_only_from_a_trusted_proxy(node: Node, trusted: bool) -> None:
    proxies = (PEER if trusted else "192.0.2.8",)
    one = {"x-forwarded-for": CLIENT, "x-forwarded-proto": "https"}
    other = {"x-forwarded-for": "198.51.100.2"}
    async with calling(node, trusted_proxies=proxies, rate_limit=1e-3, rate_burst=10) as client:
        login = await client.post(SESSION, headers=one | bearer(await node.token(Role.OPERATOR)))
        client.cookies.clear()
        assert ("Secure" in login.headers["set-cookie"]) == trusted
        cookie = {"cookie": login.headers["set-cookie"].partition(";")[0]}
        assert (await client.post(CHANGE, headers=one | cookie)).status_code == 202
        assert set(sources(node, UNDRAIN)) == {CLIENT if trusted else PEER}
        assert (await client.get(SESSION, headers=other | cookie)).json() == {"open": not trusted}

        site = {"x-forwarded-host": "vms.example:8443", "origin": "https://vms.example:8443"}
        answer = await client.post(CHANGE, headers=one | cookie | site)
        assert answer.status_code == (202 if trusted else 403)

        guesses = [await client.get(WHOAMI, headers=who) for who in (one, one, other)]
        assert [guess.status_code for guess in guesses] == [401, 429, 401 if trusted else 429]


async def test_where_host_lacks_the_port_only_the_origin_of_the_login_is_the_nodes(
    node: Node,
) -> None:
    """As behind Debian's proxy_params. Chromium sends no Sec-Fetch-Site with a WebSocket."""
    origins = ["https://node:8443", "https://node", "http://node", "http://node:8443"]
    upgrade = {"connection": "upgrade", "upgrade": "websocket"}
    token = bearer(await node.token(Role.OPERATOR))
    async with calling(node) as client:
        for own in origins[:2]:
            login = await client.post(SESSION, headers=token | {"origin": own})
            client.cookies.clear()
            cookie = {"cookie": login.headers["set-cookie"].partition(";")[0]}
            assert (await client.post(CHANGE, headers=cookie | {"origin": own})).status_code == 202
            for foreign in {*origins, "https://node:8080", "https://other:8443", "null"} - {own}:
                page = cookie | {"origin": foreign}
                assert (await client.post(CHANGE, headers=page)).status_code == 403, foreign
                stream = await client.get("/api/v1/events", headers=page | upgrade)
                assert stream.status_code == 403, foreign
        # A login is no way to make another site the node's.
        elsewhere = {"origin": "https://other"}
        login = await client.post(SESSION, headers=token | elsewhere)
        cookie = {"cookie": login.headers["set-cookie"].partition(";")[0]}
        assert (await client.post(CHANGE, headers=cookie | elsewhere)).status_code == 403


async def test_a_proxys_certificate_gives_its_clients_no_rights(node: Node) -> None:
    certificate = certificate_der(node)
    async with calling(node, certificate=certificate, trusted_proxies=(PEER,)) as client:
        assert (await client.get(WHOAMI)).status_code == 401
        viewer = bearer(await node.token(Role.VIEWER))
        assert (await client.get(WHOAMI, headers=viewer)).json()["role"] == "viewer"
        client._transport.client = ("192.0.2.8", 5000)
        assert (await client.get(WHOAMI)).json()["role"] == "node"
        assert (await client.get(WHOAMI, headers={"x-forwarded-for": CLIENT})).status_code == 401


@pytest.mark.parametrize(("to_proxy", "to_node"), [("http", "https"), ("https", "http")])
async def test_a_join_needs_tls_on_both_sides_of_the_proxy(
    node: Node, to_proxy: str, to_node: str
) -> None:
    _, secret = node.security.join_tokens.create_blocking()
    headers = bearer(secret) | {"x-forwarded-proto": to_proxy}
    async with calling(node, trusted_proxies=(PEER,)) as client:
        url = f"{to_node}://node/api/v1/join"
        answer = await client.post(url, json={"csr": "x" * 200}, headers=headers)
    assert (answer.status_code, answer.json()["key"]) == (422, "api.tls")


async def test_the_prefix_may_be_stripped_or_not_and_a_reload_changes_it(node: Node) -> None:
    api = node.api()
    token = bearer(await node.token(Role.VIEWER))
    async with (
        serving(api),
        httpx.AsyncClient(base_url=base_url(node), timeout=DEADLINE, trust_env=False) as client,
    ):
        await api.reload(ApiSettings(port=0, path_prefix="/lab/vms/"))
        for prefix in ("/lab/vms", ""):
            for path in ("/", "/web/main.js", "/readyz", WHOAMI):
                assert (await client.get(prefix + path, headers=token)).status_code == 200
        bare = await client.get("/lab/vms")
        assert (bare.status_code, bare.headers["location"]) == (308, "/lab/vms/")
        assert (await client.get(f"/lab/vmsx{WHOAMI}", headers=token)).status_code == 404
        await api.reload(ApiSettings(port=0))
        assert (await client.get(f"/lab/vms{WHOAMI}", headers=token)).status_code == 404


@pytest.mark.parametrize("tls", ["off", "on"])
async def test_rest_websockets_and_grpc_pass_the_shipped_nginx(
    node: Node, tmp_path: Path, tls: str, web: Vm, guest: Guest
) -> None:
    token = await node.token(Role.OPERATOR)
    forged = {"x-forwarded-for": CLIENT, "x-forwarded-host": "other"}
    data = os.urandom(3 * MIB)

    async def upload() -> AsyncIterator[bytes]:
        yield data[:MIB]
        # A proxy that buffers would keep the node waiting for the end.
        while not sources(node, "image.import"):
            await trio.sleep(0.01)
        yield data[MIB:]

    node_ca = node.directory.pki / "ca.pem" if tls == "on" else None
    api = node.api(trusted_proxies=(PROXY_ADDRESS,), path_prefix=PATH_PREFIX, tls=tls)
    async with serving(api):
        with nginx(tmp_path / "nginx", node.view.addresses["rest"], node_ca) as proxy:
            page = forged | {"origin": proxy.origin}
            options = {"verify": proxy.tls_context(), "trust_env": False, "timeout": 60}
            async with httpx.AsyncClient(headers=page, **options) as client:
                assert "<title>" in (await client.get(proxy.url, follow_redirects=True)).text
                await client.post(proxy.url + SESSION, headers=bearer(token))
                [cookie] = client.cookies.jar
                assert (cookie.path, cookie.secure) == (f"{PATH_PREFIX}/api/v1", True)
                url = f"{proxy.url}/api/v1/images/upload?name=a&kind=disk"
                uploaded = await client.put(url, content=upload())
                assert uploaded.status_code == 202
                foreign = {"origin": "https://127.0.0.1"}
                assert (await client.post(proxy.url + CHANGE, headers=foreign)).status_code == 403

            async with open_websocket_url(
                f"{proxy.url.replace('https', 'wss')}/api/v1/vms/web/console",
                proxy.tls_context(),
                extra_headers=[(k.encode(), v.encode()) for k, v in (page | bearer(token)).items()],
            ) as console:
                assert await console.get_message() == b"login: "

            credentials = grpc.ssl_channel_credentials(proxy.ca_file.read_bytes())
            with grpc.secure_channel(f"127.0.0.1:{proxy.port}", credentials, DIRECT) as channel:
                caller = Client(channel, token)
                caller.options["metadata"] += forged.items()
                await caller.call("VmStop", vm="web")

    await ended(node, uploaded.json()["task"])
    assert (await node.get("/images/a"))["sha256"] == hashlib.sha256(data).hexdigest()
    for action in ("session.open", "image.import", "vm.console", "vm.stop"):
        assert set(sources(node, action)) == {"127.0.0.1"}, json.dumps(records(node))


def test_the_shipped_nginx_answers_for_a_stopped_node_with_a_problem_document(
    tmp_path: Path,
) -> None:
    with nginx(tmp_path / "nginx", f"127.0.0.1:{free_port()}") as proxy:
        answer = httpx.post(
            proxy.url + CHANGE, verify=proxy.tls_context(), trust_env=False, timeout=DEADLINE
        )
    assert (answer.status_code, answer.headers["content-type"]) == (502, "application/problem+json")
    assert answer.json()["code"] == "proxy.bad_gateway"
    assert "instance" not in answer.json()
