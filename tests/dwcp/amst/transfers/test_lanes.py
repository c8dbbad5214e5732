"""Byte streams with attached sockets, compression, lanes and whole buffers."""

from __future__ import annotations

import math
import os
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from novacron._native.ffi import NativeClosedError
from novacron.config.schema import DwcpSettings
from novacron.dwcp.amst.links.supervisor import IDLE
from novacron.dwcp.amst.transfers import byte_streams
from novacron.dwcp.amst.transfers.byte_streams import ByteStream
from novacron.dwcp.amst.transfers.context import TransferContext
from novacron.dwcp.amst.transfers.transfers import Transfers
from novacron.dwcp.errors import LinkLostError, StreamDeniedError, TransferRefusedError
from novacron.dwcp.link import LANES, Coding
from tests.dwcp.amst.sides import Side, sides
from tests.network.authority import Certificates
from tests.network.conftest import Node
from tests.waiting import until

MakeCertificates = Callable[[int], Certificates]
TEXT = b"".join(b"line %d of a disk\n" % number for number in range(60_000))


@asynccontextmanager
async def pair(
    directory: Path, certificates: MakeCertificates, *, older: bool = False
) -> AsyncIterator[SimpleNamespace]:
    """Two nodes with the C engine; an *older* second one does not offer lanes."""
    a, b = (Side(Node(number, certificates(number)), directory, "auto") for number in (1, 2))
    a.codecs = ("raw", "zstd", LANES)
    b.codecs = a.codecs[:-1] if older else a.codecs
    async with sides(a, b), trio.open_nursery() as nursery:
        await a.links.link_to(b.node.address)
        found = []
        for side in (a, b):
            data = directory / side.id
            data.mkdir()
            context = TransferContext(side.node.network, side.links, data, DwcpSettings(), 0)
            found.append(SimpleNamespace(id=side.id, transfers=Transfers(context)))
            await found[-1].transfers.start(nursery)
        yield SimpleNamespace(a=found[0], b=found[1])
        nursery.cancel_scope.cancel()


def socket_pair() -> tuple[trio.SocketStream, socket.socket]:
    ours, theirs = socket.socketpair()
    return trio.SocketStream(trio.socket.from_stdlib_socket(ours)), theirs


async def read_all(stream: trio.abc.ReceiveStream) -> bytes:
    return b"".join([bytes(chunk) async for chunk in stream])


async def say(stream: trio.SocketStream, data: bytes) -> None:
    await stream.send_all(data)
    await stream.send_eof()


@pytest.mark.parametrize("older", [False, True])
async def test_attached_sockets_carry_a_compressed_stream_unless_the_peer_is_older(
    tmp_path: Path, certificates: MakeCertificates, older: bool
) -> None:
    said = TEXT + bytes(2_000_001) + os.urandom(100_000)
    (client, near), (server, far) = socket_pair(), socket_pair()

    async def supply(peer: str) -> socket.socket:
        assert peer == nodes.a.id
        return far

    async with pair(tmp_path, certificates, older=older) as nodes, client, server:
        streams = nodes.a.transfers.streams
        streams._context.coding = Coding("fixed", "zstd", 1)
        nodes.b.transfers.streams.register("disk", ByteStream.wait_closed, attach=supply)
        assert await streams.supports_lanes(nodes.b.id) != older
        stream = await streams.open(nodes.b.id, "disk", compress=True, lane=1, attach=near)
        async with stream, trio.open_nursery() as nursery:
            nursery.start_soon(say, client, said)
            assert await read_all(server) == said
            await say(server, b"done")
            assert await read_all(client) == b"done"
            await stream.wait_closed()
        sent = (await streams._context.links.link_to(nodes.b.id)).statistics().counters
        assert sent.sent_bytes == len(said)
        assert sent.wire_sent_bytes > len(said) if older else sent.wire_sent_bytes < len(said) / 8
        if older:
            with pytest.raises(TransferRefusedError, match="lanes"):
                await streams.open(nodes.b.id, "disk", buffers=True)


