"""Streams of a machine on another node: the messages of a WebSocket, over a byte stream between nodes."""

from __future__ import annotations

import json
import struct
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

import trio

from novacron.component import JsonObject
from novacron.errors import NovaCronError
from novacron.http.websocket import MOST, StreamLostError

if TYPE_CHECKING:
    from novacron.api.websocket.streams import Upload
    from novacron.http.websocket import WebSocket

_HEAD: Final = struct.Struct(">BI")
"""Kind and length of what follows."""
ACCEPT: Final = 0
BYTES: Final = 1
TEXT: Final = 2
PROBLEM: Final = 3
END: Final = 4
"""The client has closed; or, the other way, all is done."""
PARTING: Final = 5.0
"""Seconds for the other node to take the last words."""


class Frames:
    """Messages on a byte stream."""

    def __init__(self, stream: trio.abc.HalfCloseableStream) -> None:
        self.stream = stream
        self._held = bytearray()

    async def send(self, kind: int, content: bytes = b"") -> None:
        """Raises StreamLostError."""
        try:
            await self.stream.send_all(_HEAD.pack(kind, len(content)) + content)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as exc:
            raise _lost(exc) from exc

    async def receive(self) -> tuple[int, bytes]:
        """Raises StreamLostError: also where the other end has closed without a word."""
        kind, length = _HEAD.unpack(await self._take(_HEAD.size))
        if length > MOST:
            raise StreamLostError(
                "a stream between nodes broke", why=f"a message has {length} bytes"
            )
        return kind, await self._take(length)

    async def _take(self, length: int) -> bytes:
        while len(self._held) < length:
            try:
                data = await self.stream.receive_some()
            except (trio.BrokenResourceError, trio.ClosedResourceError) as exc:
                raise _lost(exc) from exc
            if not data:
                raise StreamLostError("a stream between nodes broke", why="the other end closed it")
            self._held += data
        taken = bytes(self._held[:length])
        del self._held[:length]
        return taken


class RemoteStream:
    """A client's stream on the node that has the machine, with the face of a WebSocket."""

    def __init__(self, stream: trio.abc.HalfCloseableStream) -> None:
        self._frames = Frames(stream)
        self.accepted = False

    async def accept(self) -> None:
        self.accepted = True
        await self._frames.send(ACCEPT)

    async def receive(self) -> bytes | str | None:
        kind, content = await self._frames.receive()
        if kind == END:
            return None
        return content.decode() if kind == TEXT else content

    async def send(self, message: bytes | str) -> None:
        if isinstance(message, str):
            await self._frames.send(TEXT, message.encode())
        else:
            await self._frames.send(BYTES, message)

    def offer(self, frames: bytes) -> bool:
        """Never taken: between nodes messages have other frames."""
        return False

    async def tell(self, content: Mapping[str, Any]) -> None:
        await self.send(json.dumps(content))

    async def finish(self, problem: JsonObject | None) -> None:
        """Say how it ended, and wait until that was heard."""
        with trio.move_on_after(PARTING):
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


async def relay(stream: WebSocket | Upload, remote: trio.abc.HalfCloseableStream) -> None:
    """Pass on what the client of *stream* and the node at the end of *remote* say, until one ends it.

    Raises NovaCronError: as the stream would here.
    """
    from novacron.orchestration.hosts.forwarder import PeerUnansweredError, error_of

    frames = Frames(remote)
    failure: NovaCronError | None = None
    uploaded = False

    async def up() -> None:
        nonlocal failure, uploaded
        try:
            while (message := await stream.receive()) is not None:
                if isinstance(message, bytes):
                    await frames.send(BYTES, message)
                    continue
                await frames.send(TEXT, message.encode())
                if not hasattr(stream, "send"):
                    # An upload says nothing after its end.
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
                    nursery.start_soon(up)
                elif kind == BYTES:
                    await stream.send(content)  # type: ignore[union-attr]
                elif kind == TEXT:
                    await stream.tell(json.loads(content))
                elif kind == PROBLEM:
                    failure = error_of(json.loads(content))
                    break
                else:
                    break
        except NovaCronError as exc:
            failure = failure or exc
            if uploaded:
                failure = PeerUnansweredError(
                    "the node that got the upload did not answer",
                    why=str(exc),
                    remedy="it may have imported the file; check with `novacron task list --all`",
                )
        nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure


def told_of(error: NovaCronError, status: int) -> JsonObject:
    """*error* for the node that has asked."""
    return {
        "status": status,
        "code": error.code,
        "what": error.what,
        "why": error.why,
        "remedy": error.remedy,
        "key": error.key,
    }


def _lost(exc: Exception) -> StreamLostError:
    return StreamLostError(
        "lost the stream to the node that has the machine",
        why=str(exc) or "the other end closed it",
        remedy="`novacron nodes` says who sees that node",
    )
