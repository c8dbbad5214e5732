"""C functions that only the engine calls, made callable so that tests can compare them with others."""

from __future__ import annotations

import select
from collections.abc import Sequence
from typing import Any

from novacron._native.ffi import native, struct_to_record
from novacron._native.rdma import RdmaChannel
from novacron.dwcp.amst.links.wire import Ack, Frame

c = native()
ffi, lib = c.ffi, c.lib


def sized(data: Any) -> tuple[Any, int]:
    return ffi.from_buffer(data), len(data)


def room(size: int) -> Any:
    return ffi.new("uint8_t[]", size)


def write_header(header: Frame, seed: int) -> bytes:
    lib.nc_frame_write(ffi.new("struct nc_frame *", header._asdict()), seed, out := room(64))
    return bytes(out)


def read_header(data: bytes, seed: int, max_chunk: int) -> Frame:
    assert len(data) == 64
    return struct_to_record(
        Frame, c.result("struct nc_frame", "header", lib.nc_frame_read, data, seed, max_chunk)
    )


def write_ack(ack: Ack) -> bytes:
    lib.nc_frame_ack_write(ffi.new("struct nc_frame_ack *", ack._asdict()), out := room(32))
    return bytes(out)


def read_ack(data: bytes) -> Ack:
    assert len(data) == 32
    return struct_to_record(
        Ack, c.result("struct nc_frame_ack", "ack", lib.nc_frame_ack_read, data)
    )


def key(secret: bytes, context: bytes, *place: int) -> tuple[bytes, bytes]:
    """Key and iv of a direction, stream and epoch."""
    made = c.result("struct nc_frame_key", "key", lib.nc_frame_key, secret, context, *place)
    return bytes(made.key), bytes(made.iv)


def seed(secret: bytes, context: bytes) -> int:
    return c.result("uint32_t", "seed", lib.nc_frame_seed, secret, context)


def hkdf_extract(salt: bytes, material: bytes) -> bytes:
    c.call("secret", lib.nc_hkdf_extract, *sized(salt), *sized(material), out := room(32))
    return bytes(out)


def hkdf_expand(secret: bytes, info: bytes, size: int) -> bytes:
    c.call("cannot derive a key", lib.nc_hkdf_expand, secret, *sized(info), out := room(size), size)
    return bytes(out)


class Aead:
    def __init__(self, key: bytes, iv: bytes, *, seal: bool) -> None:
        self._aead = c.result("struct nc_aead *", "cipher", lib.nc_aead_open, key, iv, seal)

    def __enter__(self) -> Aead:
        return self

    def __exit__(self, *exception: object) -> None:
        lib.nc_aead_close(self._aead)

    def seal(self, sequence: int, aad: bytes, data: bytes) -> tuple[bytes, bytes]:
        return self._run(lib.nc_aead_seal, sequence, aad, data, tag := room(16)), bytes(tag)

    def unseal(self, sequence: int, aad: bytes, data: bytes, tag: bytes) -> bytes:
        return self._run(lib.nc_aead_unseal, sequence, aad, data, bytes(tag))

    def _run(self, function: Any, sequence: int, aad: bytes, data: bytes, tag: Any) -> bytes:
        out = room(len(data))
        c.call("frame", function, self._aead, sequence, *sized(aad), *sized(data), out, tag)
        return bytes(out)


def delta(content: bytes, base: bytes, *, capacity: int | None = None) -> bytes | None:
    out = room(len(base) + lib.NC_DELTA_SPARE if capacity is None else capacity)
    made = lib.nc_delta_encode(bytes(content), *sized(base), out, len(out))
    return bytes(out[0:made]) or None


def undelta(difference: bytes, base: Any, *, in_place: bool = False) -> bytearray:
    out = base if in_place else bytearray(len(base))
    c.call("delta", lib.nc_delta_decode, *sized(difference), ffi.from_buffer(base), *sized(out))
    return out


def send(channel: RdmaChannel, message: bytes) -> bool:
    """Write *message*, which fits a slot, to the other side; False if no slot is free."""
    data = lib.nc_rdma_channel_acquire(channel._pointer, slot := ffi.new("uint32_t *"))
    if data:
        ffi.memmove(data, message, len(message))
        c.call("cannot send", lib.nc_rdma_channel_post, channel._pointer, slot[0], len(message))
    return bool(data)


def poll(channel: RdmaChannel) -> tuple[list[bytes], bool]:
    """The messages that have arrived, and whether :func:`send` would find a slot."""
    what, pointer = "the RDMA channel failed", channel._pointer
    messages, count = ffi.new("struct nc_rdma_message[]", 64), ffi.new("size_t *")
    free = c.result("int", what, lib.nc_rdma_channel_poll, pointer, messages, len(messages), count)
    received = []
    for message in messages[0 : count[0]]:
        received.append(bytes(ffi.buffer(message.data, message.size)))
        c.call(what, lib.nc_rdma_channel_release, pointer, message.slot)
    return received, bool(free)


def receive(channel: RdmaChannel) -> list[bytes]:
    return poll(channel)[0]


def readable(channels: Sequence[RdmaChannel], seconds: float) -> list[RdmaChannel]:
    by_fd = {lib.nc_rdma_channel_fd(channel._pointer): channel for channel in channels}
    return [by_fd[fd] for fd in select.select(list(by_fd), [], [], seconds)[0]]
