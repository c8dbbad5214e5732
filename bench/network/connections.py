"""Long-lived TCP connections of guests, which stay silent until they are checked.

A connection can survive a migration if one end speaks first and break if the other does: whichever
packet comes first meets the filters and the NAT that have never seen the connection.
"""

from __future__ import annotations

import contextlib
import itertools
import socket
import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field

from bench.harness import BenchError
from bench.lab.netns import Namespace
from bench.network.cluster import CLIENT, DEADLINE_SECONDS, wait_until
from bench.network.guests import Guest

GUEST_PORTS = (7001, 7002)
"""Where a guest accepts connections; it must publish these, and admit its peer to the next two."""
PEER_PORTS = (7003, 7004)
_words = (f"word-{number}." for number in itertools.count())
_files = (f"/tmp/end-{number}" for number in itertools.count())


@dataclass(eq=False)
class GuestEnd:
    """An ``nc`` in a guest, which sends what is written to a FIFO and saves what it receives."""

    guest: Guest
    file: str = field(default_factory=lambda: next(_files))

    def start(self, arguments: str) -> GuestEnd:
        self.guest.run(
            f"mkfifo {self.file}.out; : >{self.file}.in; "
            f"nc {arguments} <>{self.file}.out >>{self.file}.in 2>&1 &"
        )
        return self


@dataclass(eq=False)
class OutsideEnd:
    stream: socket.socket
    received: str = ""


End = GuestEnd | OutsideEnd


@dataclass(eq=False)
class Connection:
    name: str
    first: End
    """The end that speaks first."""
    second: End


def _say(ends: Sequence[End], word: str) -> None:
    files = defaultdict(list)
    for end in ends:
        if isinstance(end, GuestEnd):
            files[end.guest].append(end.file)
        else:
            with contextlib.suppress(OSError):  # its peer then never hears the word
                end.stream.sendall(word.encode())
    for guest, names in files.items():
        # Opened for reading too, so that this does not block if nc has ended.
        guest.run("; ".join(f"echo {word} 1<>{name}.out" for name in names))


def _have_heard(ends: Sequence[End], word: str) -> list[End]:
    guests = {end.guest for end in ends if isinstance(end, GuestEnd)}
    files = "".join(guest.run(f"grep -lF {word} /tmp/end-*.in; true") for guest in guests)

    def has_heard(end: End) -> bool:
        if isinstance(end, GuestEnd):
            return f"{end.file}.in" in files
        with contextlib.suppress(OSError):
            end.received += end.stream.recv(4096, socket.MSG_DONTWAIT).decode()
        return word in end.received

    return [*filter(has_heard, ends)]


def _undelivered(ways: dict[End, End], timeout_seconds: float) -> list[End]:
    """Send a new word from each key to its value, and return the values that it did not reach."""
    word, waiting = next(_words), list(ways.values())
    _say(list(ways), word)
    deadline = time.monotonic() + timeout_seconds
    while True:
        heard = _have_heard(waiting, word)
        waiting = [end for end in waiting if end not in heard]
        if not waiting or time.monotonic() > deadline:
            return waiting
        time.sleep(0.05)


class Connections:
    """VM-to-VM, inbound and outbound connections of one guest; of each, one per first speaker."""

    def __init__(self) -> None:
        self.open: list[Connection] = []
        self.sources: set[str] = set()
        """The addresses from which the outside saw the guest connect."""
        self._sockets = contextlib.ExitStack()

    def close(self) -> None:
        self._sockets.close()

    def connect(self, guest: Guest, peer: Guest, outside: Namespace, published_at: str) -> None:
        """Open the connections of *guest*, whose ports are published at that address."""

        def listening(where: Guest, port: int) -> GuestEnd:
            end = GuestEnd(where).start(f"-l -p {port}")
            wait_until(lambda: f":{port} " in where.run("netstat -ltn"), f"a listener on {port}")
            return end

        for number, first in enumerate(("guest", "peer")):
            port, peer_port = GUEST_PORTS[number], PEER_PORTS[number]
            ends: dict[str, tuple[End, End]] = {}
            server = listening(guest, peer_port)
            ends["from a VM"] = server, GuestEnd(peer).start(f"{guest.name} {peer_port}")
            server = listening(peer, peer_port)
            ends["to a VM"] = GuestEnd(guest).start(f"{peer.name} {peer_port}"), server
            server = listening(guest, port)
            try:
                with outside.entered():
                    client = socket.create_connection(
                        (published_at, port), DEADLINE_SECONDS, (CLIENT, 0)
                    )
                    listener = socket.create_server((CLIENT, 0))
                ends["inbound"] = server, self._outside_end(client)
                with listener:
                    listener.settimeout(DEADLINE_SECONDS)
                    caller = GuestEnd(guest).start(f"{CLIENT} {listener.getsockname()[1]}")
                    accepted, (source, _) = listener.accept()
            except OSError as exc:
                raise BenchError(f"no connection between {guest.name} and outside: {exc}") from exc
            self.sources.add(source)
            ends["outbound"] = caller, self._outside_end(accepted)
            for kind, pair in ends.items():
                ordered = pair if first == "guest" else pair[::-1]
                self.open.append(Connection(f"{kind}, {first} first", *ordered))
        if lost := self.check(DEADLINE_SECONDS):
            raise BenchError(f"these connections never worked: {'; '.join(lost)}")

    def _outside_end(self, stream: socket.socket) -> OutsideEnd:
        stream.settimeout(None)
        return OutsideEnd(self._sockets.enter_context(stream))

    def check(self, timeout_seconds: float = 60.0) -> list[str]:
        """Send a word each way on all connections; forget and name those that fail."""
        silent = _undelivered({one.first: one.second for one in self.open}, timeout_seconds)
        replies = {one.second: one.first for one in self.open if one.second not in silent}
        silent += _undelivered(replies, timeout_seconds)
        lost = [one for one in self.open if one.first in silent or one.second in silent]
        self.open = [one for one in self.open if one not in lost]
        return [one.name for one in lost]
