"""Compares a guest's rates with its host's. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from statistics import median
from typing import TYPE_CHECKING, Final, Literal

from novacron.orchestration.checks.selftest.loads import Load
from novacron.parsing.text import format_size
from novacron.record import Record

if TYPE_CHECKING:
    from novacron import responses

Rates = Mapping[str, Sequence[float]]
"""By load, one for each round."""
Unit = Literal["steps", "bytes", "reads", "requests", "bits"]


class Figure(Record):
    load: Load
    label: str
    """Tells it from the other figure of its subject, if there is one."""
    unit: Unit


class Subject(Record):
    """One line of the result."""

    check: responses.CheckName
    figures: Sequence[Figure]
    least_ratio: float
    """Below this, a guest loses more than virtualization must cost."""


CPU: Final = Subject("cpu-speed", [Figure("cpu", "", "steps")], 0.85)
HASHING: Final = Subject("hashing", [Figure("hashing", "", "bytes")], 0.85)
MEMORY: Final = Subject(
    "memory",
    [Figure("memory-copy", "copy", "bytes"), Figure("memory-random", "random", "reads")],
    0.7,
)
RANDOM_IO: Final = Subject(
    "random-io",
    [Figure("random-read", "read", "requests"), Figure("random-write", "write", "requests")],
    0.5,
)
SEQUENTIAL_IO: Final = Subject(
    "sequential-io",
    [Figure("sequential-read", "read", "bytes"), Figure("sequential-write", "write", "bytes")],
    0.7,
)
NETWORK: Final = Subject("network-speed", [Figure("send", "", "bits")], 0.7)
LOOPBACK_NETWORK: Final = NETWORK._replace(least_ratio=0.2)
"""Within one host, whose loopback needs no NIC at either end."""


class Comparison(Record):
    summary: str
    figures: Mapping[str, float]
    has_gap: bool


def compare(subject: Subject, guest: Rates, host: Rates) -> Comparison:
    """A load that *host* lacks gets the guest's rate alone."""
    texts, figures, has_gap = [], {}, False
    for load, label, unit in subject.figures:
        key, scale = f"{label}_" if label else "", 8 if unit == "bits" else 1
        ours = figures[f"{key}guest_{unit}_per_second"] = median(guest[load]) * scale
        text = _format_rate(ours, unit)
        if theirs := median(host.get(load) or [0]) * scale:
            figures[f"{key}host_{unit}_per_second"] = theirs
            # As it is printed, so that the verdict never contradicts the figure.
            percent = round(100 * ours / theirs)
            figures[f"{key}ratio"] = round(ours / theirs, 3)
            has_gap |= percent < round(100 * subject.least_ratio)
            text = f"{percent} % ({text} of {_format_rate(theirs, unit)})"
        texts.append(f"{label} {text}".strip())
    return Comparison(", ".join(texts), figures, has_gap)


def _format_rate(rate: float, unit: Unit) -> str:
    if unit == "bytes":
        return f"{format_size(round(rate))}/s"
    if unit == "requests":
        return f"{rate:,.0f} IOPS"
    if unit == "bits":
        return f"{rate / 1e9:.2f} Gbit/s" if rate >= 1e9 else f"{rate / 1e6:.0f} Mbit/s"
    return f"{rate / 1e6:.1f} million {unit}/s"
