"""The sender or receiver of the encoding benchmark, controlled like :mod:`bench.amst.worker`.

The process is reused, because starting Python takes longer than many transfers. Each transfer gets
a new link, so nothing learned about path or content carries over.
"""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from typing import Any

import trio

from bench.amst.pair import CHUNK_BYTES, WINDOW_BYTES
from bench.amst.worker import cpu_seconds, dial, serve
from novacron._native import hde
from novacron.config.schema import HdeSettings
from novacron.dwcp.amst.links.congestion import CongestionControl
from novacron.dwcp.amst.links.listener import open_data_listener
from novacron.dwcp.amst.links.native import NativeEngine, NativeLink
from novacron.dwcp.amst.links.registry import SAME_HOST_BYTES_PER_SECOND
from novacron.dwcp.hde.choice import default_coding
from novacron.dwcp.link import Base, Coding, Source, Target, Transmission

_OBJECT_ID = 1
_BASE_ID = 1
_CONTEXT = bytes(32)
_TIMEOUT_SECONDS = 30.0
"""For connecting and for aborting a transfer; neither is measured."""
_COMPARE_BLOCK_BYTES = 1 << 20

Response = dict[str, Any]


class Worker:
    """The request handlers: each public method is a request and returns the response."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._link: NativeLink | None = None
        self._transmission: Transmission | None = None
        self._files: list[int] = []

    async def open(self, role: str, host: str, threads: int, same_host: bool) -> Response:
        self._sender = role == "sender"
        self._host = host
        self._same_host = same_host
        self._congestion = CongestionControl("auto")
        self._codecs = (*hde.available(), "delta")
        self._engine = await NativeEngine.open(self._nursery, threads=threads)
        if self._sender:
            return {"codecs": self._codecs}
        listener = await open_data_listener(host, 0)
        self._nursery.start_soon(self._listen, listener)
        return {"port": listener.port}

    async def _listen(self, listener: Any) -> None:
        async def serve_tls(connection: Any, address: Any) -> None:
            connection.close()

        await listener.run(
            find_link=lambda link_id: self._link,
            serve_tls=serve_tls,
            prepare=self._congestion.apply,
        )

    async def link(self, link: str, secret: str) -> Response:
        """Open a new link; the previous one must be closed."""
        assert self._link is None
        self._link = self._engine.open_link(
            peer="bench",
            link_id=bytes.fromhex(link),
            secret=bytes.fromhex(secret),
            context=_CONTEXT,
            initiator=self._sender,
            encrypt=True,
            max_chunk_bytes=CHUNK_BYTES,
            send_window=WINDOW_BYTES,
            receive_window=WINDOW_BYTES,
            codecs=self._codecs,
            link_bps=SAME_HOST_BYTES_PER_SECOND if self._same_host else 0,
        )
        if not self._sender:
            self._nursery.start_soon(self._drain, self._link)
        return {}

    async def _drain(self, link: NativeLink) -> None:
        async for _ in link.stream_events:
            pass

    async def connect(self, port: int, streams: int) -> Response:
        """Open *streams* authenticated connections from the sender to the receiver."""
        assert self._link is not None
        link = self._link
        with trio.fail_after(_TIMEOUT_SECONDS):
            await dial(link, self._congestion, self._host, port, streams)
        self._nursery.start_soon(self._drain, link)
        choice = self._congestion.last
        return {"congestion": "" if choice is None else choice.got}

    async def expect(self, path: str, size: int, base: str | None) -> Response:
        """Prepare to receive into the new file *path*; call before the sender's ``send``."""
        assert self._link is not None
        self._path = path
        target = self._open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL)
        os.ftruncate(target, size)
        held = None if base is None else Base(_BASE_ID, fd=self._open(base, os.O_RDONLY))
        self._cpu = cpu_seconds()
        self._transmission = self._link.receive_object(
            _OBJECT_ID, 0, Target(size, fd=target, sparse=True, base=held), chunk_bytes=CHUNK_BYTES
        )
        return {}

    async def finish(self, within: float) -> Response:
        """Wait until the receiver has written all data."""
        assert self._transmission is not None
        with trio.fail_after(within):
            await self._transmission.wait()
        return {"ended": time.monotonic(), "cpu_seconds": cpu_seconds() - self._cpu}

    async def send(
        self,
        path: str,
        size: int,
        base: str | None,
        sparse: bool,
        codec: str,
        level: int,
        within: float,
    ) -> Response:
        """Send the file and wait for the acknowledgement; *codec* ``auto`` is the node's default."""
        assert self._link is not None
        source = self._open(path, os.O_RDONLY)
        held = None if base is None else Base(_BASE_ID, fd=self._open(base, os.O_RDONLY))
        coding = default_coding(HdeSettings()) if codec == "auto" else Coding("fixed", codec, level)
        began, cpu = time.monotonic(), cpu_seconds()
        self._transmission = self._link.send_object(
            _OBJECT_ID,
            0,
            Source(size, fd=source, sparse=sparse, coding=coding, base=held),
            chunk_bytes=CHUNK_BYTES,
        )
        with trio.fail_after(within):
            await self._transmission.wait()
        return {
            "began": began,
            "ended": time.monotonic(),
            "cpu_seconds": cpu_seconds() - cpu,
            "wire_bytes": self._link.counters().wire_sent_bytes,
            "coding": self._transmission.coding().as_json(),
        }

    def _open(self, path: str, flags: int) -> int:
        descriptor = os.open(path, flags | os.O_CLOEXEC, 0o600)
        self._files.append(descriptor)
        return descriptor

    async def compare(self, path: str) -> Response:
        """Compare the received file with *path* byte for byte, then delete the received file."""
        same = await trio.to_thread.run_sync(files_equal, self._path, path)
        os.unlink(self._path)
        return {"same": same}

    async def close(self) -> Response:
        """Close the link and its files, aborting any unfinished transfer."""
        with trio.fail_after(_TIMEOUT_SECONDS):
            if self._transmission is not None:
                await self._transmission.aclose()
            if self._link is not None:
                await self._link.aclose()
        self._transmission = self._link = None
        while self._files:
            os.close(self._files.pop())
        return {}


def files_equal(one: str, other: str) -> bool:
    with open(one, "rb") as left, open(other, "rb") as right:
        while data := left.read(_COMPARE_BLOCK_BYTES):
            if right.read(_COMPARE_BLOCK_BYTES) != data:
                return False
        return right.read(1) == b""


def main(arguments: Sequence[str] = ()) -> None:
    trio.run(serve, Worker)


if __name__ == "__main__":
    main()
