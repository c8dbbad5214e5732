"""An HTTP/2 connection, using h2: concurrent requests, each as ASGI with trailers.

Imported on first use. A request counts against the stream limit until the application returns, even
after a reset, so rapid resets cannot amplify work (CVE-2023-44487).
"""

from __future__ import annotations

import math
from contextlib import suppress
from typing import Any
from urllib.parse import unquote

import trio
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes, Settings
from hyperframe.frame import GoAwayFrame

from novacron.http.asgi import AsgiApp, Headers, Message, Scope, Server
from novacron.http.websocket import SlowReaderError
from novacron.pacing.rates import Buckets

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
MAX_FRAME_BYTES = 16 * 1024
"""Also the size of one read, so that the event loop runs between frames."""
STREAM_WINDOW_BYTES = 512 * 1024
WINDOW_BYTES = 4 * STREAM_WINDOW_BYTES
"""Request data that a connection buffers for the application."""
MAX_UNSENT_BYTES = 256 * 1024
"""Beyond this, reading pauses, so that unread PING and SETTINGS replies cannot pile up."""
RESETS_PER_SECOND, RESET_BURST = 50, 1000
"""A connection that exceeds this rate of reset or refused streams is closed."""
IDLE_TIMEOUT_SECONDS = 300.0
"""Applies after a connection's first request."""
LINGER_SECONDS = 1.0
"""How long a client has to read the last frames and close."""
# The application's headers are trusted and lower case; checking them would slow each response.
_CONFIGURATION = H2Configuration(
    client_side=False, validate_outbound_headers=False, normalize_outbound_headers=False
)


class _Http2Stream:
    """One HTTP/2 request and its response. Output is dropped once the client has disconnected."""

    def __init__(self, connection: Http2Connection, stream_id: int) -> None:
        self._connection = connection
        self._h2 = connection.h2
        self.stream_id = stream_id
        self.body = bytearray()
        self.request_complete = False
        self.response_complete = False
        self.disconnected = False
        self.is_head_request = False
        self.client_scope = trio.CancelScope()
        """Cancelled when the client disconnects; the application wraps abortable work in it."""
        self.arrived = trio.lowlevel.ParkingLot()
        self._read = False
        self._has_trailers = False

    def abandon(self) -> None:
        """Mark the stream's client as disconnected, and wake the tasks that wait on it."""
        self.disconnected = True
        self.client_scope.cancel()
        self.arrived.unpark_all()
        self._connection.writable.unpark_all()

    def take_body(self) -> bytes:
        """Return the request body received so far, and reopen the flow-control window."""
        body = bytes(self.body)
        if body:
            self.body.clear()
            self._connection.acknowledge_received_data(len(body), self.stream_id)
        return body

    async def receive(self) -> Message:
        """Return the next ASGI message: more of the request body, or a disconnect."""
        while not self.disconnected:
            if self.body or (self.request_complete and not self._read):
                self._read = self.request_complete
                return {
                    "type": "http.request",
                    "body": self.take_body(),
                    "more_body": not self.request_complete,
                }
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
            if not self.is_head_request:
                await self._send_data(message.get("body", b""))
            if not (message.get("more_body") or self._has_trailers or self.disconnected):
                self._h2.end_stream(self.stream_id)
                self.response_complete = True
                self._connection.flush()

    def send_headers(self, headers: Headers, last: bool) -> None:
        if not self.disconnected:
            self._h2.send_headers(self.stream_id, headers, end_stream=last)
            self.response_complete = last
            self._connection.flush()

    async def _send_data(self, data: bytes) -> None:
        sent = 0
        while sent < len(data):
            room = self._send_window_bytes() or await self._wait_for_window()
            if not room:
                return
            self._h2.send_data(self.stream_id, data[sent : sent + room])
            self._connection.flush()
            sent += room

    def _send_window_bytes(self) -> int:
        if self.disconnected or self._connection.is_send_buffer_full:
            return 0
        return max(0, min(self._h2.local_flow_control_window(self.stream_id), MAX_FRAME_BYTES))

    async def _wait_for_window(self) -> int:
        """Wait for the send window to open and return its size; 0 if the client disconnected."""
        seconds = self._connection.limits.write_timeout
        with trio.move_on_after(seconds):
            await trio.lowlevel.checkpoint()
            while not self.disconnected and not self._send_window_bytes():
                await self._connection.writable.park()
            return self._send_window_bytes()
        raise SlowReaderError(
            "the client reads too slowly",
            why=f"no data was read for {seconds:g} s",
            remedy="repeat the request, resuming after the last data received",
        )


