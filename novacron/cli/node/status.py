"""Node queries: status, components, health, environment, peers and version."""

from __future__ import annotations

import argparse
import platform
from collections.abc import Mapping, Sequence
from typing import Any

from novacron import __version__
from novacron.cli.actions import add_client_options, add_node_action, quote_segment
from novacron.cli.client import NodeNotRunningError, ResourceMissingError, client_for
from novacron.cli.output.condition import Condition, format_reasons, format_storage, without_space
from novacron.cli.output.progress import format_seconds
from novacron.cli.output.tables import as_json, cell, pairs, table
from novacron.cli.times import format_relative, format_time
from novacron.errors import ApiError

EXIT_UNHEALTHY = 1


def register(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the commands that query a node (``status``, ``health`` and others) to the parser."""
    _add_node_query_command(
        subparsers,
        "status",
        show_node_status,
        "Show the node's status",
        "Show the node's condition (healthy, warning, critical or unknown) with its reasons, its storage,\nstate, start time, degraded components and listening addresses. The exit status is 0 in any condition.",
        [
            ("novacron status", "the node of the default data directory"),
            ("novacron status --json | jq .state", "for scripts"),
            ("novacron status --json | jq -e '.condition.state == \"healthy\"'", "as a check"),
        ],
    )
    components_parser = _add_node_query_command(
        subparsers,
        "components",
        list_node_components,
        "List the node's components",
        "Show each component's phase, class, state, health, start-up time and restorations (automatic restarts), and the last run and last error of each of its background loops.",
        [
            ("novacron components", ""),
            ("novacron components backups", "one component, with its statistics"),
        ],
    )
    components_parser.add_argument(
        "name", nargs="?", metavar="NAME", help="show only this component"
    )
    health_parser = _add_node_query_command(
        subparsers,
        "health",
        show_component_health,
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
        help="health check depth: up to 0.1, 1 or 5 seconds (default: %(default)s)",
    )
    _add_node_query_command(
        subparsers,
        "environment",
        show_host_facts,
        "Show the detected host and network facts",
        "Show the facts that the node detected about its host and network.",
        [("novacron environment", "all facts; unknown where a probe timed out")],
    )
    _add_node_query_command(
        subparsers,
        "peers",
        list_connected_peers,
        "List the connected peers",
        "List the peers connected to this node: address, round-trip time, jitter and loss.",
        [("novacron peers", "")],
    )
    _add_node_query_command(
        subparsers,
        "version",
        show_client_and_node_versions,
        "Show the client and node versions",
        "Show the versions of this command, of Python, and of the node if it is running.",
        [("novacron version", "")],
    )


def _add_node_query_command(*declaration: Any) -> argparse.ArgumentParser:
    """Add a CLI command that only queries a node, such as ``status``; return its parser."""
    parser = add_node_action(*declaration)
    add_client_options(parser, forwardable=False)
    return parser


def show_node_status(args: argparse.Namespace) -> int:
    client = client_for(args)
    response = client.get("status")
    try:
        condition = client.get("condition")
    except ResourceMissingError:
        condition = _unknown_condition("node.older", "the node's release does not report it")
    except ApiError as error:
        # The rest of the status still helps, for example while the node stops.
        condition = _unknown_condition("node.unchecked", f"{error.what}: {error.why}")
    if args.watch:
        clocks = dict.fromkeys(("uptime_seconds", "host_uptime_seconds"))
        args.essence = {**response, **clocks, "condition": without_space(condition)}
    if args.json:
        print(as_json({**response, "condition": condition}))
        return 0
    fields = pairs(_status_fields({"condition": condition["state"], **response}))
    blocks = (fields, format_storage([("", condition)]), format_reasons([("", condition)]))
    print("\n\n".join(filter(None, blocks)))
    return 0


def _unknown_condition(code: str, why: str) -> Condition:
    text = f"cannot check the node's condition: {why}"
    reason = {"code": code, "severity": "unknown", "text": text, "remedy": ""}
    return {"state": "unknown", "reasons": [reason], "storage": []}


def _status_fields(response: Mapping[str, Any]) -> dict[str, Any]:
    """Prepare the status for display: state first, readable times, no duplicates."""
    shown = {"state": response.get("state")}
    for name, value in response.items():
        if name == "started" and isinstance(value, int | float):
            shown[name] = f"{format_time(value)}, {format_relative(value)}"
        elif name == "ready_seconds" and isinstance(value, int | float):
            shown["ready after"] = format_seconds(value)
        elif name == "host_uptime_seconds" and isinstance(value, int | float):
            shown["host uptime"] = format_seconds(value)
        elif name != "uptime_seconds":
            shown[name.replace("_", " ")] = value
    return shown


_COMPONENT_COLUMNS = ("name", "phase", "criticality", "state", "health", "start_seconds", "attempts", "restorations")  # fmt: skip


def list_node_components(args: argparse.Namespace) -> int:
    """Print the node's components and their loops, or one component with its statistics."""
    if args.name:
        response = client_for(args).get(f"components/{quote_segment(args.name)}")
        rows = [response]
    else:
        response = client_for(args).get("components")
        rows = items_of(response, "components")
    # A node of an older release reports no loops.
    loops = [
        {**loop, "component": row.get("name")} for row in rows for loop in row.get("loops", ())
    ]
    args.essence = [
        [{**row, "loops": None, "figures": None} for row in rows],
        [(loop["name"], loop["state"] == "failing", loop["error"]) for loop in loops],
    ]
    if args.json:
        print(as_json(response))
        return 0
    print(
        table(
            _COMPONENT_COLUMNS,
            [[_summarize_health(row.get(c)) for c in _COMPONENT_COLUMNS] for row in rows],
            optional=("restorations", "attempts", "start_seconds", "phase"),
        )
    )
    if loops:
        print(f"\n{_format_loops(loops)}")
    for row in rows:
        if figures := {k: v for k, v in (row.get("figures") or {}).items() if k != "loops"}:
            print(f"\n{pairs(figures)}")
        failure = row.get("failure")
        if isinstance(failure, Mapping):
            print(
                f"\n{cell(row.get('name'))} failed: {cell(failure.get('what') or failure.get('error'))}"
            )
            for label in ("why", "remedy", "key"):
                if failure.get(label):
                    print(f"  {label + ':':<8}{cell(failure[label])}")
    return 0


def _format_loops(loops: Sequence[Mapping[str, Any]]) -> str:
    rows = [
        [
            loop["component"],
            loop["name"],
            loop["state"],
            loop["last_run"] and format_relative(loop["last_run"]),
            loop["error"] and f"{format_relative(loop['last_error_at'])}: {loop['error']}",
        ]
        for loop in loops
    ]
    return table(("component", "loop", "state", "last_run", "last_error"), rows, wrap_last=True)


def show_component_health(args: argparse.Namespace) -> int:
    response = client_for(args).get(f"health?depth={args.depth}")
    rows = items_of(response, "components")
    args.essence = [(row.get("name"), row.get("state"), row.get("message")) for row in rows]
    unhealthy = any(row.get("state") == "unhealthy" for row in rows)
    if args.json:
        print(as_json(response))
    else:
        columns = ("name", "state", "message")
        shown = [[row.get(column) for column in columns] for row in rows]
        print(table(columns, shown, wrap_last=True))
    return EXIT_UNHEALTHY if unhealthy else 0


def show_host_facts(args: argparse.Namespace) -> int:
    """Print what the node detected about its host and network (``novacron environment``)."""
    response = client_for(args).get("environment")
    print(as_json(response) if args.json else pairs(response.get("facts", response)))
    return 0


def list_connected_peers(args: argparse.Namespace) -> int:
    response = client_for(args).get("peers")
    if args.json:
        print(as_json(response))
        return 0
    for title, rows in (
        ("peers", items_of(response, "peers")),
        ("seeds", items_of(response, "seeds")),
    ):
        if rows:
            columns = list(rows[0])
            print(table(columns, [[row.get(column) for column in columns] for row in rows]))
        elif title == "peers":
            print("no connected peers")
    return 0


def show_client_and_node_versions(args: argparse.Namespace) -> int:
    versions: dict[str, Any] = {"command": __version__, "python": platform.python_version()}
    try:
        response = client_for(args).get("version")
    except NodeNotRunningError:
        versions["node"] = None
    else:
        versions["node"] = response.get("version") if isinstance(response, Mapping) else None
    print(as_json(versions) if args.json else pairs(versions))
    return 0


def items_of(response: Any, name: str) -> list[Mapping[str, Any]]:
    """Extract the rows from a response: a list, a list under *name*, or a mapping by name."""
    if isinstance(response, Mapping):
        response = response.get(name, response)
    if isinstance(response, Mapping):
        response = [
            {"name": key, **value} for key, value in response.items() if isinstance(value, Mapping)
        ]
    return (
        [row for row in response if isinstance(row, Mapping)] if isinstance(response, list) else []
    )


def _summarize_health(value: Any) -> Any:
    """Format a health object as its state and message; return other values unchanged."""
    if isinstance(value, Mapping):
        message = value.get("message")
        return f"{value.get('state', '-')}" + (f" ({message})" if message else "")
    return value
