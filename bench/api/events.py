"""Benchmark event delivery to many clients against the bare WebSocket library."""

from __future__ import annotations

import json
import resource
import select
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import trio
from trio_websocket import ConnectionClosed, WebSocketRequest, serve_websocket
from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, Request, TextMessage

from bench.harness import ROOT, BenchError, child_environment, percentile, python_command
from bench.nodes.node import BootedNode, cpu_seconds
from novacron.cli.client import NodeClient, split_address

EVENTS_PER_SECOND = 5
_REASON = "x" * 100
"""Makes an event about 230 bytes."""
_TIMEOUT_SECONDS = 60.0


def measure_events(clients: int = 1000, seconds: float = 10.0) -> dict[str, Any]:
    """Measure event latency and server CPU time, including the calls that trigger the events."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft < 2 * clients:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    count = max(1, round(seconds * EVENTS_PER_SECOND))
    with (
        tempfile.TemporaryDirectory() as work,
        # All clients connect at once with the same token.
        BootedNode(Path(work, "data"), "--set", f"api.rate_burst={clients + 200}") as node,
    ):
        token = (node.data_dir / "secrets/admin.token").read_text().strip()
        client = NodeClient(node.address("rest"), token, None, tls=False)
        ours = _measure_delivery(
            client.address,
            token,
            node.process.pid,
            clients,
            count,
            lambda: client.post("node/cordon", {"reason": _REASON}),
        )
        node.stop()
    with subprocess.Popen(
        python_command("-m", "bench.api.events"),
        cwd=ROOT,
        env=child_environment(),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        bufsize=0,
    ) as server:
        assert server.stdin is not None
        assert server.stdout is not None
        address, write = server.stdout.readline().decode().strip(), server.stdin.write
        bare = _measure_delivery(address, "none", server.pid, clients, count, lambda: write(b"."))
    ratio = bare["cpu_us_per_message"] / ours["cpu_us_per_message"]
    return {"clients": clients, **ours, "ratio_to_bare": round(ratio, 2), "bare": bare}


def _measure_delivery(
    address: str, token: str, pid: int, clients: int, count: int, trigger: Callable[[], object]
) -> dict[str, float]:
    def trigger_events() -> None:
        for number in range(1, count + 1):
            trigger()
            time.sleep(max(0.0, began + number / EVENTS_PER_SECOND - time.monotonic()))

    with ExitStack() as stack:
        poll = stack.enter_context(select.epoll())
        streams = {}
        headers = [(b"authorization", f"Bearer {token}".encode())]
        for _ in range(clients):
            stream = stack.enter_context(
                socket.create_connection(split_address(address), _TIMEOUT_SECONDS)
            )
            protocol = WSConnection(ConnectionType.CLIENT)
            stream.sendall(protocol.send(Request(address, "/api/v1/events", extra_headers=headers)))
            streams[stream.fileno()] = stream, protocol
            poll.register(stream, select.EPOLLIN)
        for stream, protocol in streams.values():
            protocol.receive_data(answer := stream.recv(65536))
            if not isinstance(next(protocol.events(), None), AcceptConnection):
                raise BenchError(f"WebSocket handshake rejected: {answer!r}")
        began, before = time.monotonic(), cpu_seconds(pid)
        causing = stack.enter_context(ThreadPoolExecutor(1)).submit(trigger_events)
        delays: list[float] = []
        while len(delays) < clients * count:
            if time.monotonic() > began + count / EVENTS_PER_SECOND + _TIMEOUT_SECONDS:
                causing.result()
                raise BenchError(
                    f"timed out after receiving {len(delays)} of {clients * count} messages"
                )
            for descriptor, _ in poll.poll(1):
                stream, protocol = streams[descriptor]
                protocol.receive_data(stream.recv(65536))
                delays += [
                    time.time() - json.loads(message.data)["time"]
                    for message in protocol.events()
                    if isinstance(message, TextMessage)
                ]
            # Batch reads: waking a reader blocked in epoll costs the server CPU per message.
            time.sleep(0.001)
        causing.result()
        cpu, took = cpu_seconds(pid) - before, time.monotonic() - began
    delays.sort()
    return {
        "messages": len(delays),
        "p50_ms": round(1000 * percentile(delays, 0.5), 1),
        "p99_ms": round(1000 * percentile(delays, 0.99), 1),
        "cpu_us_per_message": round(1e6 * cpu / len(delays), 1),
        "cpu_share": round(cpu / took, 3),
    }


async def _serve_bare() -> None:
    """Serve with trio-websocket alone, broadcasting one message per byte on standard input."""
    texts: list[str] = []
    changed = trio.Event()

    async def stream_events(request: WebSocketRequest) -> None:
        connection, sent = await request.accept(), 0
        with suppress(ConnectionClosed):
            while True:
                if sent == len(texts):
                    await changed.wait()
                await connection.send_message(texts[sent])
                sent += 1

    async with trio.open_nursery() as nursery:
        server: Any = await nursery.start(serve_websocket, stream_events, "127.0.0.1", 0, None)
        print(f"127.0.0.1:{server.port}", flush=True)
        causes = trio.lowlevel.FdStream(0)
        while await causes.receive_some(1):
            texts.append(json.dumps({"time": time.time(), "data": 2 * _REASON}))
            changed.set()
            changed = trio.Event()
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    trio.run(_serve_bare)
