"""The VM's state follows what QEMU has said last, whether in an answer or in an event."""

import json
import socket
from unittest.mock import Mock

import pytest
import trio

from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.qmp import QmpMonitor


@pytest.mark.parametrize(
    ("answer", "events", "state"),
    [("paused", ["RESUME"], "running"), ("running", ["STOP"], "paused"), ("paused", [], "paused")],
)
async def test_a_heartbeat_does_not_undo_an_event_that_follows_its_answer(
    tmp_path, answer, events, state
):
    guest = Guest("id", "web", Mock(), Mock(), tmp_path, Mock(), Mock())
    near, far = (trio.SocketStream(trio.socket.from_stdlib_socket(s)) for s in socket.socketpair())
    monitor = QmpMonitor(near, guest._handle_qmp_event)
    async with far, trio.open_nursery() as listening:
        listening.start_soon(monitor.listen)
        async with trio.open_nursery() as polling:
            polling.start_soon(guest._poll_qemu_run_state, monitor)
            reply = {"id": json.loads(await far.receive_some())["id"], "return": {"status": answer}}
            # A busy node reads both at once.
            messages = [reply, *({"event": name} for name in events)]
            await far.send_all("".join(f"{json.dumps(one)}\n" for one in messages).encode())
        listening.cancel_scope.cancel()
    assert guest.state == state
