"""A loopback TCP proxy that injects latency, rate limits and network faults.

It runs in a separate process, so that it does not load or block the one being measured.

*rtt* is the client's round-trip time in seconds, half in each direction, without reordering. A
client's first bytes are delayed by one more *rtt* to emulate the TCP handshake.

Modes: ``pass`` forwards, ``silent`` accepts and buffers but forwards nothing, ``refuse`` does not
listen, ``garbage`` responds with invalid bytes. *rate* is bytes per second in each direction.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import select
import socket
import struct
import subprocess
import sys
from collections import deque
from types import TracebackType
from typing import Any, Literal, Self

from bench.harness import ROOT, BenchError, child_environment, python_command

Mode = Literal["pass", "silent", "refuse", "garbage"]

_TIMEOUT_SECONDS = 120.0
_CHUNK_BYTES = 65536
_MAX_BUFFER_BYTES = 4 * 1024 * 1024
"""Per direction; above it the sender is not read, as a real path has finite buffers."""
_GARBAGE = bytes(range(255, -1, -1)) * 16
_RESET = struct.pack("ii", 1, 0)
"""SO_LINGER with a zero timeout: closing sends a reset."""


class Proxy:
    """Controls a proxy process; as a context manager, kills it on exit."""

    def __init__(
        self,
        target: tuple[str, int],
        *,
        rtt: float = 0.0,
        rate: float | None = None,
        mode: Mode = "pass",
    ) -> None:
        """Start the proxy and wait until it listens on :attr:`port`; raise BenchError if not."""
        self._process = subprocess.Popen(
            python_command("-m", "bench.backends.proxy"),
            cwd=ROOT,
            env=child_environment(),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        try:
            self.port = int(
                self._request(target=list(target), rtt=rtt, rate=rate, mode=mode)["port"]
            )
        except BaseException:
            self.close()
            raise
        self.address = f"127.0.0.1:{self.port}"

    def mode(self, mode: Mode) -> None:
        self._request(mode=mode)

    def set_rtt(self, rtt: float) -> None:
        """Set the round-trip time in seconds for data sent from now on."""
        self._request(rtt=rtt)

    def throttle(self, rate: float | None) -> None:
        """Limit each direction to *rate* bytes per second; None removes the limit."""
        self._request(rate=rate)

    def reset_connections(self) -> int:
        """Reset every connection on both sides, and return how many there were."""
        return int(self._request(cut=True)["cut"])

    def connections(self) -> int:
        """Return the number of open client connections."""
        return int(self._request()["connections"])

    def _request(self, **fields: object) -> dict[str, Any]:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        try:
            self._process.stdin.write(json.dumps(fields) + "\n")
            self._process.stdin.flush()
        except OSError as exc:
            raise BenchError("the proxy has exited") from exc
        readable, _, _ = select.select([self._process.stdout], [], [], _TIMEOUT_SECONDS)
        line = self._process.stdout.readline() if readable else ""
        if not line:
            raise BenchError("no response from the proxy")
        found: dict[str, Any] = json.loads(line)
        if "error" in found:
            raise BenchError(f"proxy error: {found['error']}")
        return found

    def close(self) -> None:
        """Kill the proxy process, closing every connection. Idempotent."""
        self._process.kill()
        self._process.wait()
        for stream in (self._process.stdin, self._process.stdout):
            if stream is not None:
                with contextlib.suppress(OSError):
                    stream.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()


# --- In the process --------------------------------------------------------------------------------


class _ProxyState:
    """The settings and listener shared by all connections."""

    def __init__(self) -> None:
        self.target = ("127.0.0.1", 0)
        self.rtt = 0.0
        self.rate: float | None = None
        self.mode: Mode = "pass"
        self.pairs: set[_Pair] = set()
        self.listener: asyncio.Server | None = None
        self.port = 0
        self.changed = asyncio.Event()

    async def apply(self, request: dict[str, Any]) -> dict[str, Any]:
        if "target" in request:
            host, port = request["target"]
            self.target = (host, int(port))
        self.rtt = float(request.get("rtt", self.rtt))
        self.rate = request.get("rate", self.rate)
        self.mode = request.get("mode", self.mode)
        found: dict[str, Any] = {}
        if request.get("cut"):
            found["cut"] = len(self.pairs)
            for pair in list(self.pairs):
                pair.reset()
        await self._set_listening(self.mode != "refuse")
        changed, self.changed = self.changed, asyncio.Event()
        changed.set()
        return {"port": self.port, "connections": len(self.pairs), **found}

    async def _set_listening(self, enabled: bool) -> None:
        if not enabled and self.listener is not None:
            self.listener.close()
            self.listener = None
        if enabled and self.listener is None:
            self.listener = await asyncio.start_server(self._accept, "127.0.0.1", self.port)
            self.port = int(self.listener.sockets[0].getsockname()[1])

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        pair = _Pair(self, reader, writer)
        self.pairs.add(pair)
        try:
            await pair.run()
        except (OSError, asyncio.IncompleteReadError):
            pair.reset()
        finally:
            self.pairs.discard(pair)
            pair.close()


class _Pair:
    """A client connection and its upstream connection to the server."""

    def __init__(
        self, path: _ProxyState, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._path = path
        self._client = (reader, writer)
        self._writers = [writer]

    async def run(self) -> None:
        if self._path.mode == "garbage":
            await self._send_garbage()
            return
        # Emulate the TCP handshake.
        opened = asyncio.get_running_loop().time() + self._path.rtt
        reader, writer = await asyncio.open_connection(*self._path.target)
        self._writers.append(writer)
        tasks = [
            asyncio.create_task(self._forward(self._client[0], writer, opened)),
            asyncio.create_task(self._forward(reader, self._client[1], 0.0)),
        ]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()

    async def _send_garbage(self) -> None:
        reader, writer = self._client
        while await reader.read(_CHUNK_BYTES):
            writer.write(_GARBAGE)
            await writer.drain()

    async def _forward(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, opened: float
    ) -> None:
        held: deque[tuple[float, bytes]] = deque()
        arrived = asyncio.Event()
        room = asyncio.Event()
        sender = asyncio.create_task(self._deliver(held, arrived, room, writer))
        loop = asyncio.get_running_loop()
        size = 0
        try:
            while not sender.done():
                data = await reader.read(_CHUNK_BYTES)
                held.append((max(loop.time(), opened) + self._path.rtt / 2, data))
                arrived.set()
                if not data:
                    break
                size = sum(len(chunk) for _, chunk in held)
                while size > _MAX_BUFFER_BYTES and not sender.done():
                    room.clear()
                    await room.wait()
                    size = sum(len(chunk) for _, chunk in held)
            await sender
        finally:
            sender.cancel()

    async def _deliver(
        self,
        held: deque[tuple[float, bytes]],
        arrived: asyncio.Event,
        room: asyncio.Event,
        writer: asyncio.StreamWriter,
    ) -> None:
        loop = asyncio.get_running_loop()
        path = self._path
        while True:
            while not held:
                arrived.clear()
                await arrived.wait()
            due, data = held[0]
            await asyncio.sleep(max(0.0, due - loop.time()))
            while path.mode == "silent":
                await path.changed.wait()
            if path.mode == "garbage" and writer is self._client[1]:
                data = _GARBAGE
            held.popleft()
            room.set()
            if not data:
                writer.write_eof()
                return
            writer.write(data)
            await writer.drain()
            if path.rate:
                await asyncio.sleep(len(data) / path.rate)

    def reset(self) -> None:
        for writer in self._writers:
            connection: socket.socket | None = writer.get_extra_info("socket")
            if connection is not None:
                with contextlib.suppress(OSError):
                    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
            writer.transport.abort()

    def close(self) -> None:
        for writer in self._writers:
            writer.close()


async def _serve() -> None:
    path = _ProxyState()
    commands = asyncio.StreamReader()
    loop = asyncio.get_running_loop()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
    while line := await commands.readline():
        try:
            found = await path.apply(json.loads(line))
        except (OSError, ValueError) as exc:
            found = {"error": str(exc)}
        sys.stdout.write(json.dumps(found) + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    asyncio.run(_serve())
