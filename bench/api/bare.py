"""A baseline server of h11 or h2 alone on Trio, which sends one fixed response.

Run as ``python -m bench.api.bare rest|grpc RESPONSE``. It has no routing, authentication, deadlines
or limits.
"""

from __future__ import annotations

import json
import sys
from contextlib import suppress
from typing import Any

import h11
import trio
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection

from novacron.api.grpc.messages import POOL, protobuf_class_for

_Version = protobuf_class_for(POOL.FindMessageTypeByName("novacron.v1.Version"))


def encode_grpc_frame(content: dict[str, Any]) -> bytes:
    data: bytes = _Version(**content).SerializeToString()
    return len(data).to_bytes(5) + data


async def _serve_rest(stream: trio.SocketStream, response: dict[str, Any]) -> None:
    http = h11.Connection(h11.SERVER)
    headers = [(name.encode(), value.encode()) for name, value in response["headers"]]
    while not isinstance(event := http.next_event(), h11.ConnectionClosed):
        if event is h11.NEED_DATA:
            http.receive_data(await stream.receive_some())
        elif isinstance(event, h11.EndOfMessage):
            body = json.dumps(response["content"], separators=(",", ":")).encode()
            parts = (
                h11.Response(status_code=200, headers=headers),
                h11.Data(body),
                h11.EndOfMessage(),
            )
            await stream.send_all(b"".join(http.send(part) or b"" for part in parts))
            http.start_next_cycle()


async def _serve_grpc(stream: trio.SocketStream, response: dict[str, Any]) -> None:
    http = H2Connection(H2Configuration(client_side=False))
    http.initiate_connection()
    headers = [(b":status", b"200"), (b"content-type", b"application/grpc")]
    async for data in stream:
        for event in http.receive_data(data):
            if isinstance(event, events.DataReceived):
                http.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            elif isinstance(event, events.StreamEnded):
                http.send_headers(event.stream_id, headers)
                http.send_data(event.stream_id, encode_grpc_frame(response["content"]))
                http.send_headers(event.stream_id, [(b"grpc-status", b"0")], end_stream=True)
        await stream.send_all(http.data_to_send())


async def _serve(protocol: str, response: dict[str, Any]) -> None:
    async def handle_connection(stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            await (_serve_rest if protocol == "rest" else _serve_grpc)(stream, response)

    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    print(f"127.0.0.1:{listeners[0].socket.getsockname()[1]}", flush=True)
    await trio.serve_listeners(handle_connection, listeners)


if __name__ == "__main__":
    trio.run(_serve, sys.argv[1], json.loads(sys.argv[2]))
