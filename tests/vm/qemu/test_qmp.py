"""Commands reach QEMU whole, whatever becomes of whoever sends them."""

import json
import os
import socket
import time

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from novacron.vm.errors import VmUnresponsiveError
from novacron.vm.qemu.processes import Activity
from novacron.vm.qemu.qmp import UNSOLICITED_PER_SECOND, QmpMonitor


def connected():
    near, far = socket.socketpair()
    return QmpMonitor(trio.SocketStream(trio.socket.from_stdlib_socket(near)), print), far


async def test_a_descriptor_comes_with_its_whole_command(autojump_clock):
    monitor, qemu = connected()
    with qemu, open(os.devnull) as file:
        with pytest.raises(VmUnresponsiveError):
            await monitor.execute("getfd", {"fdname": "x"}, descriptor=file.fileno(), within=0.1)
        data, descriptors, _, _ = socket.recv_fds(qemu, 65536, 1)
        assert json.loads(data)["execute"] == "getfd"
        os.close(descriptors[0])
        assert not monitor.closed
        monitor.close()


async def test_one_that_is_cut_off_in_the_middle_confuses_no_other(autojump_clock):
    monitor, qemu = connected()
    with qemu:
        # More than the socket takes while nobody reads it.
        with pytest.raises(VmUnresponsiveError):
            await monitor.execute("long", {"text": "x" * 10_000_000}, within=0.1)
        assert monitor.closed
        with pytest.raises(VmUnresponsiveError, match="connection closed"):
            await monitor.execute("query-status")


@pytest.mark.parametrize("line", [b"7", b"[" * 90_000, b"\xff"], ids=["number", "deep", "binary"])
async def test_a_message_that_is_no_object_ends_the_connection(line):
    monitor, qemu = connected()
    with qemu:
        qemu.sendall(b'{"id": []}\n{"event": 7}\n' + line + b"\n")
        await monitor.listen()
        assert monitor.closed


async def test_a_flood_of_events_is_read_at_a_bounded_rate(autojump_clock):
    near, qemu = socket.socketpair()
    times = []
    stream = trio.SocketStream(trio.socket.from_stdlib_socket(near))
    with qemu:
        qemu.sendall(b'{"event":"STOP"}\n' * 3 * UNSOLICITED_PER_SECOND)
    await QmpMonitor(stream, lambda *event: times.append(trio.current_time())).listen()
    assert len(times) == 3 * UNSOLICITED_PER_SECOND
    assert times.count(times[0]) <= UNSOLICITED_PER_SECOND


@pytest.mark.parametrize(
    ("seconds", "age_seconds"),
    [(997, 2.75), (1001, 0), (1, 0), (-(10**400), 0), ("997", 0)],
    ids=["past", "future", "clock set", "huge", "text"],
)
async def test_an_event_is_dated_by_its_timestamp_if_that_is_plausible(
    seconds, age_seconds, monkeypatch, autojump_clock
):
    monkeypatch.setattr(time, "time_ns", lambda: 1000 * 10**9)
    near, qemu = socket.socketpair()
    with qemu:
        event = {"event": "STOP", "timestamp": {"seconds": seconds, "microseconds": 250_000}}
        qemu.sendall(json.dumps(event).encode() + b"\n")
    ages = []
    stream = trio.SocketStream(trio.socket.from_stdlib_socket(near))
    await QmpMonitor(stream, lambda name, data, at: ages.append(trio.current_time() - at)).listen()
    assert ages == [pytest.approx(age_seconds)]


@pytest.mark.parametrize(
    "sample", [None, lambda: Activity(0, False)], ids=["fixed timeout", "while active"]
)
async def test_a_stall_of_the_node_is_no_timeout(sample, mock_clock):
    monitor, qemu = connected()

    async def respond_after_stall():
        await wait_all_tasks_blocked()
        mock_clock.jump(7200)
        await wait_all_tasks_blocked()
        qemu.sendall(b'{"id": 1, "return": "running"}\n')

    with qemu:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(monitor.listen)
            nursery.start_soon(respond_after_stall)
            assert await monitor.execute("query-status", sample=sample) == "running"
            nursery.cancel_scope.cancel()
