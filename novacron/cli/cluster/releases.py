"""Tells which nodes of a cluster still have to be upgraded."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING

from novacron.cli.output.tables import cell

if TYPE_CHECKING:
    from novacron import responses


def older_nodes_note(nodes: Sequence[responses.ClusterNode]) -> list[str]:
    """Return a line that names the nodes behind the cluster's newest release, if there are any."""
    known = [(node["name"], version) for node in nodes if (version := node.get("version"))]
    newest = max((version for _, version in known), key=_order, default="")
    older = [f"{cell(name)} ({cell(one)})" for name, one in known if _order(one) < _order(newest)]
    return [f"older than NovaCron {cell(newest)}: {', '.join(older)}"] if older else []


def _order(version: str) -> tuple[list[int], bool]:
    """A build on the way to a release, such as 0.4.0-dev, comes before it."""
    numbers = [int(number) for number in re.findall(r"\d{1,9}", version)]
    return numbers, not version.endswith("-dev")
