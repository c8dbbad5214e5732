"""Reads a TLS ClientHello (RFC 8446, 4.1.2) ahead of the handshake, to choose a certificate by it.

The ``ssl`` module's SNI callback sees only the name, and not what else the client offers. Nothing
is rejected here: OpenSSL gets every byte afterwards, and judges it.
"""

from __future__ import annotations

import trio

from novacron.record import Record

MAX_BYTES = 64 * 1024
"""With post-quantum key shares, a ClientHello has 2 KiB."""

_HANDSHAKE_RECORD = 22
_RECORD_HEAD_BYTES = 5
_MESSAGE_HEAD_BYTES = 4
_VERSION_AND_RANDOM_BYTES = 34
_SERVER_NAME, _ALPN, _SUPPORTED_VERSIONS = 0, 16, 43
_ONLY_TLS_1_3 = b"\x02\x03\x04"


class ClientHello(Record):
    """What a client asks for. The defaults stand for a message that cannot be parsed."""

    server_name: str = ""  # SNI; clients send none for an IP address.
    offers_alpn: bool = False
    offers_only_tls_1_3: bool = False


async def read_client_hello(stream: trio.abc.Stream) -> tuple[ClientHello, trio.abc.Stream]:
    """Return the ClientHello on *stream*, and a stream that delivers it again. Has no deadline."""
    received, message, position = bytearray(), bytearray(), 0

    async def receive_until(length: int) -> bool:
        while len(received) < length <= MAX_BYTES and (data := await stream.receive_some()):
            received.extend(data)
        return len(received) >= length

    # A message may be split over several records.
    while len(message) < _MESSAGE_HEAD_BYTES + int.from_bytes(message[1:_MESSAGE_HEAD_BYTES]):
        start = position + _RECORD_HEAD_BYTES
        if not await receive_until(start) or received[position] != _HANDSHAKE_RECORD:
            break
        position = start + int.from_bytes(received[start - 2 : start])
        if position == start or not await receive_until(position):
            break
        message += received[start:position]
    return _parse(bytes(message)), _RewoundStream(bytes(received), stream)


def _parse(message: bytes) -> ClientHello:
    try:
        rest = message[_MESSAGE_HEAD_BYTES + _VERSION_AND_RANDOM_BYTES :]
        for length_bytes in (1, 2, 1):  # The session id, cipher suites and compression methods.
            _, rest = _split_vector(rest, length_bytes)
        rest, _ = _split_vector(rest, 2)
        extensions: dict[int, bytes] = {}
        while rest:
            kind = int.from_bytes(rest[:2])
            extensions[kind], rest = _split_vector(rest[2:], 2)
        name = b""
        if _SERVER_NAME in extensions:
            # The list's length and the entry's type come first; there is only one entry.
            name, _ = _split_vector(extensions[_SERVER_NAME][3:], 2)
        only_tls_1_3 = extensions.get(_SUPPORTED_VERSIONS) == _ONLY_TLS_1_3
        return ClientHello(name.decode("ascii"), _ALPN in extensions, only_tls_1_3)
    except ValueError:
        return ClientHello()


def _split_vector(data: bytes, length_bytes: int) -> tuple[bytes, bytes]:
    """Return the length-prefixed field that *data* begins with, and what follows it."""
    end = length_bytes + int.from_bytes(data[:length_bytes])
    if end > len(data):
        raise ValueError("the field is truncated")
    return data[length_bytes:end], data[end:]


class _RewoundStream(trio.abc.Stream):
    """A stream that first delivers the bytes that were already read from it."""

    def __init__(self, received: bytes, stream: trio.abc.Stream) -> None:
        self._received = received
        self._stream = stream

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        if not self._received:
            return await self._stream.receive_some(max_bytes)
        await trio.lowlevel.checkpoint()
        data = self._received[:max_bytes]
        self._received = self._received[len(data) :]
        return data

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        await self._stream.aclose()
