"""Worker process that takes one sample for ``python -m bench state``: JSON in, JSON out.

The bare client sends a minimal put to etcd's gateway, with no timeout, retry or outcome check.
"""

from __future__ import annotations

import json
import sys
from base64 import b64encode
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import trio

from bench.harness import percentile
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.etcd.connection import Address
from novacron.cluster.state.etcd.engine import EtcdEngine, init_state
from novacron.cluster.state.etcd.member import Member
from novacron.system.unix_sockets import connect

_WARM_UP_SECONDS = 0.5

Put = Callable[[str, bytes], Awaitable[object]]


class BareClient:
    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream

    async def put(self, key: str, value: bytes) -> object:
        body = json.dumps(
            {"key": b64encode(key.encode()).decode(), "value": b64encode(value).decode()}
        ).encode()
        head = f"POST /v3/kv/put HTTP/1.1\r\nHost: etcd\r\nContent-Length: {len(body)}\r\n\r\n"
        await self._stream.send_all(head.encode() + body)
        response = b""
        while b"\r\n\r\n" not in response:
            response += await self._stream.receive_some(65536)
        headers, _, rest = response.partition(b"\r\n\r\n")
        length = int(headers.lower().partition(b"content-length:")[2].split(b"\r\n")[0])
        while len(rest) < length:
            rest += await self._stream.receive_some(65536)
        return json.loads(rest)


async def sample(request: dict[str, Any]) -> dict[str, float]:
    times: list[float] = []
    begin = trio.current_time() + _WARM_UP_SECONDS
    end = begin + request["seconds"]
    value = b"x" * request["bytes"]

    async def write(number: int, put: Put) -> None:
        while (before := trio.current_time()) < end:
            await put(f"bench/{number}", value)
            if before >= begin:
                times.append(trio.current_time() - before)

    async with trio.open_nursery() as nursery:
        if request["subject"] == "bare":
            path = Path(request["members"][0].removeprefix("unix:"))
            for number in range(request["writers"]):
                nursery.start_soon(write, number, BareClient(await connect(path)).put)
        else:
            engines = [EtcdEngine(Member(Address(url))) for url in request["members"]]
            await init_state(engines[0].member)
            store = StateClient("bench", lambda: engines)
            for number in range(request["writers"]):
                nursery.start_soon(write, number, store.put)
    return {
        "rate": len(times) / request["seconds"],
        "p50_ms": 1000 * percentile(times, 0.5),
        "p99_ms": 1000 * percentile(times, 0.99),
    }


if __name__ == "__main__":
    print(json.dumps(trio.run(sample, json.load(sys.stdin))))
