"""Relays WebSocket messages over a byte stream between nodes, for VMs on another node."""

from __future__ import annotations

import json
import struct
from collections.abc import Callable, Mapping
from typing import Any, Final

import trio

from novacron.api.typed_tasks import with_typed_tasks
from novacron.api.websocket.upload import HttpUpload
from novacron.component import JsonObject
from novacron.errors import NovaCronError, missing_of
from novacron.http.websocket import MAX_MESSAGE_BYTES, StreamLostError, WebSocket
from novacron.orchestration.nodes.forwarder import PeerUnansweredError, error_from_problem

_TYPE_AND_LENGTH: Final = struct.Struct(">BI")
ACCEPT: Final = 0
BYTES: Final = 1
TEXT: Final = 2
PROBLEM: Final = 3
END: Final = 4  # The client has closed or, in the other direction, the stream has completed.
CLOSE_TIMEOUT_SECONDS: Final = 5.0


class LengthPrefixedFrames:
    def __init__(self, stream: trio.abc.HalfCloseableStream) -> None:
        self.stream = stream
        self._buffer = bytearray()

    async def send(self, kind: int, content: bytes = b"") -> None:
        """Send one frame, or raise StreamLostError."""
        try:
            await self.stream.send_all(_TYPE_AND_LENGTH.pack(kind, len(content)) + content)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as exc:
            raise _stream_lost_error(exc) from exc

    async def receive(self) -> tuple[int, bytes]:
        """Receive one frame, or raise StreamLostError, also on an unexpected EOF."""
        kind, length = _TYPE_AND_LENGTH.unpack(await self._read_exactly(_TYPE_AND_LENGTH.size))
        if length > MAX_MESSAGE_BYTES:
            raise StreamLostError(
                "stream between nodes failed", why=f"message too large ({length} bytes)"
            )
        return kind, await self._read_exactly(length)

    async def _read_exactly(self, length: int) -> bytes:
        while len(self._buffer) < length:
            try:
                data = await self.stream.receive_some()
            except (trio.BrokenResourceError, trio.ClosedResourceError) as exc:
                raise _stream_lost_error(exc) from exc
            if not data:
                raise StreamLostError("stream between nodes failed", why="closed by the peer")
            self._buffer += data
        taken = bytes(self._buffer[:length])
        del self._buffer[:length]
        return taken


class ForwardedClientStream:
    def __init__(self, stream: trio.abc.HalfCloseableStream) -> None:
        self._frames = LengthPrefixedFrames(stream)
        self.accepted = False

    async def accept(self) -> None:
        """Tell the forwarding node to accept the client's stream."""
        self.accepted = True
        await self._frames.send(ACCEPT)

    async def receive(self) -> bytes | str | None:
        """Return the client's next relayed message, or None once the client has closed."""
        kind, content = await self._frames.receive()
        if kind == END:
            return None
        return content.decode() if kind == TEXT else content

    async def send(self, message: bytes | str) -> None:
        """Send a binary or text message to the client through the forwarding node."""
        if isinstance(message, str):
            await self._frames.send(TEXT, message.encode())
        else:
            await self._frames.send(BYTES, message)

    def try_send(self, frames: bytes) -> bool:
        """Decline pre-encoded WebSocket frames, since streams between nodes use other framing."""
        return False

    async def send_json(self, content: Mapping[str, Any]) -> None:
        """Send *content* to the client as a JSON text message through the forwarding node."""
        await self.send(json.dumps(content))

    async def finish(self, problem: JsonObject | None) -> None:
        """Send the final status and wait for the peer to close."""
        with trio.move_on_after(CLOSE_TIMEOUT_SECONDS):
            try:
                if problem is None:
                    await self._frames.send(END)
                else:
                    await self._frames.send(PROBLEM, json.dumps(problem).encode())
                await self._frames.stream.send_eof()
                while await self._frames.stream.receive_some():
                    pass
            except (NovaCronError, trio.BrokenResourceError, trio.ClosedResourceError):
                return


async def relay(
    stream: WebSocket | HttpUpload,
    remote: trio.abc.HalfCloseableStream,
    node: str,
    on_text: Callable[[JsonObject], None],
) -> None:
    """Relay messages between a client and the *remote* *node* until either ends; raise its errors."""
    frames = LengthPrefixedFrames(remote)
    failure: NovaCronError | None = None
    uploaded = False

    async def relay_client_messages_to_peer() -> None:
        nonlocal failure, uploaded
        try:
            while (message := await stream.receive()) is not None:
                if isinstance(message, bytes):
                    await frames.send(BYTES, message)
                    continue
                await frames.send(TEXT, message.encode())
                if not hasattr(stream, "send"):
                    # An upload sends nothing after its end marker.
                    uploaded = True
                    return
            await frames.send(END)
        except NovaCronError as exc:
            failure = exc
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        try:
            while True:
                kind, content = await frames.receive()
                if kind == ACCEPT:
                    await stream.accept()
                    nursery.start_soon(relay_client_messages_to_peer)
                elif kind == BYTES:
                    await stream.send(content)  # type: ignore[union-attr]
                elif kind == TEXT:
                    on_text(document := json.loads(content))
                    await stream.send_json(with_typed_tasks(document))
                elif kind == PROBLEM:
                    failure = error_from_problem(json.loads(content)).on_node(node)
                    break
                else:
                    break
        except NovaCronError as exc:
            failure = failure or exc
            if uploaded:
                failure = PeerUnansweredError(
                    "the node that received the upload did not respond",
                    why=str(exc),
                    remedy="the file may have been imported; check with `novacron task list --all`",
                )
        nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure


def error_to_json(error: NovaCronError, status: int) -> JsonObject:
    """Serialise *error* for the node that forwarded the call."""
    return {
        "status": status,
        "code": error.code,
        "what": error.what,
        "why": error.why,
        "remedy": error.remedy,
        "key": error.key,
        "node": error.node,
        **missing_of(error),
    }


def _stream_lost_error(exc: Exception) -> StreamLostError:
    return StreamLostError(
        "lost the stream to the VM's node",
        why=str(exc) or "closed by the peer",
        remedy="run `novacron nodes` to check that node's connectivity",
    )
