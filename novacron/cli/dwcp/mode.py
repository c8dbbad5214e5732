"""``novacron mode``: the detected network mode and the measurements behind it."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from novacron.cli.calls import Call
from novacron.cli.command import CONNECTED_NODE, POLLED, Command
from novacron.cli.options import defaults
from novacron.cli.output.progress import SHORT_ID_LENGTH, format_seconds, format_size
from novacron.cli.output.tables import cell, table

if TYPE_CHECKING:
    from novacron import responses


def _watch_key(response: responses.ModeReport) -> object:
    """Return the fields whose change makes ``--watch`` print the response again."""
    paths = sorted((path["peer"], str(path["mode"])) for path in response.get("paths", ()))
    return response.get("mode"), response.get("measured"), paths


def _format_network_mode(args: argparse.Namespace, response: responses.ModeReport) -> str:
    """Format the node's network mode (datacenter, internet, hybrid) and its path measurements."""
    how = "forced" if response.get("forced") else ""
    if not response.get("measured"):
        how = f"{how}, unmeasured" if how else "unmeasured"
    since = response.get("seconds")
    lines = [
        f"{cell(response.get('mode'))}{f' ({how})' if how else ''}"
        + ("" if since is None else f" for {format_seconds(since)}"),
        f"  {cell(response.get('why'))}",
    ]
    if not (paths := response.get("paths")):
        return "\n".join([*lines, "\nno paths to other nodes"])
    columns = ("peer", "mode", "round_trip", "minimum", "jitter", "loss", "marked", "rate", "samples", "datacenter", "internet", "hybrid")  # fmt: skip
    optional = ("samples", "minimum", "marked", "hybrid", "internet", "datacenter", "jitter")
    rows = [[_short_peer_id(path), *_measurement_cells(path)] for path in paths]
    lines += ["", table(columns, rows, optional=optional), ""]
    lines += [f"{_short_peer_id(path)}: {cell(path['why'])}" for path in paths]
    return "\n".join(lines)


def _measurement_cells(path: Mapping[str, Any]) -> list[object]:
    """Format a path's mode, latency, loss and rate. The API does not promise these fields."""
    scores = path.get("scores") or {}
    return [
        "same host" if path.get("same_host") else path.get("mode") or "unmeasured",
        _format_milliseconds(path.get("round_trip_seconds")),
        _format_milliseconds(path.get("round_trip_minimum_seconds")),
        _format_milliseconds(path.get("jitter_seconds")),
        _format_percent(path.get("loss")),
        _format_percent(path.get("ce_share")) if path.get("ecn") else "no ECN",
        f"{format_size(path['rate_bps'])}/s" if path.get("rate_bps") else None,
        path.get("samples"),
        *(_format_mode_score(scores.get(name)) for name in ("datacenter", "internet", "hybrid")),
    ]


def _short_peer_id(path: responses.PathMode) -> str:
    return cell(path["peer"])[:SHORT_ID_LENGTH]


def _format_milliseconds(value: Any) -> str | None:
    return f"{value * 1000:.3f} ms" if isinstance(value, int | float) else None


def _format_percent(value: Any) -> str | None:
    return f"{100 * value:.3g} %" if isinstance(value, int | float) else None


def _format_mode_score(value: Any) -> str | None:
    """Format how well a network path matches a network mode; None if it was not scored."""
    return f"{value:.2f}" if isinstance(value, int | float) else None


COMMANDS = [
    Command(
        "mode - Show the network mode and path measurements",
        "Show the node's network mode (datacenter, internet or hybrid), whether it was measured, and\nthe reason. Then list the path to each peer: round-trip time, jitter, loss, rate and the\nscore of each mode. Paths without measurements are marked unmeasured.",
        {
            "novacron mode": "",
            "novacron mode --watch": "print each mode change until Ctrl-C",
            "novacron mode --json | jq .mode": "for scripts",
        },
        Call("GET /mode", _format_network_mode, essence=_watch_key),
        defaults(history=True),
        reach=CONNECTED_NODE,
        watch=POLLED,
    )
]
