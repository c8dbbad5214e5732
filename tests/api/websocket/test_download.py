"""An export as the body of a plain GET."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import httpx
import pytest
import trio

from novacron.security import Role
from novacron.vm.errors import VmError
from tests.api.conftest import Node
from tests.api.test_component import base_url, serving
from tests.api.test_forwarded import Pair, pair  # noqa: F401
from tests.api.websocket.test_streams import outcomes, until

EXPORT = "/api/v1/vms/web/export"
ARCHIVE = b"a" * 3_000_000 + b"b"


@asynccontextmanager
async def served(node: Node) -> AsyncIterator[httpx.AsyncClient]:
    headers = {"authorization": f"Bearer {await node.token(Role.OPERATOR)}"}
    async with (
        serving(node.api()),
        httpx.AsyncClient(
            base_url=base_url(node), headers=headers, timeout=60, trust_env=False
        ) as client,
    ):
        yield client


async def test_any_node_sends_the_archive(pair: Pair) -> None:  # noqa: F811
    for node in (pair.b, pair.a):
        async with served(node) as client:
            answer = await client.get(EXPORT)
        assert (answer.status_code, answer.content) == (200, ARCHIVE)
        assert answer.headers["content-disposition"] == "attachment"
    await until(pair.a, "vm.export", "started", "success")
    await until(pair.b, "vm.export", *("started", "success") * 2)


async def test_refusals_export_nothing(node: Node) -> None:
    viewer = {"authorization": f"Bearer {await node.token(Role.VIEWER)}"}
    async with served(node) as client:
        assert (await client.get(EXPORT, headers=viewer)).status_code == 403
        assert (await client.head(EXPORT)).status_code == 426
        assert (
            await client.get(EXPORT, headers={"sec-fetch-site": "same-site"})
        ).status_code == 403
        assert (await client.get("/api/v1/vms/db/export")).json()["code"] == "vm.not_found"
    assert "success" not in outcomes(node, "vm.export")


async def test_only_the_nodes_page_exports_with_a_browsers_cookie(node: Node) -> None:
    """Without TLS, an image on a page of another port has the cookie, and no Origin or Sec-Fetch-Site."""
    async with served(node) as client:
        own = base_url(node)
        await client.post("/api/v1/session", headers={"origin": own})
        del client.headers["authorization"]
        for foreign in ({}, {"referer": "http://127.0.0.1:1/"}):
            assert (await client.get(EXPORT, headers=foreign)).status_code == 403
        assert "started" not in outcomes(node, "vm.export")
        for page in ({"referer": f"{own}/vms/"}, {"sec-fetch-site": "same-origin"}):
            assert (await client.get(EXPORT, headers=page)).content == ARCHIVE


async def test_a_download_that_is_cut_short_fails_on_both_sides(node: Any) -> None:
    released = trio.Event()

    async def endless(reference: str, caller: str) -> AsyncIterator[bytes]:
        try:
            yield b"x"
            await trio.sleep_forever()
        finally:
            released.set()

    async with served(node) as client:
        node.orchestration.vms.archive = [b"x", VmError("the pool is full")]
        with pytest.raises(httpx.RemoteProtocolError):
            await client.get(EXPORT)

        node.orchestration.vms.send = endless
        async with client.stream("GET", EXPORT) as answer:
            assert answer.status_code == 200
        await released.wait()
        await until(node, "vm.export", *("started", "failure") * 2)

        token = client.headers["authorization"]
        async with await trio.open_tcp_stream(client.base_url.host, client.base_url.port) as old:
            await old.send_all(f"GET {EXPORT} HTTP/1.0\r\nAuthorization: {token}\r\n\r\n".encode())
            assert (await old.receive_some()).startswith(b"HTTP/1.1 426")
