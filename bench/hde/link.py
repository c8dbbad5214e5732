"""Links for the encoding benchmark: two rate-limited network namespaces, or loopback.

Some come twice: with all CPUs, and with half the CPU time for both ends.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from bench.amst.pair import default_threads
from bench.harness import BenchError
from bench.lab.netns import Lab, LabError, Namespace
from bench.lab.relay import wan
from bench.processes import find_program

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
    cpu_share: float = 1.0
    """The share of their usual CPU time that both ends get together."""

    def with_half_cpu(self) -> LinkKind:
        return replace(self, name=f"{self.name}, half CPU", cpu_share=0.5)


KINDS = (
    LinkKind("10 Mbit/s", 10e6, 6 * MIB, 8 * MIB, delay_ms=_DELAY_MS),
    LinkKind("100 Mbit/s", 100e6, 48 * MIB, 64 * MIB, delay_ms=_DELAY_MS),
    LinkKind("1 Gbit/s", 1e9, 256 * MIB, 1024 * MIB),
    LinkKind("loopback", None, 256 * MIB, 1024 * MIB, streams=1, rounds=5),
)
KINDS_BY_OPTION = {
    "10m": KINDS[0],
    "100m": KINDS[1],
    "1g": KINDS[2],
    "loopback": KINDS[3],
    "100m-half": KINDS[1].with_half_cpu(),
    "1g-half": KINDS[2].with_half_cpu(),
}


@dataclass(frozen=True, slots=True)
class OpenLink:
    """An open link: the receiver's address and each end's namespace (None: the current one)."""

    kind: LinkKind
    host: str = "127.0.0.1"
    a: Namespace | None = field(default=None)
    b: Namespace | None = field(default=None)
    cpus: tuple[int, ...] = ()
    """The only CPUs on which both ends may run; empty means all."""

    def prefix(self, end: Namespace | None) -> list[str]:
        return ([] if end is None else end.command([])) + self.cpu_prefix()

    def cpu_prefix(self) -> list[str]:
        if not self.cpus:
            return []
        return [find_program("taskset", "util-linux"), "-c", ",".join(map(str, self.cpus))]


def choose_cpus(share: float) -> tuple[int, ...]:
    """Return *share* of the CPUs that both ends' threads can fill, or raise BenchError.

    Fewer CPUs slow down every millisecond alike, and the kernel's work on the packets too. A
    cgroup's quota would let a short transfer run at full speed. The ends keep all their threads,
    like a node whose guests take the other CPUs.
    """
    if share >= 1:
        return ()
    usable = sorted(os.sched_getaffinity(0))[-2 * default_threads() :]
    count = int(len(usable) * share)
    if count == 0:
        raise BenchError("halving the CPU time needs at least two CPUs")
    return tuple(usable[-count:])


@contextlib.contextmanager
def enter_namespace(end: Namespace | None) -> Iterator[None]:
    """Create the block's sockets in the network namespace *end*."""
    with contextlib.nullcontext() if end is None else end.entered():
        yield


@contextlib.contextmanager
def emulate_link(kind: LinkKind) -> Iterator[OpenLink]:
    """Set up a link of *kind* for the block; raise BenchError if privileges or tools are missing."""
    cpus = choose_cpus(kind.cpu_share)
    if kind.rate_bps is None:
        yield OpenLink(kind, cpus=cpus)
        return
    with contextlib.ExitStack() as stack:
        try:
            place = (
                _open_relayed_link(stack, kind) if kind.delay_ms else _open_veth_link(stack, kind)
            )
        except LabError as exc:
            raise BenchError(str(exc)) from exc
        yield replace(place, cpus=cpus)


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
