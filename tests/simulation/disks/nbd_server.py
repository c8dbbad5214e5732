"""Serves block nodes to the product's NBD client, as QEMU and qemu-nbd do."""

from __future__ import annotations

import contextlib
import errno
import struct
from dataclasses import dataclass, field
from functools import partial

import trio

from novacron.vm import nbd_wire as wire
from novacron.vm.storage import nbd
from tests.simulation.disks.layers import BLOCK_BYTES, BlockError
from tests.simulation.disks.nodes import Node, numbers_of

_HOLE_OF_ZEROS = 3


@dataclass
class Export:
    node: Node
    is_writable: bool
    id: str = ""
    streams: list = field(default_factory=list)

    def remove(self):
        for stream in self.streams:
            stream.socket.close()


async def serve(stream, exports):
    """Serve one connection until it ends. *exports* are by name."""
    with contextlib.suppress(trio.BrokenResourceError, trio.ClosedResourceError, BlockError):
        export, context = await _negotiate(stream, exports)
        export.streams.append(stream)
        while True:
            head = await nbd.receive_exactly(stream, wire.REQUEST.size)
            _, flags, command, cookie, offset, length = wire.REQUEST.unpack(head)
            data = await nbd.receive_exactly(stream, length) if command == wire.WRITE else None
            action = partial(_perform, export, context, flags, command, offset, length, data)
            try:
                kind, payload = await export.node.file.mount.request(action)
            except BlockError as exc:
                kind, payload = wire.ERROR_CHUNK, struct.pack(">IH", exc.errno, 0)
            head = wire.CHUNK.pack(wire.CHUNK_MAGIC, wire.LAST_CHUNK, kind, cookie)
            await stream.send_all(head + len(payload).to_bytes(4) + payload)
    await trio.aclose_forcefully(stream)


async def _negotiate(stream, exports):
    def reply(kind, data=b""):
        return wire.OPTION_REPLY.pack(wire.OPTION_REPLY_MAGIC, option, kind, len(data)) + data

    await stream.send_all(wire.GREETING + wire.FIXED_NEWSTYLE.to_bytes(2))
    await nbd.receive_exactly(stream, 4)
    context = ""
    while True:
        _, option, length = wire.OPTION.unpack(await nbd.receive_exactly(stream, wire.OPTION.size))
        data = await nbd.receive_exactly(stream, length)
        end = 4 + int.from_bytes(data[:4])
        if option == wire.SET_META_CONTEXT:
            context = data[end + 8 :].decode()
        if option != wire.GO:
            await stream.send_all(reply(wire.ACKNOWLEDGED))
        elif (export := exports.get(data[4:end].decode())) is None:
            await stream.send_all(reply(wire.UNKNOWN_EXPORT, b"export not present"))
        else:
            flags = wire.HAS_FLAGS | wire.READ_ONLY * (not export.is_writable)
            info = wire.INFO_EXPORT + wire.EXPORT.pack(export.node.size_bytes, flags)
            await stream.send_all(reply(wire.INFO, info) + reply(wire.ACKNOWLEDGED))
            return export, context


def _perform(export, context, flags, command, offset, length, data):
    node = export.node
    if command == wire.READ:
        return wire.DATA_CHUNK, offset.to_bytes(8) + node.read_range(offset, length)
    if command == wire.BLOCK_STATUS:
        extents = _extents(*_flags_of_blocks(node, context), offset, offset + length)
        chosen = extents[:1] if flags & wire.ONE_EXTENT else extents
        return wire.STATUS_CHUNK, bytes(4) + b"".join(wire.EXTENT.pack(*one) for one in chosen)
    if command != wire.FLUSH and not (export.is_writable and node.file.is_writable):
        raise BlockError.of(errno.EPERM)
    if command == wire.CACHE:
        node.copy_up(numbers_of(offset, length))
    elif command != wire.FLUSH:
        node.write_range(offset, length, data)
    return 0, b""


def _flags_of_blocks(node, context):
    """Return the flags of some blocks, and those of all others."""
    if context == nbd.DEPTH:
        return node.depths(), 0
    if context.startswith(nbd.BITMAP):
        return dict.fromkeys(node.bitmap(context.removeprefix(nbd.BITMAP)).blocks, nbd.DIRTY), 0
    return {number: 0 for number, block in node.blocks().items() if block}, _HOLE_OF_ZEROS


def _extents(flags, others, start, end):
    edges = {at * BLOCK_BYTES for number in flags for at in (number, number + 1)}
    found = []
    for edge in [*sorted(at for at in edges if start < at < end), end]:
        flag = flags.get(start // BLOCK_BYTES, others)
        if found and found[-1][1] == flag:
            found[-1][0] += edge - start
        else:
            found.append([edge - start, flag])
        start = edge
    return found
