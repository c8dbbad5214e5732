"""A connection to a guest's port, and who ended it."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio
from trio.testing import open_stream_to_socket_listener

from novacron.vm.errors import VmUnresponsiveError
from novacron.vm.qemu.forward import GuestConnection


async def test_the_end_of_qemu_is_not_taken_for_the_guests_end_of_a_connection():
    [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener, await open_stream_to_socket_listener(listener) as stream:
        async with await listener.accept() as qemu:
            await qemu.send_all(b"row 1")
        guest = SimpleNamespace(name="db", execute=AsyncMock())
        connection = GuestConnection(guest, stream)
        assert await connection.receive_some() == b"row 1"
        assert await connection.receive_some() == b""
        guest.execute.side_effect = VmUnresponsiveError("it closed its monitor")
        with pytest.raises(VmUnresponsiveError, match="interrupted"):
            await connection.receive_some()
