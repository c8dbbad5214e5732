"""Formats the condition and the storage of nodes, alike for ``status`` and ``nodes``."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from novacron.cli.output.manual_pages import see_lines
from novacron.cli.output.progress import format_size
from novacron.cli.output.tables import cell, table

if TYPE_CHECKING:
    from novacron import responses


def format_reasons(conditions: Sequence[tuple[str, responses.NodeCondition]]) -> str:
    """Format the reasons of each (node name, condition). An empty name is left out."""
    lines = []
    for node, condition in conditions:
        for reason in condition["reasons"]:
            where = f" on {cell(node)}" if node else ""
            lines.append(f"{cell(reason['severity'])}{where}: {cell(reason['text'])}")
            if reason["remedy"]:
                lines.append(f"  do:  {cell(reason['remedy'])}")
            lines += see_lines(reason["text"], reason["remedy"] or "")
    return "\n".join(lines)


def format_storage(conditions: Sequence[tuple[str, responses.NodeCondition]]) -> str:
    """Format a table of each node's data directory and pools. An empty name is left out."""
    rows = [
        [node, _storage_name(one), *_space_cells(one)]
        for node, condition in conditions
        for one in condition["storage"]
    ]
    first = 0 if any(node for node, _ in conditions) else 1
    columns = ("node", "storage", "size", "used", "free", "use")
    return table(columns[first:], [row[first:] for row in rows]) if rows else ""


def without_space(condition: responses.NodeCondition | None) -> object:
    """Return what ``--watch`` counts as a change; free space changes all the time."""
    return condition and [
        (one["code"], None if one["code"].endswith((".full", ".filling")) else one["text"])
        for one in condition["reasons"]
    ]


def _storage_name(store: responses.StorageUse) -> str:
    if store["kind"] == "data":
        return "data directory"
    return f"{'shared pool' if store['shared'] else 'pool'} {store['name']}"


def _space_cells(store: responses.StorageUse) -> list[str | None]:
    size, used, free = store["size_bytes"], store["used_bytes"], store["free_bytes"]
    if not size or used is None or free is None:
        return [None] * 4
    return [*map(format_size, (size, used, free)), f"{used / size:.0%}"]
