"""Reading a ClientHello loses no byte, however it arrives and whatever it is."""

from __future__ import annotations

import ssl
from contextlib import suppress

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from novacron.http import client_hello
from novacron.http.client_hello import ClientHello, read_client_hello


def hello_of(name: str, *, alpn: bool = False, only_1_3: bool = False) -> bytes:
    context, sent = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.MemoryBIO()
    if alpn:
        context.set_alpn_protocols(["h2"])
    if only_1_3:
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname=name).do_handshake()
    return sent.read()


async def read(data: bytes, segment_bytes: int = 4096) -> ClientHello:
    client, server = trio.testing.lockstep_stream_pair()

    async def send() -> None:
        for start in range(0, len(data), segment_bytes):
            await client.send_all(data[start : start + segment_bytes])
        await client.aclose()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send)
        hello, stream = await read_client_hello(server)
        assert b"".join([part async for part in stream]) == data
    return hello


async def test_the_name_and_the_offers_are_read() -> None:
    assert await read(hello_of("a.example", alpn=True)) == ClientHello("a.example", True, False)
    assert await read(hello_of("192.0.2.1", only_1_3=True)) == ClientHello("", False, True)


async def test_a_hello_may_be_split_over_records_and_segments() -> None:
    message = hello_of("a.example")[5:]
    parts = [message[:2], message[2:100], message[100:]]
    records = b"".join(b"\x16\x03\x01" + len(part).to_bytes(2) + part for part in parts)
    assert (await read(records, segment_bytes=3)).server_name == "a.example"


@pytest.mark.parametrize(
    "data",
    [b"", b"GET / HTTP/1.1\r\n\r\n", b"\x16\x03\x01\x00\x00" * 3, b"\x16\x03\x01\x02\x00\x01"],
)
async def test_anything_else_asks_for_no_name(data: bytes) -> None:
    assert await read(data) == ClientHello()


async def test_no_more_than_the_limit_is_awaited() -> None:
    client, server = trio.testing.memory_stream_pair()
    record = b"\x16\x03\x01\x40\x00" + b"\xff" * 0x4000
    await client.send_all(record * (client_hello.MAX_BYTES // len(record) + 1))
    hello, _ = await read_client_hello(server)
    assert hello == ClientHello()


HELLO = hello_of("a.example", alpn=True)


@given(st.integers(0, len(HELLO)), st.binary(max_size=4))
def test_a_damaged_hello_is_passed_on_whole(position: int, damage: bytes) -> None:
    data = HELLO[:position] + damage + HELLO[position + 2 :]
    assert trio.run(read, data).server_name.encode() in data
