"""An outside client that sees when a guest does not answer, to a few milliseconds.

It uses UDP: over TCP a client would measure its retransmission timer, at least 200 ms.
"""

from __future__ import annotations

import contextlib
import ctypes
import itertools
import socket
import struct
import threading
from collections.abc import Iterator, Sequence

from bench.lab.netns import Namespace
from bench.network.cluster import CLIENT, wait_until
from novacron.units import MIB
from novacron.vm.networks.description import PORT_PREFIX

INTERVAL_SECONDS = 0.002
_SETTLE_SECONDS = 0.5
"""A silence that begins this long after the guest resumed still counts as the migration's."""
_ETH_P_ALL = 3
_SO_ATTACH_FILTER, _SO_RCVBUFFORCE, _SO_TIMESTAMPNS = 26, 33, 35
_TIMESPEC = struct.Struct("ll")


@contextlib.contextmanager
def probing(
    outside: Namespace, address: str, port: int, interval_seconds: float = INTERVAL_SECONDS
) -> Iterator[list[float]]:
    """Send datagrams to an echo server; the list grows by the kernel's time of each reply."""
    with outside.entered():
        probe = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    replies: list[float] = []
    done = threading.Event()

    def send_and_receive() -> None:
        while not done.wait(interval_seconds):
            with contextlib.suppress(OSError):
                probe.sendto(b"probe", (address, port))
            with contextlib.suppress(OSError):
                while True:
                    _, [(_, _, stamp)], _, _ = probe.recvmsg(64, 64)
                    seconds, nanoseconds = _TIMESPEC.unpack(stamp)
                    replies.append(seconds + nanoseconds / 1e9)

    with probe:
        probe.bind((CLIENT, 0))
        probe.setblocking(False)
        probe.setsockopt(socket.SOL_SOCKET, _SO_TIMESTAMPNS, 1)
        thread = threading.Thread(target=send_and_receive)
        thread.start()
        try:
            yield replies
        finally:
            done.set()
            thread.join()


@contextlib.contextmanager
def deliveries(host: Namespace, port: int) -> Iterator[list[float]]:
    """After the block, the list has the time at which *host* gave each probe to a VM's tap."""
    # The tap does not exist yet, so listen on all interfaces, for IPv4 UDP to *port* alone.
    instructions = [(0x28, 0, 0, 12), (0x15, 0, 5, 0x0800), (0x30, 0, 0, 23), (0x15, 0, 3, 17)]
    instructions += [(0x28, 0, 0, 36), (0x15, 0, 1, port), (0x06, 0, 0, 64), (0x06, 0, 0, 0)]
    program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *i) for i in instructions))
    times: list[float] = []
    with host.entered():
        capture = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ETH_P_ALL))
    with capture:
        header = struct.pack("HP", len(instructions), ctypes.addressof(program))
        capture.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, header)
        capture.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 256 * MIB)
        capture.setsockopt(socket.SOL_SOCKET, _SO_TIMESTAMPNS, 1)
        capture.setblocking(False)
        yield times
        with contextlib.suppress(BlockingIOError):
            while True:
                _, control, _, (interface, _, kind, _, _) = capture.recvmsg(64, 64)
                if interface.startswith(PORT_PREFIX) and kind == socket.PACKET_OUTGOING:
                    seconds, nanoseconds = _TIMESPEC.unpack(control[0][2])
                    times.append(seconds + nanoseconds / 1e9)


def wait_for_replies(replies: Sequence[float]) -> None:
    wait_until(lambda: len(replies) > 20, "replies to the probe", 0.02)


def gap_figures(replies: Sequence[float], stopped: float, resumed: float) -> dict[str, float]:
    """Wait for the running probe to settle; return the gap and the downtime in milliseconds."""
    end = resumed + _SETTLE_SECONDS
    wait_until(lambda: replies[-1] > end, "replies after the migration", 0.02)
    gap = longest_silence(list(replies), stopped, end)
    return {
        "gap_ms": gap * 1000,
        "downtime_ms": (resumed - stopped) * 1000,
        "gap_over_downtime_ms": (gap - (resumed - stopped)) * 1000,
    }


def longest_silence(replies: Sequence[float], begin: float, end: float) -> float:
    """Return the longest time between two replies that overlaps the period from *begin* to *end*."""
    pairs = itertools.pairwise(replies)
    return max(later - earlier for earlier, later in pairs if later > begin and earlier < end)
