"""Streams over real sockets."""

from __future__ import annotations

import hashlib
import json
import os
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, cast

import httpx
import pytest
import trio
from trio.testing import MockClock
from trio_websocket import (
    ConnectionClosed,
    ConnectionRejected,
    WebSocketConnection,
    wrap_client_stream,
)

from novacron.api.operations.operation import Services
from novacron.api.websocket.streams import Streams
from novacron.api.websocket.upload import HttpUpload
from novacron.http import websocket
from novacron.security import Role
from novacron.security.access.policy import RULES
from tests import waiting
from tests.api.calling import Performed, base_url, outcomes, serving, until
from tests.api.nodes import Node
from tests.api.vm_layer import Guest, HeldTask, Vm, create_vm_with_data, ended, features
from tests.clocks import resume, slowed

MIB = 2**20


@asynccontextmanager
async def opened(
    node: Node, path: str, role: Role | None = Role.OPERATOR, **headers: str
) -> AsyncIterator[WebSocketConnection]:
    """A stream of the node that is served."""
    host, _, port = node.view.addresses["rest"].rpartition(":")
    if role is not None:
        headers["authorization"] = f"Bearer {await node.token(role)}"
    given = [(name.encode(), value.encode()) for name, value in headers.items()]
    transport: Any = await trio.open_tcp_stream(host, int(port))
    if node.settings.tls == "on":
        context = ssl.create_default_context(cafile=node.directory.pki / "ca.pem")
        transport = trio.SSLStream(transport, context, server_hostname=host, https_compatible=True)
    async with transport, trio.open_nursery() as nursery:
        connection = await wrap_client_stream(
            nursery, transport, f"{host}:{port}", f"/api/v1{path}", extra_headers=given
        )
        yield connection
        with trio.move_on_after(2):
            await connection.aclose()
        nursery.cancel_scope.cancel()


async def refusal(node: Node, path: str, **given: Any) -> tuple[int, dict[str, Any]]:
    """Status and problem document of a stream that does not open."""
    with pytest.RaisesGroup(ConnectionRejected, allow_unwrapped=True, flatten_subgroups=True) as (
        caught
    ):
        async with opened(node, path, **given):
            pass
    error: Any = caught.value
    while isinstance(error, BaseExceptionGroup):
        [error] = error.exceptions
    return error.status_code, json.loads(error.body)


async def test_a_console_shows_what_was_there_and_passes_bytes_both_ways(
    node: Node, guest: Guest, web: Vm
) -> None:
    async with opened(node, "/vms/web/console") as stream:
        assert await stream.get_message() == b"login: "
        await stream.send_message(b"root\r")
        assert await guest.end.receive_some() == b"root\r"
        await guest.end.send_all(b"Password: ")
        assert await stream.get_message() == b"Password: "
        assert outcomes(node, "vm.console") == ["started"]
    await until(node, "vm.console", "started", "success")


async def test_a_guest_that_ends_its_console_ends_the_stream(
    node: Node, guest: Guest, web: Vm
) -> None:
    async with opened(node, "/vms/web/console?replay=0") as stream:
        await guest.end.aclose()
        with pytest.raises(ConnectionClosed) as closed:
            await stream.get_message()
    assert closed.value.reason.code == 1000


async def test_a_port_of_the_guest_can_be_half_closed(node: Node, guest: Guest, web: Vm) -> None:
    async with opened(node, "/vms/web/port/22") as stream:
        await stream.send_message(b"GET /")
        await stream.send_message(json.dumps({"end": True}))
        assert [await guest.end.receive_some(), await guest.end.receive_some()] == [b"GET /", b""]
        await guest.end.send_all(b"200")
        assert await stream.get_message() == b"200"
    assert guest.ports == [22]


async def test_a_port_that_does_not_take_its_input_is_a_failure(
    node: Node, guest: Guest, web: Vm
) -> None:
    async with opened(node, "/vms/web/port/22") as stream:
        await guest.end.send_all(b"busy")
        assert await stream.get_message() == b"busy"
        refused = trio.Event()

        async def reset() -> None:
            refused.set()
            raise trio.BrokenResourceError

        guest.node_end.send_stream.send_all_hook = reset
        await stream.send_message(b"GET /")
        await refused.wait()
        await guest.end.send_all(b"bye")
        await guest.end.send_eof()
        assert await stream.get_message() == b"bye"
        assert json.loads(await stream.get_message())["error"]["code"] == "api.guest_away"
        with pytest.raises(ConnectionClosed) as closed:
            await stream.get_message()
    assert closed.value.reason.code == 1011


