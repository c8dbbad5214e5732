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
        show,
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


def show(args: argparse.Namespace) -> int:
    answer = client_for(args).get("mode")
    args.essence = _watch_key(answer)
    print(as_json(answer) if args.json else _format_mode(answer))
    return 0


def _watch_key(answer: Mapping[str, Any]) -> tuple[Any, ...]:
    """Return the fields whose change makes ``--watch`` print the response again."""
    paths = sorted((str(p.get("peer")), str(p.get("mode"))) for p in items_of(answer, "paths"))
    return answer.get("mode"), answer.get("measured"), paths


def _format_mode(answer: Mapping[str, Any]) -> str:
    how = "forced" if answer.get("forced") else ""
    if not answer.get("measured"):
        how = f"{how}, unmeasured" if how else "unmeasured"
    since = answer.get("seconds")
    lines = [
        f"{cell(answer.get('mode'))}{f' ({how})' if how else ''}"
        + (f" for {format_seconds(since)}" if isinstance(since, int | float) else ""),
        f"  {cell(answer.get('why'))}",
    ]
    paths = items_of(answer, "paths")
    if not paths:
        lines.append("\nno paths to other nodes")
        return "\n".join(lines)
    columns = ("peer", "mode", "round_trip", "minimum", "jitter", "loss", "marked", "rate", "samples", "datacenter", "internet", "hybrid")  # fmt: skip
    least = ("samples", "minimum", "marked", "hybrid", "internet", "datacenter", "jitter")
    lines += ["", table(columns, [_path_row(path) for path in paths], optional=least), ""]
    lines += [f"{_short_peer_id(path)}: {cell(path.get('why'))}" for path in paths]
    return "\n".join(lines)


def _path_row(path: Mapping[str, Any]) -> list[Any]:
    scores = path.get("scores") or {}
    mode = "same host" if path.get("same_host") else path.get("mode") or "unmeasured"
    return [
        _short_peer_id(path),
        mode,
        _format_milliseconds(path.get("round_trip_seconds")),
        _format_milliseconds(path.get("round_trip_minimum_seconds")),
        _format_milliseconds(path.get("jitter_seconds")),
        _percent(path.get("loss")),
        _percent(path.get("ce_share")) if path.get("ecn") else "no ECN",
        f"{format_size(path['rate_bps'])}/s" if path.get("rate_bps") else None,
        path.get("samples"),
        *(_format_score(scores.get(name)) for name in ("datacenter", "internet", "hybrid")),
    ]


def _short_peer_id(path: Mapping[str, Any]) -> str:
    return cell(path.get("peer"))[:SHORT_ID_LENGTH]


def _format_milliseconds(value: Any) -> str | None:
    return f"{value * 1000:.3f} ms" if isinstance(value, int | float) else None


def _percent(value: Any) -> str | None:
    return f"{100 * value:.3g} %" if isinstance(value, int | float) else None


def _format_score(value: Any) -> str | None:
    return f"{value:.2f}" if isinstance(value, int | float) else None
