"""The bounds of HTTP/2, with frames as no well-behaved client sends them."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import hpack
import pytest
import trio
from h2.errors import ErrorCodes
from hyperframe.frame import (
    ContinuationFrame,
    DataFrame,
    Frame,
    GoAwayFrame,
    HeadersFrame,
    PingFrame,
    RstStreamFrame,
    SettingsFrame,
)

from novacron.http import http2
from tests.http.test_server import hello, serving


def request(number: int, path: str = "/", *more: tuple[str, str], whole: bool = True) -> bytes:
    headers = [(":method", "POST"), (":scheme", "http"), (":authority", "node"), (":path", path)]
    flags = ["END_HEADERS", "END_STREAM"][: 1 + whole]
    return HeadersFrame(number, hpack.Encoder().encode([*headers, *more]), flags=flags).serialize()


class Peer:
    """A client that writes its own frames, and the application it calls."""

    stream: trio.SocketStream
    server: Any

    def __init__(self) -> None:
        self._held = b""
        self._decoder = hpack.Decoder()
        self.go_on = trio.Event()
        self.waiting = 0

    async def app(self, scope: Any, receive: Any, send: Any) -> None:
        if scope["path"] == "/wait":
            self.waiting += 1
            await self.go_on.wait()
        await hello(scope, receive, send)

    async def ask(self, data: bytes, kind: type[Frame]) -> Any:
        """Send *data*; the next frame of that *kind*."""
        await self.stream.send_all(data)
        while True:
            frame, length = Frame.parse_frame_header(await self._take(9))
            frame.parse_body(await self._take(length))
            if isinstance(frame, HeadersFrame):
                frame.headers = dict(self._decoder.decode(frame.data))
            if isinstance(frame, kind):
                return frame

    async def _take(self, length: int) -> memoryview:
        while len(self._held) < length:
            more = await self.stream.receive_some()
            assert more, "closed"
            self._held += more
        taken, self._held = self._held[:length], self._held[length:]
        return memoryview(taken)


@asynccontextmanager
async def opened(port: int, peer: Peer) -> AsyncIterator[None]:
    async with await trio.open_tcp_stream("127.0.0.1", port) as peer.stream:
        await peer.ask(http2.PREFACE + SettingsFrame().serialize(), SettingsFrame)
        yield


@pytest.fixture
async def peer(caplog: pytest.LogCaptureFixture) -> AsyncIterator[Peer]:
    made = Peer()
    async with serving(made.app, max_streams=2) as (made.server, port), opened(port, made):
        yield made
    assert not [one for one in caplog.get_records("call") if one.levelname == "ERROR"]


async def test_a_stream_too_many_is_refused_alone_and_a_reset_frees_no_place(peer: Peer) -> None:
    three = request(1, "/wait") + request(3, "/wait") + request(5)
    refused = await peer.ask(three, RstStreamFrame)
    assert (refused.stream_id, refused.error_code) == (5, ErrorCodes.REFUSED_STREAM)
    refused = await peer.ask(RstStreamFrame(1).serialize() + request(7), RstStreamFrame)
    assert (refused.stream_id, peer.waiting) == (7, 2)
    peer.go_on.set()
    answer = await peer.ask(b"", DataFrame)
    assert (answer.stream_id, answer.data) == (3, b"/wait")


async def test_large_headers_are_refused_and_the_connection_goes_on(peer: Peer) -> None:
    answer = await peer.ask(request(1, "/", *[("x", "a" * 1000)] * 20), HeadersFrame)
    assert answer.headers[":status"] == "431"
    assert (await peer.ask(request(3), HeadersFrame)).headers[":status"] == "200"


EXCESSES = {
    "resets": (
        lambda: b"".join(request(n) + RstStreamFrame(n).serialize() for n in range(1, 4000, 2)),
        ErrorCodes.ENHANCE_YOUR_CALM,
    ),
    "headers that unpack to megabytes": (
        lambda: request(1, "/", *[("x", "a" * 3000)] * 1000),
        ErrorCodes.ENHANCE_YOUR_CALM,
    ),
    "headers without an end": (
        lambda: HeadersFrame(1).serialize() + ContinuationFrame(1).serialize() * 100,
        ErrorCodes.PROTOCOL_ERROR,
    ),
    "the beginning of a huge frame": (lambda: b"\xff\xff\xff", ErrorCodes.FRAME_SIZE_ERROR),
    "more data than the window": (
        lambda: request(1, "/wait", whole=False) + DataFrame(1, bytes(16384)).serialize() * 33,
        ErrorCodes.FLOW_CONTROL_ERROR,
    ),
}


@pytest.mark.parametrize("excess", EXCESSES)
async def test_an_excess_ends_the_connection_with_its_reason(peer: Peer, excess: str) -> None:
    frames, code = EXCESSES[excess]
    assert (await peer.ask(frames(), GoAwayFrame)).error_code == code
    peer.go_on.set()
    await peer.stream.aclose()
    while peer.server.connection_count:
        await trio.sleep(0.01)


async def test_a_stop_finishes_what_has_begun_and_refuses_the_rest(peer: Peer) -> None:
    await peer.ask(request(1, "/wait") + PingFrame().serialize(), PingFrame)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(peer.server.drain)
        assert (await peer.ask(b"", GoAwayFrame)).last_stream_id == 1
        assert (await peer.ask(request(3), RstStreamFrame)).error_code == ErrorCodes.REFUSED_STREAM
        peer.go_on.set()
        assert (await peer.ask(b"", DataFrame)).data == b"/wait"
        await peer.stream.aclose()


async def test_an_idle_connection_is_closed(peer: Peer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http2, "IDLE_TIMEOUT_SECONDS", 0.01)
    assert (await peer.ask(request(1), GoAwayFrame)).error_code == ErrorCodes.NO_ERROR
