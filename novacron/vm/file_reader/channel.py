"""Exchanges one request at a time with the reader, within limits of size and time."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import trio

from novacron.vm.errors import VmUnavailableError, VmUnresponsiveError
from novacron.vm.file_reader import wire
from novacron.vm.file_reader.guest_files import INSTALL_REMEDY
from novacron.vm.file_reader.wire import Frame, ProtocolError, Reply, Request

SILENCE_SECONDS: Final = 120.0
"""A reader whose disks make progress says so every few seconds."""
REQUEST_SECONDS: Final = 1800.0
"""Enough to replay a large journal from a slow backup target."""
_SEND_SECONDS: Final = 10.0
_RECEIVE_BYTES: Final = 256 * 1024


class Channel:
    """Callers take turns in the order of their arrival, and may be cancelled at any time."""

    def __init__(self, stream: trio.abc.Stream, silence_seconds: float) -> None:
        self._stream = stream
        self._silence_seconds = silence_seconds
        self._parser = wire.FrameParser()
        self._turn = trio.StrictFIFOLock()
        self._is_greeted = False
        self._number = 0
        self._is_unanswered = False
        self.failure = ""

    async def exchange(self, request: Request, payload: bytes) -> list[Frame]:
        """Return the frames of the response, of which the last is END or FAILED."""
        async with self._turn:
            if self.failure:
                raise self._error()
            with self.distrusting(), trio.move_on_after(REQUEST_SECONDS):
                if not self._is_greeted:
                    await self._await_greeting()
                if self._is_unanswered:  # its caller was cancelled
                    await self._receive_response()
                await self._send(request, payload)
                return await self._receive_response()
            raise self._fail(f"it has not finished a request in {REQUEST_SECONDS:.0f} s")

    @contextmanager
    def distrusting(self) -> Iterator[None]:
        """End all use of a reader that breaks the protocol or the connection."""
        try:
            yield
        except ProtocolError as exc:
            raise self._fail(f"it sent an invalid response ({exc})") from None
        except trio.TooSlowError:
            raise self._fail(f"it has not responded for {self._silence_seconds:.0f} s") from None
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise self._fail("its VM has stopped") from None

    def _fail(self, why: str) -> VmUnresponsiveError:
        self.failure = self.failure or why
        return self._error()

    def _error(self) -> VmUnresponsiveError:
        return VmUnresponsiveError(
            "the file reader failed",
            why=self.failure,
            remedy="try again; if it fails again, the file system may be damaged: "
            "use another backup, or restore the disk and repair it in a VM",
        )

    async def _await_greeting(self) -> None:
        # The guest's driver drops what arrives before the port is open, so the guest speaks first.
        version = wire.parse_number(await self._receive_frame(), Reply.HELLO)
        if version != wire.VERSION:
            self.failure = f"it speaks protocol {version}, and this node {wire.VERSION}"
            raise VmUnavailableError(
                "the file reader is of another release", why=self.failure, remedy=INSTALL_REMEDY
            )
        self._is_greeted = True

    async def _send(self, request: Request, payload: bytes) -> None:
        self._number = self._number % 0xFFFF_FFFF + 1
        self._is_unanswered = True
        # Half a request would spoil the stream for the other callers.
        with trio.move_on_after(_SEND_SECONDS) as scope:
            scope.shield = True
            header = wire.HEADER.pack(len(payload), self._number, request)
            await self._stream.send_all(header + payload)
        if scope.cancelled_caught:
            raise self._fail("it takes no requests")

    async def _receive_response(self) -> list[Frame]:
        frames: list[Frame] = []
        size_bytes = 0
        for _ in range(wire.MAX_RESPONSE_FRAMES):
            frame = await self._receive_frame()
            size_bytes += len(frame.payload)
            if frame.request != self._number:
                raise ProtocolError("nobody asked for a frame")
            if size_bytes > wire.MAX_RESPONSE_BYTES:
                break
            if frame.type is not Reply.WORKING:
                frames.append(frame)
            if frame.type in (Reply.END, Reply.FAILED):
                self._is_unanswered = False
                return frames
        raise ProtocolError("a response is too long")

    async def _receive_frame(self) -> Frame:
        if (frame := self._parser.next_frame()) is not None:
            return frame
        with trio.fail_after(self._silence_seconds):
            while (frame := self._parser.next_frame()) is None:
                data = await self._stream.receive_some(_RECEIVE_BYTES)
                if not data:
                    raise trio.BrokenResourceError
                self._parser.feed(data)
        return frame
