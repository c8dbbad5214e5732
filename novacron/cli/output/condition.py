"""Formats the headlines, the condition and the storage of nodes, alike for ``status`` and ``nodes``."""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

from novacron.cli.output.manual_pages import see_lines
from novacron.cli.output.progress import format_size
from novacron.cli.output.tables import cell, table
from novacron.cli.times import format_time, parse_timestamp

if TYPE_CHECKING:
    from novacron import responses

_TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ")
MAX_CONSEQUENCES = 8


def format_headlines(headlines: Sequence[responses.Headline]) -> str:
    """Format what has happened, with local times, and then what to do about absent nodes."""
    lines = [
        line
        for one in headlines
        for line in (cell(_TIME.sub(_local_time, one["text"])), *_consequence_lines(one))
    ]
    # The remedies of the others stand with the reasons of their nodes.
    of_nodes = [one for one in headlines if one["code"].startswith(("node.", "network."))]
    advice = [one["remedy"] for one in of_nodes if one["remedy"]]
    below = [reason for one in headlines for reason in one.get("consequences", ())]
    advice += {
        one["remedy"]: None for one in below if one["severity"] == "critical" and one["remedy"]
    }
    for one in of_nodes:
        for vm in one["recoverable"][:1]:
            names = ", ".join(other["name"] for other in one["recoverable"])
            command = f"novacron vm recover {vm['name']} --on {vm['replica_node'] or 'NODE'}"
            advice.append(f"if {vm['node']} is off, recover {names}: {command} --node-is-off")
    return "\n".join([*lines, *(f"  do:  {cell(one)}" for one in advice), *see_lines(*advice)])


def _consequence_lines(headline: responses.Headline) -> list[str]:
    nodes: dict[str, list[str]] = {}
    for reason in headline.get("consequences", ()):
        nodes.setdefault(reason["text"], []).append(reason["node"])
    lines = [cell(f"on {', '.join(names)}: {text}") for text, names in nodes.items()]
    if len(lines) > MAX_CONSEQUENCES + 1:
        lines[MAX_CONSEQUENCES:] = [
            f"and {len(lines) - MAX_CONSEQUENCES} more; see `novacron nodes --json`"
        ]
    return [f"  - {line}" for line in lines]


def _local_time(stamp: re.Match[str]) -> str:
    """Format a time of day, with its date unless that is today."""
    local = format_time(parse_timestamp(stamp[0])) or stamp[0]
    return local.removeprefix(time.strftime("%Y-%m-%d "))


def headline_essence(headlines: Sequence[responses.Headline]) -> object:
    """Return what ``--watch`` counts as a change; free space and forecast times drift."""
    return [
        (
            one["code"],
            one["nodes"],
            not one["code"].endswith(".full") and _TIME.sub("", one["text"]),
        )
        for one in headlines
    ]


def without_consequences(
    node: str, condition: responses.NodeCondition, headlines: Sequence[responses.Headline]
) -> responses.NodeCondition:
    """Return the *condition* of *node* without the reasons that stand below the *headlines*."""
    below = {
        (one["node"], one["text"]) for line in headlines for one in line.get("consequences", ())
    }
    reasons = [one for one in condition["reasons"] if (node, one["text"]) not in below]
    return {**condition, "reasons": reasons}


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
