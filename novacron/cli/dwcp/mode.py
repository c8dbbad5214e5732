"""``novacron mode``: the detected network mode and the measurements behind it."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from typing import Any

from novacron.cli.actions import add_client_options, add_node_action
from novacron.cli.client import client_for
from novacron.cli.node.status import items_of
from novacron.cli.output.progress import SHORT_ID_LENGTH, format_seconds, format_size
from novacron.cli.output.tables import as_json, cell, table
from novacron.cli.stored import Subparsers


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron mode`` command to the parser."""
    parser = add_node_action(
        subparsers,
        "mode",
        show_network_mode,
        "Show the network mode and path measurements",
        "Show the node's network mode (datacenter, internet or hybrid), whether it was measured, and\nthe reason. Then list the path to each peer: round-trip time, jitter, loss, rate and the\nscore of each mode. Paths without measurements are marked unmeasured.",
        [
            ("novacron mode", ""),
            ("novacron mode --watch", "print each mode change until Ctrl-C"),
            ("novacron mode --json | jq .mode", "for scripts"),
        ],
    )
    add_client_options(parser, forwardable=False)
    parser.set_defaults(history=True)


def show_network_mode(args: argparse.Namespace) -> int:
    response = client_for(args).get("mode")
    args.essence = _watch_key(response)
    print(as_json(response) if args.json else _format_network_mode(response))
    return 0


def _watch_key(response: Mapping[str, Any]) -> tuple[Any, ...]:
    """Return the fields whose change makes ``--watch`` print the response again."""
    paths = sorted((str(p.get("peer")), str(p.get("mode"))) for p in items_of(response, "paths"))
    return response.get("mode"), response.get("measured"), paths


def _format_network_mode(response: Mapping[str, Any]) -> str:
    """Format the node's network mode (datacenter, internet, hybrid) and its path measurements."""
    how = "forced" if response.get("forced") else ""
    if not response.get("measured"):
        how = f"{how}, unmeasured" if how else "unmeasured"
    since = response.get("seconds")
    lines = [
        f"{cell(response.get('mode'))}{f' ({how})' if how else ''}"
        + (f" for {format_seconds(since)}" if isinstance(since, int | float) else ""),
        f"  {cell(response.get('why'))}",
    ]
    paths = items_of(response, "paths")
    if not paths:
        lines.append("\nno paths to other nodes")
        return "\n".join(lines)
    columns = ("peer", "mode", "round_trip", "minimum", "jitter", "loss", "marked", "rate", "samples", "datacenter", "internet", "hybrid")  # fmt: skip
    optional = ("samples", "minimum", "marked", "hybrid", "internet", "datacenter", "jitter")
    lines += [
        "",
        table(columns, [_peer_path_table_row(path) for path in paths], optional=optional),
        "",
    ]
    lines += [f"{_short_peer_id(path)}: {cell(path.get('why'))}" for path in paths]
    return "\n".join(lines)


def _peer_path_table_row(path: Mapping[str, Any]) -> list[Any]:
    """Return a table row with the measured latency, loss and rate of the network path to a peer."""
    scores = path.get("scores") or {}
    mode = "same host" if path.get("same_host") else path.get("mode") or "unmeasured"
    return [
        _short_peer_id(path),
        mode,
        _format_milliseconds(path.get("round_trip_seconds")),
        _format_milliseconds(path.get("round_trip_minimum_seconds")),
        _format_milliseconds(path.get("jitter_seconds")),
        _format_percent(path.get("loss")),
        _format_percent(path.get("ce_share")) if path.get("ecn") else "no ECN",
        f"{format_size(path['rate_bps'])}/s" if path.get("rate_bps") else None,
        path.get("samples"),
        *(_format_mode_score(scores.get(name)) for name in ("datacenter", "internet", "hybrid")),
    ]


def _short_peer_id(path: Mapping[str, Any]) -> str:
    return cell(path.get("peer"))[:SHORT_ID_LENGTH]


def _format_milliseconds(value: Any) -> str | None:
    return f"{value * 1000:.3f} ms" if isinstance(value, int | float) else None


def _format_percent(value: Any) -> str | None:
    return f"{100 * value:.3g} %" if isinstance(value, int | float) else None


def _format_mode_score(value: Any) -> str | None:
    """Format how well a network path matches a network mode; None if it was not scored."""
    return f"{value:.2f}" if isinstance(value, int | float) else None
