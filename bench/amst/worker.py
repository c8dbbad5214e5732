"""One end of an AMST link, in a separate process so that its CPU time can be measured.

Requests arrive as JSON lines on standard input, and responses go to standard output. Times use
``CLOCK_MONOTONIC``, which is host-wide, so the sender's and receiver's can be compared.
"""

from __future__ import annotations

import json
import mmap
import os
import resource
import socket
import ssl
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import trio

from novacron._native import tcp
from novacron.config.schema import AmstSettings
from novacron.dwcp.amst.links.congestion import CongestionControl
from novacron.dwcp.amst.links.listener import open_data_listener
from novacron.dwcp.amst.links.native import NativeEngine, NativeLink
from novacron.dwcp.amst.links.supervisor import NativeLinkSupervisor
from novacron.dwcp.amst.links.v1.link import V1Link
from novacron.dwcp.amst.transfers.byte_streams import DEFAULT_WINDOW_BYTES
from novacron.dwcp.link import Link, Source, Target, Transmission
from novacron.network.tcp_tls import TlsDialer, open_tls_listener
from novacron.parsing.address import split_address

_CONTEXT = bytes(32)
_TRANSFER_ID = 1
_TIMEOUT_SECONDS = 30.0
"""Timeout for connecting and for aborting a transfer; neither is measured."""
_COMPARE_BLOCK_BYTES = 1 << 20
_SEGMENT_BYTES = 1 << 18

Response = dict[str, Any]


def cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return usage.ru_utime + usage.ru_stime


class Content:
    """A file to send or receive, accessed by prefaulted mapping or by descriptor."""

    def __init__(self, path: str, size: int, *, mapped: bool, writable: bool) -> None:
        self.path = path
        self.size = size
        flags = os.O_RDWR | os.O_CREAT | os.O_TRUNC if writable else os.O_RDONLY
        self.fd = os.open(path, flags | os.O_CLOEXEC, 0o600)
        if writable:
            # Start from zeros, so that data from an earlier transfer cannot pass verification.
            os.ftruncate(self.fd, size)
        self.memory: mmap.mmap | None = None
        if mapped:
            access = mmap.PROT_READ | (mmap.PROT_WRITE if writable else 0)
            self.memory = mmap.mmap(self.fd, size, mmap.MAP_SHARED | mmap.MAP_POPULATE, access)

    def source(self) -> Source:
        if self.memory is not None:
            return Source(self.size, memory=self.memory, stable=True)
        return Source(self.size, fd=self.fd)

    def target(self) -> Target:
        if self.memory is not None:
            return Target(self.size, memory=self.memory)
        return Target(self.size, fd=self.fd)

    def same_as(self, path: str) -> bool:
        with open(path, "rb") as other, open(self.path, "rb") as own:
            while data := other.read(_COMPARE_BLOCK_BYTES):
                if own.read(_COMPARE_BLOCK_BYTES) != data:
                    return False
            return own.read(1) == b""


async def dial(
    link: NativeLink, congestion: CongestionControl, host: str, port: int, streams: int
) -> None:
    """Open *streams* connections for *link* and wait until all are authenticated.

    Raises:
      RuntimeError: A connection was lost.
    """

    async def dial_one(number: int) -> None:
        connection = trio.socket.socket()
        congestion.apply(connection.fileno(), host)
        await connection.connect((host, port))
        link.add_dialled(socket.socket(fileno=connection.detach()), number)

    async with trio.open_nursery() as nursery:
        for number in range(1, streams + 1):
            nursery.start_soon(dial_one, number)
    up = 0
    async for event in link.stream_events:
        if event.kind != "up":
            raise RuntimeError(f"stream {event.stream_id} was lost: {event.reason}")
        up += 1
        if up == streams:
            return


