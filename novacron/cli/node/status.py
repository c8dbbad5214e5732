"""Node queries: status, components, health, environment, peers and version."""

from __future__ import annotations

import argparse
import platform
from collections.abc import Mapping
from typing import Any

from novacron import __version__
from novacron.cli.actions import add_client_options, add_node_action
from novacron.cli.client import NodeNotRunningError, client_for
from novacron.cli.output.progress import format_seconds
from novacron.cli.output.tables import as_json, cell, pairs, table
from novacron.cli.times import format_relative, format_time

EXIT_UNHEALTHY = 1


def register(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the commands that query a node (``status``, ``health`` and others) to the parser."""
    _add_command(
        subparsers,
        "status",
        status,
        "Show the node's status",
        "Show the node's state, start time, degraded components and listening addresses.",
        [
            ("novacron status", "the node of the default data directory"),
            ("novacron status --json | jq .state", "for scripts"),
        ],
    )
    _add_command(
        subparsers,
        "components",
        components,
        "List the node's components",
        "Show each component's phase, class, state, health, start-up time and restorations (automatic restarts).",
        [("novacron components", "")],
    )
    health_parser = _add_command(
        subparsers,
        "health",
        health,
        "Check the health of the node's components",
        "Run the health check of every component. Exits with 1 if one is unhealthy.",
        [
            ("novacron health", "the latest results, at most a few seconds old"),
            ("novacron health --depth full", "thorough checks, up to five seconds"),
        ],
        {"1": "a component is unhealthy, or the node is unreachable"},
    )
    health_parser.add_argument(
        "--depth",
        choices=("shallow", "deep", "full"),
        default="shallow",
        help="check depth: up to 0.1, 1 or 5 seconds (default: %(default)s)",
    )
    _add_command(
        subparsers,
        "environment",
        environment,
        "Show the detected host and network facts",
        "Show the facts that the node detected about its host and network.",
        [("novacron environment", "all facts; unknown where a probe timed out")],
    )
    _add_command(
        subparsers,
        "peers",
        peers,
        "List the connected peers",
        "List the peers connected to this node: address, round-trip time, jitter and loss.",
        [("novacron peers", "")],
    )
    _add_command(
        subparsers,
        "version",
        version,
        "Show the client and node versions",
        "Show the versions of this command, of Python, and of the node if it is running.",
        [("novacron version", "")],
    )


def _add_command(*declaration: Any) -> argparse.ArgumentParser:
    parser = add_node_action(*declaration)
    add_client_options(parser, forwardable=False)
    return parser


def status(args: argparse.Namespace) -> int:
    answer = client_for(args).get("status")
    if args.watch:
        args.essence = {**answer, "uptime_seconds": None}
    print(as_json(answer) if args.json else pairs(_status_fields(answer)))
    return 0


def _status_fields(answer: Mapping[str, Any]) -> dict[str, Any]:
    """Prepare the status for display: state first, readable times, no duplicates."""
    shown = {"state": answer.get("state")}
    for name, value in answer.items():
        if name == "started" and isinstance(value, int | float):
            shown[name] = f"{format_time(value)}, {format_relative(value)}"
        elif name == "ready_seconds" and isinstance(value, int | float):
            shown["ready after"] = format_seconds(value)
        elif name != "uptime_seconds":
            shown[name.replace("_", " ")] = value
    return shown


_COMPONENT_COLUMNS = ("name", "phase", "criticality", "state", "health", "start_seconds", "attempts", "restorations")  # fmt: skip


def components(args: argparse.Namespace) -> int:
    answer = client_for(args).get("components")
    if args.json:
        print(as_json(answer))
        return 0
    rows = items_of(answer, "components")
    print(
        table(
            _COMPONENT_COLUMNS,
            [[_summarize_health(row.get(c)) for c in _COMPONENT_COLUMNS] for row in rows],
            optional=("restorations", "attempts", "start_seconds", "phase"),
        )
    )
    for row in rows:
        failure = row.get("failure")
        if isinstance(failure, Mapping):
            print(
                f"\n{cell(row.get('name'))} failed: {cell(failure.get('what') or failure.get('error'))}"
            )
            for label in ("why", "remedy", "key"):
                if failure.get(label):
                    print(f"  {label + ':':<8}{cell(failure[label])}")
    return 0


def health(args: argparse.Namespace) -> int:
    answer = client_for(args).get(f"health?depth={args.depth}")
    rows = items_of(answer, "components")
    args.essence = [(row.get("name"), row.get("state"), row.get("message")) for row in rows]
    unhealthy = any(row.get("state") == "unhealthy" for row in rows)
    if args.json:
        print(as_json(answer))
    else:
        columns = ("name", "state", "message")
        shown = [[row.get(column) for column in columns] for row in rows]
        print(table(columns, shown, wrap_last=True))
    return EXIT_UNHEALTHY if unhealthy else 0


def environment(args: argparse.Namespace) -> int:
    answer = client_for(args).get("environment")
    print(as_json(answer) if args.json else pairs(answer.get("facts", answer)))
    return 0


def peers(args: argparse.Namespace) -> int:
    answer = client_for(args).get("peers")
    if args.json:
        print(as_json(answer))
        return 0
    for title, rows in (("peers", items_of(answer, "peers")), ("seeds", items_of(answer, "seeds"))):
        if rows:
            columns = list(rows[0])
            print(table(columns, [[row.get(column) for column in columns] for row in rows]))
        elif title == "peers":
            print("no connected peers")
    return 0


def version(args: argparse.Namespace) -> int:
    found: dict[str, Any] = {"command": __version__, "python": platform.python_version()}
    try:
        answer = client_for(args).get("version")
    except NodeNotRunningError:
        found["node"] = None
    else:
        found["node"] = answer.get("version") if isinstance(answer, Mapping) else None
    print(as_json(found) if args.json else pairs(found))
    return 0


def items_of(answer: Any, name: str) -> list[Mapping[str, Any]]:
    """Extract the rows from a response: a list, a list under *name*, or a mapping by name."""
    if isinstance(answer, Mapping):
        answer = answer.get(name, answer)
    if isinstance(answer, Mapping):
        answer = [
            {"name": key, **value} for key, value in answer.items() if isinstance(value, Mapping)
        ]
    return [row for row in answer if isinstance(row, Mapping)] if isinstance(answer, list) else []


def _summarize_health(value: Any) -> Any:
    """Format a health object as its state and message; return other values unchanged."""
    if isinstance(value, Mapping):
        message = value.get("message")
        return f"{value.get('state', '-')}" + (f" ({message})" if message else "")
    return value
