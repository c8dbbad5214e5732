"""An outside client that sees when a guest does not answer, to a few milliseconds.

It uses UDP: over TCP a client would measure its retransmission timer, at least 200 ms.
"""

from __future__ import annotations

import contextlib
import itertools
import socket
import struct
import threading
from collections.abc import Iterator, Sequence

from bench.lab.netns import Namespace
from bench.network.cluster import CLIENT

INTERVAL_SECONDS = 0.002
_SO_TIMESTAMPNS = 35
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


def longest_silence(replies: Sequence[float], begin: float, end: float) -> float:
    """Return the longest time between two replies that overlaps the period from *begin* to *end*."""
    pairs = itertools.pairwise(replies)
    return max(later - earlier for earlier, later in pairs if later > begin and earlier < end)
