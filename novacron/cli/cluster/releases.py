"""Tells which nodes of a cluster still have to be upgraded."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

from novacron.cli.output.tables import cell


def older_nodes_note(nodes: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return a line that names the nodes behind the cluster's newest release, if there are any."""
    known = [node for node in nodes if node.get("version")]
    newest = max((node["version"] for node in known), key=_numbers, default="")
    older = [
        f"{cell(node['name'])} ({cell(node['version'])})"
        for node in known
        if _numbers(node["version"]) < _numbers(newest)
    ]
    return [f"older than NovaCron {cell(newest)}: {', '.join(older)}"] if older else []


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d{1,9}", version)]
