"""The NBD client against a server that it does not trust."""

import contextlib
import socket
import struct

import pytest
import trio

from novacron.vm.errors import VmError
from novacron.vm.storage.nbd import Export

HANDSHAKE = b"NBDMAGICIHAVEOPT\0\3" + struct.pack(">QH", 4096, 3)


@contextlib.contextmanager
def server_saying(said):
    """Yield a stream on which *said* is all that ever arrives."""
    ours, theirs = socket.socketpair()
    with theirs, trio.socket.from_stdlib_socket(ours) as connection:
        theirs.sendall(said)
        theirs.shutdown(socket.SHUT_WR)
        yield trio.SocketStream(connection)


def simple_reply(error=0):
    return struct.pack(">IIQ", 0x67446698, error, 0)


async def test_a_server_without_structured_replies_is_read():
    with server_saying(HANDSHAKE + simple_reply() + b"data") as stream:
        export = await Export.open_foreign(stream)
        assert (export.size_bytes, export.is_read_only) == (4096, True)
        assert await export.read(0, 4) == b"data"
        await export.wait_until_closed()


@pytest.mark.parametrize("opening", [Export.open_foreign, lambda stream: Export.open(stream, "")])
async def test_another_protocol_is_refused(opening):
    greeting = b"SSH-2.0-OpenSSH_9.2p1 Debian\r\n"
    with server_saying(greeting) as stream, pytest.raises(VmError, match="does not speak NBD"):
        await opening(stream)


async def test_a_foreign_server_cannot_announce_a_payload_of_its_own_length():
    chunk = struct.pack(">IHHQI", 0x668E33EF, 1, 1, 0, 2**32 - 1)
    with server_saying(HANDSHAKE + chunk) as stream:
        export = await Export.open_foreign(stream)
        with pytest.raises(VmError, match="does not speak NBD"):
            await export.read(0, 4)


@pytest.mark.parametrize("number", [5, 1 << 16, 2**32 - 1])
async def test_a_refused_read_is_no_data_and_keeps_the_servers_number(number):
    with server_saying(HANDSHAKE + simple_reply(number) + b"data") as stream:
        export = await Export.open_foreign(stream)
        with pytest.raises(VmError) as refusal:
            await export.read(0, 4)
    assert refusal.value.__cause__.errno == number


async def test_a_short_reply_is_no_data():
    with server_saying(HANDSHAKE + simple_reply() + b"da") as stream:
        export = await Export.open_foreign(stream)
        with pytest.raises(trio.BrokenResourceError):
            await export.read(0, 4)
