"""Links for the encoding benchmark: two rate-limited network namespaces, or loopback."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass, field

from bench.harness import BenchError
from bench.lab.netns import Lab, LabError, Namespace
from bench.lab.relay import wan

MIB = 1 << 20
_DELAY_MS = 1.0
"""One-way delay, added by the relay. The relay costs 0.1 core at 10 Mbit/s and 0.3 at 100; at 1
Gbit/s it would starve the encoder, so that link is a shaped veth pair."""
_QUEUE_SECONDS = 0.02
"""Queue depth of the shaped 1 Gbit/s link."""


@dataclass(frozen=True, slots=True)
class LinkKind:
    name: str
    rate_bps: float | None
    """None means unlimited loopback."""
    size: int
    """Data set size in bytes, chosen so that an unencoded transfer takes a few seconds at most."""
    phases_size: int
    delay_ms: float = 0.0
    streams: int = 4
    """A node's initial stream count for this kind of link."""
    rounds: int = 3
    """Minimum rounds."""


KINDS = (
    LinkKind("10 Mbit/s", 10e6, 6 * MIB, 8 * MIB, delay_ms=_DELAY_MS),
    LinkKind("100 Mbit/s", 100e6, 48 * MIB, 64 * MIB, delay_ms=_DELAY_MS),
    LinkKind("1 Gbit/s", 1e9, 256 * MIB, 1024 * MIB),
    LinkKind("loopback", None, 256 * MIB, 1024 * MIB, streams=1, rounds=5),
)
KINDS_BY_OPTION = {"10m": KINDS[0], "100m": KINDS[1], "1g": KINDS[2], "loopback": KINDS[3]}


@dataclass(frozen=True, slots=True)
class OpenLink:
    """An open link: the receiver's address and each end's namespace (None: the current one)."""

    kind: LinkKind
    host: str = "127.0.0.1"
    a: Namespace | None = field(default=None)
    b: Namespace | None = field(default=None)

    def prefix(self, end: Namespace | None) -> list[str]:
        return [] if end is None else end.command([])


@contextlib.contextmanager
def enter_namespace(end: Namespace | None) -> Iterator[None]:
    """Create the block's sockets in the network namespace *end*."""
    with contextlib.nullcontext() if end is None else end.entered():
        yield


@contextlib.contextmanager
def emulate_link(kind: LinkKind) -> Iterator[OpenLink]:
    """Set up a link of *kind* for the block; raise BenchError if privileges or tools are missing."""
    if kind.rate_bps is None:
        yield OpenLink(kind)
        return
    with contextlib.ExitStack() as stack:
        try:
            place = (
                _open_relayed_link(stack, kind) if kind.delay_ms else _open_veth_link(stack, kind)
            )
        except LabError as exc:
            raise BenchError(str(exc)) from exc
        yield place


def _open_relayed_link(stack: contextlib.ExitStack, kind: LinkKind) -> OpenLink:
    path = stack.enter_context(wan(delay_ms=kind.delay_ms, rate_bps=kind.rate_bps))
    return OpenLink(kind, path.address_b, path.a, path.b)


def _open_veth_link(stack: contextlib.ExitStack, kind: LinkKind) -> OpenLink:
    assert kind.rate_bps is not None
    lab = stack.enter_context(Lab())
    a, b = lab.namespace("a"), lab.namespace("b")
    cable = lab.veth(a, b)
    cable.shape(kind.rate_bps, queue_bytes=int(kind.rate_bps / 8 * _QUEUE_SECONDS))
    return OpenLink(kind, cable.address_b, a, b)


def parse_kinds(words: str) -> tuple[LinkKind, ...]:
    """Parse comma-separated link names such as ``10m,1g``, or raise BenchError."""
    found = []
    for word in words.split(","):
        kind = KINDS_BY_OPTION.get(word.strip().lower())
        if kind is None:
            raise BenchError(f"unknown link {word!r}: expected one of {', '.join(KINDS_BY_OPTION)}")
        found.append(kind)
    return tuple(found)