class Worker:
    """Request handlers of a worker process, dispatched by method name."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._ready = trio.Event()
        self._link: Link | None = None
        self._transmission: Transmission | None = None
        self._supervisor: NativeLinkSupervisor | None = None

    async def open(self, **request: Any) -> Response:
        """Open the file, engine and link; the receiver also listens and returns its port."""
        self._request = request
        self._sender: bool = request["role"] == "sender"
        self._congestion = CongestionControl(request["congestion"])
        self._content = Content(
            request["path"], request["size"], mapped=request["mapped"], writable=not self._sender
        )
        if request["protocol"] == 1:
            return await self._open_v1()
        engine = await NativeEngine.open(self._nursery, threads=request["threads"])
        link = self._native = self._link = engine.open_link(
            peer="bench",
            link_id=bytes.fromhex(request["link"]),
            secret=bytes.fromhex(request["secret"]),
            context=_CONTEXT,
            initiator=self._sender,
            encrypt=request["encrypt"],
            max_chunk_bytes=request["chunk_bytes"],
            send_window=request["window_bytes"],
            receive_window=request["window_bytes"],
        )
        if self._sender:
            return {}
        listener = await open_data_listener(request["host"], 0)
        self._nursery.start_soon(self._listen, listener, link)
        self._nursery.start_soon(self._drain_events, link)
        return {"port": listener.port}

    async def _listen(self, listener: Any, link: NativeLink) -> None:
        async def serve_tls(connection: Any, address: Any) -> None:
            connection.close()

        await listener.run(
            find_link=lambda link_id: link if link_id == link.link_id else None,
            serve_tls=serve_tls,
            prepare=self._congestion.apply,
        )

    async def _drain_events(self, link: NativeLink) -> None:
        async for _ in link.stream_events:
            pass

    async def connect(self, port: int, streams: int, adaptive: bool = False) -> Response:
        """Connect the sender with *streams* connections, the initial count if *adaptive*."""
        host: str = self._request["host"]
        with trio.fail_after(_TIMEOUT_SECONDS):
            if self._request["protocol"] == 1:
                await self._dial_v1(host, port)
                return {"congestion": tcp.default()}
            link = self._native
            if adaptive:
                await self._start_supervisor(host, port, streams)
            else:
                await dial(link, self._congestion, host, port, streams)
                self._nursery.start_soon(self._drain_events, link)
        choice = self._congestion.last
        return {"congestion": "" if choice is None else choice.got}

    async def _start_supervisor(self, host: str, port: int, start: int) -> None:
        supervisor = self._supervisor = NativeLinkSupervisor(
            self._native,
            host=host,
            port=port,
            initiator=True,
            settings=AmstSettings(congestion=self._request["congestion"]),
            max_streams=256,
            start=start,
            congestion=self._congestion,
        )
        self._nursery.start_soon(supervisor.run)
        # Poll, because the supervisor consumes the stream events.
        while not any(stream.state == "open" for stream in self._native.streams()):  # noqa: ASYNC110
            await trio.sleep(0.01)

    async def _open_v1(self) -> Response:
        if self._sender:
            return {}
        listener = await open_tls_listener(
            self._request["host"], 0, lambda: self._tls_context(ssl.PROTOCOL_TLS_SERVER)
        )

        async def accept() -> None:
            await self._create_v1_link(await (await listener.accept()).handshake())
            listener.close()

        self._nursery.start_soon(accept)
        return {"port": split_address(listener.address)[1]}

    async def _dial_v1(self, host: str, port: int) -> None:
        dialer = TlsDialer(lambda: self._tls_context(ssl.PROTOCOL_TLS_CLIENT))
        await self._create_v1_link(await dialer.dial(host, port))

    async def _create_v1_link(self, stream: Any) -> None:
        self._link = V1Link(
            stream,
            peer="bench",
            max_chunk_bytes=self._request["chunk_bytes"],
            send_window=self._request["window_bytes"],
            receive_window=self._request["window_bytes"],
            nursery=self._nursery,
        )
        self._ready.set()

    def _tls_context(self, protocol: int) -> ssl.SSLContext:
        certificate = self._request["certificate"]
        context = ssl.SSLContext(protocol)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.load_verify_locations(certificate)
        context.load_cert_chain(certificate)
        return context

    # Transfers -----------------------------------------------------------------------------------

    async def expect(self) -> Response:
        """Prepare the receiver for a transfer; call before the sender's ``send``."""
        if self._request["protocol"] == 1:
            with trio.fail_after(_TIMEOUT_SECONDS):
                await self._ready.wait()
        assert self._link is not None
        self._began, self._cpu = time.monotonic(), cpu_seconds()
        self._transmission = self._link.receive_object(
            _TRANSFER_ID, 0, self._content.target(), chunk_bytes=self._request["chunk_bytes"]
        )
        return {}

    async def finish(self, within: float, rename: str | None = None) -> Response:
        """Wait until the receiver has written all data.

        With *rename*, also sync and rename the file as a node does, and report when in ``durable``.
        """
        assert self._transmission is not None
        with trio.fail_after(within):
            await self._transmission.wait()
            answer = {"ended": time.monotonic(), "cpu_seconds": cpu_seconds() - self._cpu}
            if rename is not None:
                await trio.to_thread.run_sync(self._sync_and_rename, rename)
                answer["durable"] = time.monotonic()
        return answer

    def _sync_and_rename(self, name: str) -> None:
        os.fdatasync(self._content.fd)
        os.replace(self._content.path, name)
        self._content.path = name
        directory = os.open(Path(name).parent, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)

    async def send(self, within: float, interval: float = 0.0) -> Response:
        """Send the file and wait for acknowledgement, sampling progress every *interval* if set."""
        assert self._link is not None
        moments: list[tuple[float, int]] = []
        began, cpu = time.monotonic(), cpu_seconds()
        transmission = self._link.send_object(
            _TRANSFER_ID, 0, self._content.source(), chunk_bytes=self._request["chunk_bytes"]
        )
        with trio.fail_after(within):
            async with trio.open_nursery() as nursery:
                if interval:
                    nursery.start_soon(_sample_progress, transmission, interval, moments)
                await transmission.wait()
                nursery.cancel_scope.cancel()
        ended, used = time.monotonic(), cpu_seconds() - cpu
        await transmission.aclose()
        return {"began": began, "ended": ended, "cpu_seconds": used, "moments": moments}

    async def pipe(self) -> Response:
        """Open a byte stream as a node does; call on the receiver first."""
        self._end, engines = socket.socketpair()
        with engines:
            if self._sender:
                self._transmission = self._native.send_pipe(
                    _TRANSFER_ID,
                    engines.fileno(),
                    chunk_bytes=_SEGMENT_BYTES,
                    window_bytes=DEFAULT_WINDOW_BYTES,
                )
            else:
                self._transmission = self._native.receive_pipe(
                    _TRANSFER_ID, engines.fileno(), window_bytes=DEFAULT_WINDOW_BYTES
                )
        return {}

    async def pour(self) -> Response:
        """Write the file to the byte stream (sender) or read it from the stream (receiver)."""
        memory = self._content.memory
        assert memory is not None
        began, cpu = time.monotonic(), cpu_seconds()
        if self._sender:
            await trio.to_thread.run_sync(self._end.sendall, memory)
        else:
            await trio.to_thread.run_sync(self._receive_into, memoryview(memory))
        return {"began": began, "ended": time.monotonic(), "cpu_seconds": cpu_seconds() - cpu}

    def _receive_into(self, buffer: memoryview) -> None:
        while buffer and (got := self._end.recv_into(buffer)):
            buffer = buffer[got:]

    async def send_for(self, seconds: float) -> Response:
        """Send for *seconds*, then abort; return the stream count and the adaptive decisions."""
        began = time.monotonic()
        transmission = self._native.send_object(
            _TRANSFER_ID, 0, self._content.source(), chunk_bytes=self._request["chunk_bytes"]
        )
        with trio.move_on_after(seconds):
            await transmission.wait()
            raise RuntimeError("the source file ran out before the measurement ended")
        streams = [s for s in self._native.streams() if s.state == "open"]
        answer = {
            "began": began,
            "streams": len(streams),
            "rtt_ms": [round(stream.rtt_us / 1000, 2) for stream in streams],
            "counters": self._native.counters()._asdict(),
        }
        if self._supervisor is not None:
            answer["decisions"] = self._supervisor.statistics()["decisions"]
        with trio.fail_after(_TIMEOUT_SECONDS):
            await transmission.aclose()
        return answer

    async def watch(self, seconds: float, interval: float) -> Response:
        """Sample the received byte count, excluding duplicates, every *interval* seconds.

        Bytes count as they are read, because a slow stream needs many intervals for one chunk.
        """
        moments: list[tuple[float, int, int]] = []
        end = time.monotonic() + seconds
        while True:
            counters = self._native.counters()
            now = time.monotonic()
            came = counters.wire_received_bytes - counters.duplicate_bytes
            moments.append((now, came, counters.received_bytes))
            if now >= end:
                return {"moments": moments}
            await trio.sleep(min(interval, end - now))

    async def compare(self, path: str) -> Response:
        """Report whether the received file is identical to *path*."""
        return {"same": await trio.to_thread.run_sync(self._content.same_as, path)}


async def _sample_progress(
    transmission: Transmission, interval: float, moments: list[tuple[float, int]]
) -> None:
    while True:
        moments.append((time.monotonic(), transmission.progress().done_bytes))
        await trio.sleep(interval)


async def _read_requests() -> Any:
    received = b""
    async with trio.lowlevel.FdStream(os.dup(0)) as stream:
        async for data in stream:
            *lines, received = (received + data).split(b"\n")
            for line in lines:
                yield json.loads(line)


async def serve(kind: Callable[[trio.Nursery], object]) -> None:
    """Create a worker of *kind* and serve requests until standard input closes."""
    async with trio.open_nursery() as nursery:
        worker = kind(nursery)
        async for request in _read_requests():
            method = getattr(worker, request.pop("do"))
            sys.stdout.write(json.dumps(await method(**request)) + "\n")
            sys.stdout.flush()
        # Skip orderly shutdown: exiting also stops the engine's threads.
        os._exit(0)


def main(arguments: Sequence[str] = ()) -> None:
    trio.run(serve, Worker)


if __name__ == "__main__":
    main()
