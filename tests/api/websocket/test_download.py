"""An export as the body of a plain GET."""

from __future__ import annotations

import io
import os
import tarfile
from collections.abc import AsyncIterator

import httpx
import pytest
import trio

from novacron.security import Role
from novacron.vm.errors import VmError
from tests.api.calling import base_url, outcomes, until
from tests.api.nodes import Node, Pair
from tests.api.vm_layer import Vm, create_vm_with_data, done, features

EXPORT = "/vms/web/export"


async def test_any_node_sends_the_archive(pair: Pair) -> None:
    data = os.urandom(3_000_000 // 512 * 512)
    await create_vm_with_data(pair.b, data)
    for node in (pair.b, pair.a):
        async with node.client(await node.token(Role.OPERATOR)) as client:
            answer = await client.get(EXPORT)
            assert (answer.status_code, len(answer.content) > len(data)) == (200, True)
            # An import verifies the archive's checksums.
            await done(
                node, await client.put(f"/vms/import?name=via-{node.name}", content=answer.content)
            )
        assert answer.headers["content-disposition"] == "attachment"
        await until(node, "vm.export", "started", "success")
    await until(pair.b, "vm.export", *("started", "success") * 2)


async def test_refusals_export_nothing(node: Node, web: Vm) -> None:
    viewer = {"authorization": f"Bearer {await node.token(Role.VIEWER)}"}
    async with node.client(await node.token(Role.OPERATOR)) as client:
        assert (await client.get(EXPORT, headers=viewer)).status_code == 403
        assert (await client.head(EXPORT)).status_code == 426
        assert (
            await client.get(EXPORT, headers={"sec-fetch-site": "same-site"})
        ).status_code == 403
        assert (await client.get("/vms/db/export")).json()["code"] == "vm.not_found"
    assert "success" not in outcomes(node, "vm.export")


async def test_only_the_nodes_page_exports_with_a_browsers_cookie(node: Node, web: Vm) -> None:
    """Without TLS, an image on a page of another port has the cookie, and no Origin or Sec-Fetch-Site."""
    async with node.client(await node.token(Role.OPERATOR)) as client:
        own = base_url(node)
        await client.post("/session", headers={"origin": own})
        del client.headers["authorization"]
        for foreign in ({}, {"referer": "http://127.0.0.1:1/"}):
            assert (await client.get(EXPORT, headers=foreign)).status_code == 403
        assert "started" not in outcomes(node, "vm.export")
        for page in ({"referer": f"{own}/vms/"}, {"sec-fetch-site": "same-origin"}):
            assert tarfile.is_tarfile(io.BytesIO((await client.get(EXPORT, headers=page)).content))


async def test_a_download_that_is_cut_short_fails_on_both_sides(node: Node, web: Vm) -> None:
    released = trio.Event()

    async def failing(id: str, caller: str) -> AsyncIterator[bytes]:
        yield b"x"
        raise VmError("the pool is full")

    async def endless(id: str, caller: str) -> AsyncIterator[bytes]:
        try:
            yield b"x"
            await trio.sleep_forever()
        finally:
            released.set()

    async with node.client(await node.token(Role.OPERATOR)) as client:
        (await features(node)).exports.send = failing
        with pytest.raises(httpx.RemoteProtocolError):
            await client.get(EXPORT)

        (await features(node)).exports.send = endless
        async with client.stream("GET", EXPORT) as answer:
            assert answer.status_code == 200
        await released.wait()
        await until(node, "vm.export", *("started", "failure") * 2)

        token = client.headers["authorization"]
        async with await trio.open_tcp_stream(client.base_url.host, client.base_url.port) as old:
            await old.send_all(
                f"GET /api/v1{EXPORT} HTTP/1.0\r\nAuthorization: {token}\r\n\r\n".encode()
            )
            assert (await old.receive_some()).startswith(b"HTTP/1.1 426")
