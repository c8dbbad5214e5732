"""Finds where a network has failed, from the peers that each node misses on it. Pure."""

from __future__ import annotations

import re
import sys
from collections import Counter
from collections.abc import Mapping
from typing import Final

ALL_NODES: Final = "all nodes"
"""What a node reports if it cannot listen on the network."""
_MORE: Final = re.compile(r" and (\d+) more$")


def locate_outages(reports: Mapping[str, str]) -> dict[str, tuple[str, ...]]:
    """Return the hosts at fault for each node's report, such as "node-a, node-c and 2 more".

    That is the one host with the most paths down, as after a pulled cable. If none stands out,
    as after the loss of a switch, it is all hosts that the reports mention.
    """
    named = {node: names_in(text) for node, text in reports.items()}
    paths = Counter(name for names in named.values() for name in names)
    for node, text in reports.items():
        more = int(found[1]) if (found := _MORE.search(text)) else 0
        own = sys.maxsize if text == ALL_NODES else len(named[node]) + more
        paths[node] = max(paths[node], own)
    if len(set(paths.values())) == 1:
        return dict.fromkeys(reports, tuple(sorted(paths)))
    return {node: (max([node, *names], key=paths.__getitem__),) for node, names in named.items()}


def names_in(report: str) -> list[str]:
    return [] if report == ALL_NODES else _MORE.sub("", report).split(", ")
