"""The processor model of guests: as much as every host has that it may ever move to."""

from __future__ import annotations

from collections.abc import Iterable, Set

BASE = "Westmere"
"""A model that x86 hosts of the last fifteen years support."""
_V3 = ("avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "abm", "movbe", "xsave")
_V4 = ("avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl")
LEVELS = ((*_V3, *_V4), _V3)
"""The levels of the x86-64 psABI, the highest first: what each adds to :data:`BASE`. Models of QEMU
would do for processors of one maker only: they name features that the others lack."""


def highest_model(hosts: Iterable[Set[str]]) -> str:
    """QEMU's name of the best processor that all *hosts* can run, from the features of each, as the kernel names
    them."""
    everywhere = set.intersection(*map(set, hosts), set[str](LEVELS[0]))
    for level in LEVELS:
        if everywhere.issuperset(level):
            return ",+".join((BASE, *level))
    return BASE


def features(model: str) -> frozenset[str]:
    """The features that *model* needs, as far as its name tells."""
    return frozenset(part[1:] for part in model.split(",") if part.startswith("+"))