DATA = os.urandom(3 * MIB)


async def file_for(node: Node, path: str) -> bytes:
    """Return some MiB that the upload route *path* accepts: a disk, or the export of a VM."""
    if path.startswith("/images"):
        return DATA
    await create_vm_with_data(node, DATA)
    async with node.client() as client:
        return (await client.get("/vms/web/export")).content


async def assert_imported(node: Node, path: str, task: dict[str, Any], name: str) -> None:
    assert (await ended(node, task))["state"] == "done"
    if path.startswith("/images"):
        assert (await node.get(f"/images/{name}"))["sha256"] == hashlib.sha256(DATA).hexdigest()
    else:  # The import has verified the archive's checksums.
        assert (await node.get(f"/vms/{name}"))["state"] == "stopped"


UPLOADS = ["/images/upload?kind=disk&name=", "/vms/import?name="]


@pytest.mark.parametrize("path", UPLOADS)
async def test_an_upload_is_answered_with_the_task_that_goes_on(node: Node, path: str) -> None:
    file = await file_for(node, path)
    async with opened(node, f"{path}a&size={len(file)}") as stream:
        for start in range(0, len(file), MIB):
            await stream.send_message(file[start : start + MIB])
        await stream.send_message(json.dumps({"end": True}))
        task = json.loads(await stream.get_message())["task"]
        with pytest.raises(ConnectionClosed) as closed:
            await stream.get_message()
    assert closed.value.reason.code == 1000
    await assert_imported(node, path, task, "a")


@pytest.mark.parametrize("path", UPLOADS)
async def test_a_file_can_be_sent_as_a_body_of_any_size(node: Node, path: str) -> None:
    file = await file_for(node, path)
    assert len(file) > node.settings.max_request_bytes

    async def chunks() -> AsyncIterator[bytes]:
        for start in range(0, len(file), MIB):
            yield file[start : start + MIB]

    async with node.client(await node.token(Role.OPERATOR)) as client:
        for name, content in (("a", file), ("b", chunks())):
            answer = await client.put(path + name, content=content)
            assert answer.status_code == 202, answer.text
            await assert_imported(node, path, answer.json()["task"], name)
        refused = await client.put(f"{path}c&kind=tape", content=chunks())
        assert refused.status_code == 422
        assert (await client.put("/vms/web/console")).status_code == 426


async def test_an_upload_that_stalls_or_breaks_off_is_ended(
    node: Node, monkeypatch: pytest.MonkeyPatch, steered_clock: MockClock
) -> None:
    accept = HttpUpload.accept

    async def accept_and_resume(upload: HttpUpload) -> None:
        await accept(upload)
        resume(steered_clock)

    monkeypatch.setattr(HttpUpload, "accept", accept_and_resume)
    async with serving(node.api(request_timeout=0.2)):
        host, _, port = node.view.addresses["rest"].rpartition(":")
        secret = await node.token(Role.OPERATOR)
        head = (
            f"PUT /api/v1/images/upload?name=a HTTP/1.1\r\nHost: node\r\nContent-Length: 9\r\n"
            f"Authorization: Bearer {secret}\r\n\r\nhalf"
        ).encode()
        with slowed(steered_clock):
            async with await trio.open_tcp_stream(host, int(port)) as stalled:
                await stalled.send_all(head)
                assert (await stalled.receive_some()).startswith(b"HTTP/1.1 408 ")
        with slowed(steered_clock):
            async with await trio.open_tcp_stream(host, int(port)) as broken:
                await broken.send_all(head)
            await until(node, "image.import", *("started", "failure") * 2)


async def test_an_export_ends_with_its_hash(node: Node) -> None:
    await create_vm_with_data(node, DATA)
    async with opened(node, "/vms/web/export") as stream:
        found = b""
        while isinstance(message := await stream.get_message(), bytes):
            assert len(message) <= MIB
            found += message
    assert DATA[:4096] in found
    assert len(found) > len(DATA)
    assert json.loads(message) == {"end": True, "sha256": hashlib.sha256(found).hexdigest()}