class Http2Connection:
    """One HTTP/2 connection. *scope* holds what the scopes of all its requests have in common."""

    def __init__(self, app: AsgiApp, server: Server, stream: trio.abc.Stream, scope: Scope) -> None:
        self._app = app
        self._server = server
        self._stream = stream
        self._scope = scope
        self.limits = server.limits
        self.h2 = H2Connection(_CONFIGURATION)
        self.writable = trio.lowlevel.ParkingLot()
        """Tasks that wait for a window, or for the socket."""
        self._streams: dict[int, _Http2Stream] = {}
        self._unsent = bytearray()
        self._writer = trio.lowlevel.ParkingLot()
        self._reading = trio.CancelScope(deadline=trio.current_time() + self.limits.head_timeout)
        self._resets = Buckets(RESETS_PER_SECOND, RESET_BURST)
        self._last_stream_id = 0
        self._closing = False
        self._ended = False
        self._skip, self._partial = len(PREFACE), b""
        """Bytes until the next frame begins, and the received part of its length field."""

    async def run(self, read: bytes) -> None:
        """Serve requests until the connection closes; *read* is the data received so far."""
        self._send_initial_settings()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write_queued_frames)
            with self._reading, suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                while read and self._process_data(read, nursery):
                    while self.is_send_buffer_full:
                        await self.writable.park()
                    read = bytes(await self._stream.receive_some(MAX_FRAME_BYTES))
            if not self._closing:
                self._send_goaway_frame(ErrorCodes.NO_ERROR)
            self._ended = True
            self._writer.unpark_all()
            for stream in self._streams.values():
                stream.abandon()
        # Closing with unread data resets the connection, which can overtake the last responses.
        with trio.move_on_after(LINGER_SECONDS):
            if isinstance(self._stream, trio.abc.HalfCloseableStream):
                await self._stream.send_eof()
            while await self._stream.receive_some():
                pass

    def stop(self) -> None:
        """Refuse new requests, and close once those in flight are complete."""
        if not self._closing:
            self._send_goaway_frame(ErrorCodes.NO_ERROR)
        if not self._streams:
            self._reading.cancel()

    def _send_initial_settings(self) -> None:
        held = {SettingCodes.INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES}
        announced = held | {
            SettingCodes.MAX_CONCURRENT_STREAMS: self.limits.max_streams,
            SettingCodes.MAX_HEADER_LIST_SIZE: self.limits.max_head_bytes,
        }
        self.h2.local_settings = Settings(client=False, initial_values=announced)
        self.h2.initiate_connection()
        # h2 would end all streams for one too many; _accept_request_stream refuses only that one.
        self.h2.local_settings = Settings(client=False, initial_values=held)
        self.h2.increment_flow_control_window(WINDOW_BYTES - self.h2.inbound_flow_control_window)
        self.flush()

    def _send_goaway_frame(self, code: ErrorCodes, why: bytes = b"") -> None:
        # Not by h2, which sends nothing after its GOAWAY.
        self.flush()
        self._unsent += GoAwayFrame(0, self._last_stream_id, code, why).serialize()
        self._closing = True
        self._writer.unpark_all()

    def _process_data(self, data: bytes, nursery: trio.Nursery) -> bool:
        """Process received HTTP/2 data; return whether the connection stays open."""
        if not self._frames_fit(data):
            self._send_goaway_frame(ErrorCodes.FRAME_SIZE_ERROR, b"a frame is too large")
            return False
        try:
            happened = self.h2.receive_data(data)
        except ProtocolError:
            self._closing = True  # h2 has queued a GOAWAY.
            self.flush()
            return False
        for event in happened:
            if isinstance(event, events.ConnectionTerminated):
                return False
            if not self._handle_event(event, nursery) and self._resets.take(
                "", trio.current_time()
            ):
                self._send_goaway_frame(
                    ErrorCodes.ENHANCE_YOUR_CALM, b"too many streams reset or refused"
                )
                return False
        self.flush()
        return True

    def _frames_fit(self, data: bytes) -> bool:
        """Check frame lengths early: h2 would buffer up to 16 MiB before rejecting a frame."""
        data, at = self._partial + data, self._skip
        while at + 3 <= len(data):
            length = int.from_bytes(data[at : at + 3])
            if length > MAX_FRAME_BYTES:
                return False
            at += 9 + length
        self._skip, self._partial = max(0, at - len(data)), data[at:]
        return True

    def _handle_event(self, event: events.Event, nursery: trio.Nursery) -> bool:
        """Handle an h2 event; return False if a stream was reset or refused."""
        stream = self._streams.get(getattr(event, "stream_id", 0))
        if isinstance(event, events.RequestReceived):
            return self._accept_request_stream(event.stream_id, list(event.headers), nursery)
        if isinstance(event, events.DataReceived):
            dropped = event.flow_controlled_length
            if stream:
                dropped -= len(event.data)
                stream.body += event.data
                stream.arrived.unpark_all()
            if dropped:
                self.acknowledge_received_data(dropped, event.stream_id)
        elif isinstance(event, events.StreamEnded) and stream:
            stream.request_complete = True
            stream.arrived.unpark_all()
        elif isinstance(event, events.StreamReset) and stream:
            stream.abandon()
            return False
        elif isinstance(event, events.WindowUpdated | events.RemoteSettingsChanged):
            self.writable.unpark_all()
        return True

    def _accept_request_stream(
        self, number: int, headers: list[Any], nursery: trio.Nursery
    ) -> bool:
        if self._closing or len(self._streams) >= self.limits.max_streams:
            self._reset_stream(number, ErrorCodes.REFUSED_STREAM)
            return False
        self._last_stream_id = number
        if not self._streams:
            self._reading.deadline = math.inf
        stream = self._streams[number] = _Http2Stream(self, number)
        nursery.start_soon(self._handle_request, stream, headers)
        return True

    async def _handle_request(
        self, stream: _Http2Stream, headers: list[tuple[bytes, bytes]]
    ) -> None:
        try:
            # 32 for each: RFC 9113 6.5.2.
            size = sum(len(name) + len(value) + 32 for name, value in headers)
            if size > self.limits.max_head_bytes:
                stream.send_headers([(b":status", b"431")], True)
            elif not stream.disconnected:
                await self._app(
                    self._build_asgi_scope(stream, headers), stream.receive, stream.send
                )
        except SlowReaderError:
            self._reset_stream(stream.stream_id, ErrorCodes.ENHANCE_YOUR_CALM)
        except Exception:
            self._server.log.exception("unhandled error in an HTTP request")
        del self._streams[stream.stream_id]
        if not stream.response_complete:
            self._reset_stream(stream.stream_id, ErrorCodes.INTERNAL_ERROR)
        elif not stream.request_complete:
            self._reset_stream(stream.stream_id, ErrorCodes.NO_ERROR)
        stream.take_body()
        if not self._streams:
            self._reading.deadline = trio.current_time() + (
                0 if self._closing else IDLE_TIMEOUT_SECONDS
            )

    def _build_asgi_scope(self, stream: _Http2Stream, headers: list[tuple[bytes, bytes]]) -> Scope:
        named = dict(headers)
        stream.is_head_request = named[b":method"] == b"HEAD"
        path, _, query = named.get(b":path", b"").partition(b"?")
        regular = [pair for pair in headers if not pair[0].startswith(b":")]
        return {
            **self._scope,
            "type": "http",
            "http_version": "2",
            "method": named[b":method"].decode("latin-1"),
            "path": unquote(path.decode("latin-1")),
            "raw_path": path,
            "query_string": query,
            "headers": [*regular, (b"host", named.get(b":authority", b""))],
            "state": {**self._scope["state"], "wanted": stream.client_scope},
        }

    @property
    def is_send_buffer_full(self) -> bool:
        return len(self._unsent) > MAX_UNSENT_BYTES

    def flush(self) -> None:
        """Queue h2's pending frames for the writer task."""
        if data := self.h2.data_to_send():
            self._unsent += data
            if self._writer:
                self._writer.unpark_all()

    def acknowledge_received_data(self, size: int, number: int) -> None:
        self.h2.acknowledge_received_data(size, number)
        self.flush()

    def _reset_stream(self, number: int, code: ErrorCodes) -> None:
        with suppress(ProtocolError):  # The client has closed it already.
            self.h2.reset_stream(number, code)
        self.flush()

    async def _write_queued_frames(self) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError):
            while self._unsent or not self._ended:
                if not self._unsent:
                    await self._writer.park()
                    continue
                if self.is_send_buffer_full:
                    self.writable.unpark_all()
                data, self._unsent = self._unsent, bytearray()
                with trio.fail_after(self.limits.write_timeout):
                    await self._stream.send_all(data)
        self._reading.cancel()
