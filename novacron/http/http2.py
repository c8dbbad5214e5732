"""An HTTP/2 connection, using h2: concurrent requests, each as ASGI with trailers.

Imported on first use. A request counts against the stream limit until the application returns, even
after a reset, so rapid resets cannot amplify work (CVE-2023-44487).
"""

from __future__ import annotations

import math
from contextlib import suppress
from typing import TYPE_CHECKING, Any
from urllib.parse import unquote

import trio
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes, Settings
from hyperframe.frame import GoAwayFrame

from novacron.http.websocket import SlowReaderError
from novacron.rates import Buckets

if TYPE_CHECKING:
    from novacron.http.asgi import AsgiApp, Headers, Message, Scope
    from novacron.http.server import HttpServer

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
FRAME = 16 * 1024
"""Also the size of one read, so that the event loop runs between frames."""
STREAM_WINDOW = 512 * 1024
WINDOW = 4 * STREAM_WINDOW
"""Request data that a connection buffers for the application."""
UNSENT = 256 * 1024
"""Beyond this, reading pauses, so that unread PING and SETTINGS replies cannot pile up."""
RESETS_A_SECOND, RESETS_AT_ONCE = 50, 1000
"""A connection that exceeds this rate of reset or refused streams is closed."""
IDLE = 300.0
"""Applies after a connection's first request."""
PARTING = 1.0
"""How long a client has to read the last frames and close."""
# The application's headers are trusted and lower case; checking them would slow each response.
_CONFIGURATION = H2Configuration(
    client_side=False, validate_outbound_headers=False, normalize_outbound_headers=False
)


class _Stream:
    """One HTTP/2 request and its response. Output is dropped once the client has disconnected."""

    def __init__(self, connection: Http2Connection, number: int) -> None:
        self._connection = connection
        self._h2 = connection.h2
        self.number = number
        self.body = bytearray()
        self.whole = False
        self.answered = False
        self.gone = False
        self.asked_for_head = False
        self.wanted = trio.CancelScope()
        """Cancelled when the client disconnects; the application wraps abortable work in it."""
        self.arrived = trio.lowlevel.ParkingLot()
        self._read = False
        self._has_trailers = False

    def abandon(self) -> None:
        self.gone = True
        self.wanted.cancel()
        self.arrived.unpark_all()
        self._connection.room.unpark_all()

    def take(self) -> bytes:
        """Return the request body received so far, and reopen the flow-control window."""
        body = bytes(self.body)
        if body:
            self.body.clear()
            self._connection.acknowledge(len(body), self.number)
        return body

    async def receive(self) -> Message:
        while not self.gone:
            if self.body or (self.whole and not self._read):
                self._read = self.whole
                return {"type": "http.request", "body": self.take(), "more_body": not self.whole}
            await self.arrived.park()
        return {"type": "http.disconnect"}

    async def send(self, message: Message) -> None:
        """Send an ASGI response message. After a SlowReaderError, trailers can still follow."""
        if message["type"] == "http.response.start":
            self._has_trailers = message.get("trailers", False)
            status = (b":status", b"%d" % message["status"])
            self.send_headers([status, *message["headers"]], message.get("complete", False))
        elif message["type"] == "http.response.trailers":
            self.send_headers(message["headers"], True)
        else:
            if not self.asked_for_head:
                await self._send_data(message.get("body", b""))
            if not (message.get("more_body") or self._has_trailers or self.gone):
                self._h2.end_stream(self.number)
                self.answered = True
                self._connection.flush()

    def send_headers(self, headers: Headers, last: bool) -> None:
        if not self.gone:
            self._h2.send_headers(self.number, headers, end_stream=last)
            self.answered = last
            self._connection.flush()

    async def _send_data(self, data: bytes) -> None:
        sent = 0
        while sent < len(data):
            room = self._room() or await self._wait_for_room()
            if not room:
                return
            self._h2.send_data(self.number, data[sent : sent + room])
            self._connection.flush()
            sent += room

    def _room(self) -> int:
        if self.gone or self._connection.full:
            return 0
        return max(0, min(self._h2.local_flow_control_window(self.number), FRAME))

    async def _wait_for_room(self) -> int:
        """Wait for the send window to open and return its size; 0 if the client disconnected."""
        seconds = self._connection.limits.write_timeout
        with trio.move_on_after(seconds):
            await trio.lowlevel.checkpoint()
            while not self.gone and not self._room():
                await self._connection.room.park()
            return self._room()
        raise SlowReaderError(
            "the client reads too slowly",
            why=f"no data was read for {seconds:g} s",
            remedy="repeat the request, resuming after the last data received",
        )


