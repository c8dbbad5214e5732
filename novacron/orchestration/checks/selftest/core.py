"""Judges what the guests have found. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence, Set
from typing import Final, TypeVar

from novacron.placement.processors import BASE, LEVELS, features
from novacron.record import Record

UNTAGGED: Final = 0
CLOCK_TOLERANCE_SECONDS: Final = 1.0
_BASE_FLAGS: Final = ("aes", "cx16", "lahf_lm", "pni", "popcnt", "sse4_1", "sse4_2", "ssse3")
"""What :data:`BASE` adds to the first x86-64 CPUs, as Linux names it."""

T = TypeVar("T")


def ring(items: Sequence[T]) -> list[tuple[T, T]]:
    """Pair each item with the next, so that the work grows only with their number."""
    pairs = [*zip(items, [*items[1:], *items[:1]], strict=True)]
    return pairs if len(items) > 2 else pairs[: len(items) - 1]


def round_trip(items: Sequence[T]) -> list[T]:
    """Return the stops from the first item around the ring and back: each link, in each direction."""
    if len(items) < 2:
        return []
    around = [*items[1:], items[0]]
    return around if len(items) == 2 else [*around, *reversed(items)]


def lacking_flags(cpu_model: str, flags: Set[str]) -> list[str]:
    """Return what a guest with *cpu_model* must see among its CPU's *flags*, but does not."""
    promised = features(cpu_model).intersection(LEVELS[0])
    return sorted(promised.union(_BASE_FLAGS if cpu_model.startswith(BASE) else ()) - flags)


class ClockReading(Record):
    """A guest's monotonic clock, which it read between two times of the node's."""

    asked_at: float
    guest_seconds: float
    answered_at: float


def clock_jump(before: ClockReading, after: ClockReading, downtime_seconds: float) -> float:
    """Return by how much the guest's clock has gained, or lost beyond the downtime; 0 if it is right."""
    elapsed = after.guest_seconds - before.guest_seconds
    least = after.asked_at - before.answered_at - downtime_seconds
    most = after.answered_at - before.asked_at
    jump = elapsed - min(max(elapsed, least), most)
    return jump if abs(jump) > CLOCK_TOLERANCE_SECONDS else 0.0


Pair = tuple[str, str]
Survey = Mapping[Pair, Mapping[int, int]]
"""For each pair of hosts, the largest payload that came back in each VLAN that passed any."""


class FrameFault(Record):
    vlans: Sequence[int]
    hosts: Sequence[str]
    """Those that passed with nobody, while others did; or empty if no host stands out."""
    pairs: Sequence[Pair]
    largest_bytes: int
    """The smallest MTU of the pairs; 0 if no frame passed."""


def frame_faults(survey: Survey, vlans: Collection[int], mtu: int) -> list[FrameFault]:
    """Return what keeps full frames from passing, with the VLANs that fail alike taken together."""
    grouped: dict[tuple[tuple[Pair, ...], int], list[int]] = defaultdict(list)
    for vlan in sorted(vlans):
        sizes = {pair: found.get(vlan, 0) for pair, found in survey.items()}
        if cut := tuple(pair for pair, size in sizes.items() if not size):
            grouped[cut, 0].append(vlan)
        if narrow := tuple(pair for pair, size in sizes.items() if 0 < size < mtu):
            grouped[narrow, min(sizes[pair] for pair in narrow)].append(vlan)
    faults = []
    for (pairs, largest_bytes), ids in grouped.items():
        sound = {host for pair in survey if pair not in pairs for host in pair}
        suspects = sorted({host for pair in pairs for host in pair} - sound) if sound else []
        faults.append(FrameFault(ids, suspects, pairs, largest_bytes))
    return faults