async def test_a_stream_that_cannot_open_is_refused_as_any_call(
    node: Node, web: Vm, guest: Guest
) -> None:
    for path, given, status, code in [
        ("/vms/web/console", {"role": None}, 401, "api.unauthenticated"),
        ("/vms/web/console", {"role": Role.VIEWER}, 403, "api.forbidden"),
        ("/vms/web/console", {"origin": "https://elsewhere.example"}, 403, "api.forbidden"),
        ("/vms/web/console?replay=x", {}, 422, "api.invalid"),
        ("/vms/db/console", {}, 404, "vm.not_found"),
        ("/vms/web/screen", {}, 409, "vm.conflict"),
        ("/vms/web/port/0", {}, 422, "api.invalid"),
        ("/vms/web/keyboard", {}, 404, "api.no_route"),
    ]:
        found, problem = await refusal(node, path, **given)
        assert (found, problem["code"]) == (status, code), path
        assert problem["instance"]


async def test_a_console_that_does_not_answer_is_no_incident(
    node: Node, guest: Guest, web: Vm
) -> None:
    guest.error = ConnectionRefusedError(111, "Connection refused")
    status, problem = await refusal(node, "/vms/web/console")
    assert (status, problem["code"]) == (503, "api.guest_away")


async def test_a_page_of_the_node_itself_may_open_streams(
    node: Node, web: Vm, guest: Guest
) -> None:
    async with opened(node, "/vms/web/console", origin=base_url(node)) as stream:
        assert await stream.get_message() == b"login: "


async def test_a_call_that_opens_no_stream_is_told_to(node: Node) -> None:
    secret = await node.token(Role.OPERATOR)
    url = f"{base_url(node)}/api/v1/vms/web/console"
    headers = {"authorization": f"Bearer {secret}"}
    async with httpx.AsyncClient(headers=headers) as client:
        refused = await client.get(url)
        assert (refused.status_code, refused.headers["upgrade"]) == (426, "websocket")
        upgrade = {"connection": "upgrade", "upgrade": "websocket"}
        broken = await client.get(url, headers=upgrade)
        assert (broken.status_code, broken.json()["code"]) == (422, "api.stream")
        # The connection goes on: a refused upgrade is an answer like any other.
        ignored = await client.get(f"{base_url(node)}/api/v1/vms", headers=upgrade)
        assert ignored.status_code == 200


async def test_a_message_that_is_too_large_ends_the_stream(node: Node) -> None:
    async with opened(node, "/images/upload?name=a") as stream:
        await stream.send_message(b"x" * (websocket.MAX_MESSAGE_BYTES + 1))
        with pytest.raises(ConnectionClosed) as closed:
            await stream.get_message()
    assert closed.value.reason.code == 1009
    await until(node, "image.import", "started", "failure")


async def test_an_upload_that_breaks_off_is_a_failure_and_says_why(node: Node) -> None:
    async with opened(node, "/images/upload?name=a") as stream:
        await stream.send_message("what?")
        problem = json.loads(await stream.get_message())["error"]
        assert (problem["status"], problem["code"]) == (422, "api.stream")
        with pytest.raises(ConnectionClosed) as closed:
            await stream.get_message()
    assert closed.value.reason.code == 1011
    assert "incomplete" in closed.value.reason.reason
    await until(node, "image.import", "started", "failure")
    async with opened(node, "/images/upload?name=a") as stream:
        await stream.send_message(b"half")
    await until(node, "image.import", *("started", "failure") * 2)


async def test_a_stop_ends_streams_at_once_and_says_so(
    node: Node, steered_clock: MockClock, web: Vm, guest: Guest
) -> None:
    api = node.api()
    async with (
        serving(api),
        opened(node, "/vms/web/console") as console,
        opened(node, "/images/upload?name=a") as upload,
    ):
        assert await console.get_message() == b"login: "
        await upload.send_message(b"half")
        with slowed(steered_clock), trio.fail_after(20):
            await api.drain()
        for stream in (console, upload):
            with pytest.raises(ConnectionClosed) as closed:
                await stream.get_message()
            assert closed.value.reason.code == 1001
            assert "shutting down" in closed.value.reason.reason