class Http2Connection:
    """One HTTP/2 connection. *scope* holds what the scopes of all its requests have in common."""

    def __init__(
        self, app: AsgiApp, server: HttpServer, stream: trio.abc.Stream, scope: Scope
    ) -> None:
        self._app = app
        self._server = server
        self._stream = stream
        self._scope = scope
        self.limits = server.limits
        self.h2 = H2Connection(_CONFIGURATION)
        self.room = trio.lowlevel.ParkingLot()
        """Tasks that wait for a window, or for the socket."""
        self._streams: dict[int, _Stream] = {}
        self._unsent = bytearray()
        self._writer = trio.lowlevel.ParkingLot()
        self._reading = trio.CancelScope(deadline=trio.current_time() + self.limits.head_timeout)
        self._resets = Buckets(RESETS_A_SECOND, RESETS_AT_ONCE)
        self._last_taken = 0
        self._leaving = False
        self._ended = False
        self._skip, self._partial = len(PREFACE), b""
        """Bytes until the next frame begins, and the received part of its length field."""

    async def run(self, read: bytes) -> None:
        """Serve requests until the connection closes; *read* is the data received so far."""
        self._greet()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write)
            with self._reading, suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                while read and self._take(read, nursery):
                    while self.full:
                        await self.room.park()
                    read = bytes(await self._stream.receive_some(FRAME))
            if not self._leaving:
                self._go_away(ErrorCodes.NO_ERROR)
            self._ended = True
            self._writer.unpark_all()
            for stream in self._streams.values():
                stream.abandon()
        # Closing with unread data resets the connection, which can overtake the last responses.
        with trio.move_on_after(PARTING):
            if isinstance(self._stream, trio.abc.HalfCloseableStream):
                await self._stream.send_eof()
            while await self._stream.receive_some():
                pass

    def stop(self) -> None:
        """Refuse new requests, and close once those in flight are complete."""
        if not self._leaving:
            self._go_away(ErrorCodes.NO_ERROR)
        if not self._streams:
            self._reading.cancel()

    def _greet(self) -> None:
        held = {SettingCodes.INITIAL_WINDOW_SIZE: STREAM_WINDOW}
        announced = held | {
            SettingCodes.MAX_CONCURRENT_STREAMS: self.limits.max_streams,
            SettingCodes.MAX_HEADER_LIST_SIZE: self.limits.max_head_bytes,
        }
        self.h2.local_settings = Settings(client=False, initial_values=announced)
        self.h2.initiate_connection()
        # h2 would end all streams for one too many; _open_stream refuses only that one.
        self.h2.local_settings = Settings(client=False, initial_values=held)
        self.h2.increment_flow_control_window(WINDOW - self.h2.inbound_flow_control_window)
        self.flush()

    def _go_away(self, code: ErrorCodes, why: bytes = b"") -> None:
        # Not by h2, which sends nothing after its GOAWAY.
        self.flush()
        self._unsent += GoAwayFrame(0, self._last_taken, code, why).serialize()
        self._leaving = True
        self._writer.unpark_all()

    # --- Receiving ------------------------------------------------------------------------------

    def _take(self, data: bytes, nursery: trio.Nursery) -> bool:
        """Process received HTTP/2 data; return whether the connection stays open."""
        if not self._frames_fit(data):
            self._go_away(ErrorCodes.FRAME_SIZE_ERROR, b"a frame is too large")
            return False
        try:
            happened = self.h2.receive_data(data)
        except ProtocolError:
            self._leaving = True  # h2 has queued a GOAWAY.
            self.flush()
            return False
        for event in happened:
            if isinstance(event, events.ConnectionTerminated):
                return False
            if not self._on(event, nursery) and self._resets.take("", trio.current_time()):
                self._go_away(ErrorCodes.ENHANCE_YOUR_CALM, b"too many streams reset or refused")
                return False
        self.flush()
        return True

    def _frames_fit(self, data: bytes) -> bool:
        """Check frame lengths early: h2 would buffer up to 16 MiB before rejecting a frame."""
        data, at = self._partial + data, self._skip
        while at + 3 <= len(data):
            length = int.from_bytes(data[at : at + 3])
            if length > FRAME:
                return False
            at += 9 + length
        self._skip, self._partial = max(0, at - len(data)), data[at:]
        return True

    def _on(self, event: events.Event, nursery: trio.Nursery) -> bool:
        """Handle an h2 event; return False if a stream was reset or refused."""
        stream = self._streams.get(getattr(event, "stream_id", 0))
        if isinstance(event, events.RequestReceived):
            return self._begin(event.stream_id, list(event.headers), nursery)
        if isinstance(event, events.DataReceived):
            dropped = event.flow_controlled_length
            if stream:
                dropped -= len(event.data)
                stream.body += event.data
                stream.arrived.unpark_all()
            if dropped:
                self.acknowledge(dropped, event.stream_id)
        elif isinstance(event, events.StreamEnded) and stream:
            stream.whole = True
            stream.arrived.unpark_all()
        elif isinstance(event, events.StreamReset) and stream:
            stream.abandon()
            return False
        elif isinstance(event, events.WindowUpdated | events.RemoteSettingsChanged):
            self.room.unpark_all()
        return True

    def _begin(self, number: int, headers: list[Any], nursery: trio.Nursery) -> bool:
        if self._leaving or len(self._streams) >= self.limits.max_streams:
            self._reset(number, ErrorCodes.REFUSED_STREAM)
            return False
        self._last_taken = number
        if not self._streams:
            self._reading.deadline = math.inf
        stream = self._streams[number] = _Stream(self, number)
        nursery.start_soon(self._answer, stream, headers)
        return True

    async def _answer(self, stream: _Stream, headers: list[tuple[bytes, bytes]]) -> None:
        try:
            # 32 for each: RFC 9113 6.5.2.
            size = sum(len(name) + len(value) + 32 for name, value in headers)
            if size > self.limits.max_head_bytes:
                stream.send_headers([(b":status", b"431")], True)
            elif not stream.gone:
                await self._app(self._scope_of(stream, headers), stream.receive, stream.send)
        except SlowReaderError:
            self._reset(stream.number, ErrorCodes.ENHANCE_YOUR_CALM)
        except Exception:
            self._server.log.exception("unhandled error in an HTTP request")
        del self._streams[stream.number]
        if not stream.answered:
            self._reset(stream.number, ErrorCodes.INTERNAL_ERROR)
        elif not stream.whole:
            self._reset(stream.number, ErrorCodes.NO_ERROR)
        stream.take()
        if not self._streams:
            self._reading.deadline = trio.current_time() + (0 if self._leaving else IDLE)

    def _scope_of(self, stream: _Stream, headers: list[tuple[bytes, bytes]]) -> Scope:
        named = dict(headers)
        stream.asked_for_head = named[b":method"] == b"HEAD"
        path, _, query = named.get(b":path", b"").partition(b"?")
        given = [pair for pair in headers if not pair[0].startswith(b":")]
        return {
            **self._scope,
            "type": "http",
            "http_version": "2",
            "method": named[b":method"].decode("latin-1"),
            "path": unquote(path.decode("latin-1")),
            "raw_path": path,
            "query_string": query,
            "headers": [*given, (b"host", named.get(b":authority", b""))],
            "state": {**self._scope["state"], "wanted": stream.wanted},
        }

    # --- Sending --------------------------------------------------------------------------------

    @property
    def full(self) -> bool:
        return len(self._unsent) > UNSENT

    def flush(self) -> None:
        if data := self.h2.data_to_send():
            self._unsent += data
            if self._writer:
                self._writer.unpark_all()

    def acknowledge(self, size: int, number: int) -> None:
        self.h2.acknowledge_received_data(size, number)
        self.flush()

    def _reset(self, number: int, code: ErrorCodes) -> None:
        with suppress(ProtocolError):  # The client has closed it already.
            self.h2.reset_stream(number, code)
        self.flush()

    async def _write(self) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError):
            while self._unsent or not self._ended:
                if not self._unsent:
                    await self._writer.park()
                    continue
                if self.full:
                    self.room.unpark_all()
                data, self._unsent = self._unsent, bytearray()
                with trio.fail_after(self.limits.write_timeout):
                    await self._stream.send_all(data)
        self._reading.cancel()
