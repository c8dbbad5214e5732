"""The VLAN ids that a NIC carries tagged, as users write them: ``10,20-29``."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

Trunk = tuple[tuple[int, int], ...]
"""The first and last id of each range. Empty for a NIC that is no trunk."""

MAX_VLAN: Final = 4094
MAX_TRUNK_CHARACTERS: Final = 1000
_RANGE: Final = re.compile(r"([0-9]+)(?:-([0-9]+))?")


def parse_trunk(text: str) -> Trunk:
    """Parse ids and ranges, ``all`` or ``none``. Raises ValueError."""
    if len(text) > MAX_TRUNK_CHARACTERS:
        raise ValueError(f"the list has over {MAX_TRUNK_CHARACTERS} characters; use ranges")
    typed = re.sub(r"\s*[-\N{EN DASH}]\s*", "-", text.strip().lower())
    if typed in ("none", "all"):
        return () if typed == "none" else ((1, MAX_VLAN),)
    ids: set[int] = set()
    for word in re.findall(r"[^,;\s]+", typed):
        if (match := _RANGE.fullmatch(word)) is None:
            raise ValueError(f"{word!r} is no VLAN id or range; use for example 10,20-29")
        first, last = int(match[1]), int(match[2] or match[1])
        if first > last:
            raise ValueError(f"the range {word} is reversed; use {last}-{first}")
        if first < 1 or last > MAX_VLAN:
            raise ValueError(f"{word} is out of range: VLAN ids are 1 to {MAX_VLAN}")
        ids.update(range(first, last + 1))
    return ranges_of(ids)


def format_trunk(trunk: Trunk) -> str:
    return ",".join(str(first) if first == last else f"{first}-{last}" for first, last in trunk)


def normalize_trunk(text: str) -> str:
    """Return the shortest form of a list, which is empty for none. Raises ValueError."""
    return format_trunk(parse_trunk(text))


def without(trunk: Trunk, other: Trunk) -> Trunk:
    return ranges_of(ids_of(trunk) - ids_of(other))


def ids_of(trunk: Trunk) -> set[int]:
    return {id for first, last in trunk for id in range(max(first, 1), min(last, MAX_VLAN) + 1)}


def ranges_of(ids: Iterable[int]) -> Trunk:
    ranges: list[tuple[int, int]] = []
    for id in sorted(ids):
        continues = bool(ranges) and ranges[-1][1] == id - 1
        ranges.append((ranges.pop()[0] if continues else id, id))
    return tuple(ranges)