@pytest.mark.parametrize("path", ["/tasks/{id}?version={version}&wait=20", "/events?wait=20"])
async def test_a_call_that_waits_is_answered_when_the_node_stops(
    node: Node, path: str, steered_clock: MockClock, performed: list[Performed]
) -> None:
    held = await HeldTask.start(node)
    path = path.format(id=held.id, version=held.version)
    api = node.api()
    secret = await node.token(Role.VIEWER)
    answers = []

    async def call() -> None:
        headers = {"authorization": f"Bearer {secret}"}
        async with httpx.AsyncClient(headers=headers, timeout=60) as client:
            answers.append(await client.get(f"{base_url(node)}/api/v1{path}"))

    async with serving(api), trio.open_nursery() as nursery:
        nursery.start_soon(call)
        await waiting.until(lambda: performed)
        await trio.sleep(0.2)
        began = trio.current_time()
        with slowed(steered_clock):
            await api.drain()
        assert trio.current_time() - began < 15, "on the slowed clock: the call's wait ran out"
    assert answers[0].status_code == 200


def test_every_stream_but_the_events_is_a_change_that_somebody_may_make() -> None:
    for row in Streams(cast(Services, None)).list_stream_operations():
        if row.name != "event.follow":
            assert RULES[row.action].changes
            assert RULES[row.action].role is Role.OPERATOR
        assert row.handler.__doc__
        assert row.handler.__annotations__["request"].rpartition(".")[2] == row.request
        in_path = {part[1:-1] for part in row.path.split("/") if part.startswith("{")}
        assert in_path <= set(row.request_record().model_fields)


async def test_a_client_that_reads_slowly_is_waited_for(node: Node, web: Vm) -> None:
    produced = 0

    async def archive(id: str, caller: str) -> AsyncIterator[bytes]:
        nonlocal produced
        for _ in range(100):
            produced += 1
            yield b"x" * MIB

    (await features(node)).exports.send = archive
    async with opened(node, "/vms/web/export") as stream:
        await stream.get_message()
        held = -1
        while held != produced:
            held = produced
            await trio.sleep(0.3)
        # What the two hosts' sockets hold; never the whole.
        assert produced < 50
        count = 1
        while isinstance(await stream.get_message(), bytes):
            count += 1
    assert count == 100


async def test_a_client_that_is_dead_is_let_go_and_a_slow_one_is_not(
    node: Node, monkeypatch: pytest.MonkeyPatch, web: Vm, guest: Guest
) -> None:
    monkeypatch.setattr(websocket, "HEARTBEAT_SECONDS", 0.01)
    monkeypatch.setattr(websocket, "CLOSE_TIMEOUT_SECONDS", 0.05)
    async with serving(node.api()):
        host, _, port = node.view.addresses["rest"].rpartition(":")
        head = (
            "GET /api/v1/vms/web/console HTTP/1.1\r\nHost: node\r\nConnection: Upgrade\r\n"
            "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
            f"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
            f"Authorization: Bearer {await node.token(Role.OPERATOR)}\r\n\r\n"
        )
        async with await trio.open_tcp_stream(host, int(port)) as old:
            await old.send_all(
                head.replace("Version: 13", "Version: 8")
                .replace("/vms/web/console", "/events")
                .encode()
            )
            assert b"\r\nsec-websocket-version: 13\r\n" in (await old.receive_some()).lower()
        async with await trio.open_tcp_stream(host, int(port)) as deaf:
            await deaf.send_all(head.encode())
            assert (await deaf.receive_some()).startswith(b"HTTP/1.1 101 ")
            # Heartbeats arrive behind what the console showed.
            shown = b""
            while shown.count(b"\x8a\x00") < 3:
                shown += await deaf.receive_some()
            assert outcomes(node, "vm.console") == ["started"]
            monkeypatch.setattr(websocket._UpgradedStream, "seconds_since_ack", lambda self: 200.0)
            while await deaf.receive_some():
                pass
        await until(node, "vm.console", "started", "failure")