async def test_a_stream_opens_although_the_peer_just_closes_the_idle_link(
    tmp_path: Path, certificates: MakeCertificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    (client, near), (server, far) = socket_pair(), socket_pair()

    async def supply(peer: str) -> socket.socket:
        return far

    async with pair(tmp_path, certificates) as nodes, client, server:
        links = nodes.b.transfers.streams._context.links
        idle = await links.link_to(nodes.a.id)

        def close_instead(id: bytes) -> None:
            del links.find
            idle.end(LinkLostError("the link was closed", why=IDLE))

        monkeypatch.setattr(byte_streams, "_CLOSE_NOTICE_SECONDS", math.inf)
        links.find = close_instead
        nodes.b.transfers.streams.register("disk", ByteStream.wait_closed, attach=supply)
        async with await nodes.a.transfers.streams.open(nodes.b.id, "disk", attach=near):
            await say(client, b"block")
            assert await read_all(server) == b"block"
            await say(server, b"done")
            assert await read_all(client) == b"done"
        assert await links.link_to(nodes.a.id) is not idle


async def test_an_attached_socket_is_closed_by_a_refusal_and_by_a_lost_link(
    tmp_path: Path, certificates: MakeCertificates
) -> None:
    async def refuse(peer: str) -> socket.socket:
        raise TransferRefusedError("no such disk")

    async with pair(tmp_path, certificates) as nodes:
        streams = nodes.a.transfers.streams
        nodes.b.transfers.streams.register("refused", ByteStream.wait_closed, attach=refuse)
        nodes.b.transfers.streams.register("silent", ByteStream.wait_closed)
        client, near = socket_pair()
        async with client:
            with pytest.raises(TransferRefusedError, match="no such disk"):
                await streams.open(nodes.b.id, "refused", attach=near)
            assert await read_all(client) == b""
        client, near = socket_pair()
        async with client, await streams.open(nodes.b.id, "silent", attach=near) as stream:
            streams._context.links.expel(nodes.b.id, TransferRefusedError("cut"))
            assert await read_all(client) == b""
            with pytest.raises(trio.BrokenResourceError):
                await stream.wait_closed()


async def test_each_lane_gets_a_connection_and_its_buffers_arrive_whole(
    tmp_path: Path, certificates: MakeCertificates
) -> None:
    said = [[os.urandom(size) for size in (1, 4097, 60_000 + lane, 20)] for lane in range(4)]
    heard: dict[int, list[bytes]] = {}

    async def collect(stream: ByteStream) -> None:
        buffers = iter(stream.buffers.get, b"")
        heard[stream.lane] = await trio.to_thread.run_sync(list, buffers)
        await stream.send_all(b"landed")

    async with pair(tmp_path, certificates) as nodes:
        streams = nodes.a.transfers.streams
        nodes.b.transfers.streams.register("pages", collect, buffers=True)
        with pytest.raises(StreamDeniedError):
            await streams.open(nodes.b.id, "pages")
        lanes = [await streams.open(nodes.b.id, "pages", lane=n, buffers=True) for n in range(4)]
        link = await streams._context.links.link_to(nodes.b.id)
        await until(lambda: sum(s.state == "open" for s in link.statistics().streams) >= 4)
        for stream, buffers in zip(lanes, said, strict=True):
            for buffer in buffers:
                await trio.to_thread.run_sync(stream.buffers.put, buffer)
            stream.buffers.finish()
            assert await read_all(stream) == b"landed"
        assert heard == dict(enumerate(said))
        carried = [s.sent_bytes for s in link.statistics().streams]
        assert carried[:4] == [sum(map(len, buffers)) for buffers in said]
        for stream in lanes:
            await stream.aclose()


@pytest.mark.parametrize("closing", ["sender", "receiver"])
async def test_closing_unfinished_buffers_is_an_error_at_the_other_end(
    tmp_path: Path, certificates: MakeCertificates, closing: str
) -> None:
    accepted: list[ByteStream] = []

    async def hold(stream: ByteStream) -> None:
        accepted.append(stream)
        await stream.wait_closed()

    def put_for_ever() -> None:
        while True:
            sender.buffers.put(bytes(65536))

    async with pair(tmp_path, certificates) as nodes:
        nodes.b.transfers.streams.register("pages", hold, buffers=True)
        async with await nodes.a.transfers.streams.open(
            nodes.b.id, "pages", buffers=True
        ) as sender:
            await until(lambda: bool(accepted))
            await (sender if closing == "sender" else accepted[0]).aclose()
            with pytest.raises(NativeClosedError):
                await trio.to_thread.run_sync(
                    accepted[0].buffers.get if closing == "sender" else put_for_ever
                )
