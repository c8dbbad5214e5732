"""Node queries: status, components, health, environment, peers and version."""

from __future__ import annotations

import argparse
import platform
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from novacron import __version__
from novacron.cli.calls import Call, quote_segment
from novacron.cli.client import NodeClient, NodeNotRunningError, ResourceMissingError, client_for
from novacron.cli.client_errors import NodeBusyError, NodeDeniedError
from novacron.cli.command import CONNECTED_NODE, POLLED, Command, Reach
from novacron.cli.options import argument, option
from novacron.cli.output.condition import (
    format_headlines,
    format_reasons,
    format_storage,
    headline_essence,
    without_consequences,
    without_space,
)
from novacron.cli.output.progress import format_seconds
from novacron.cli.output.result import is_silent, print_result
from novacron.cli.output.tables import cell, pairs, table
from novacron.cli.times import format_relative, format_time
from novacron.errors import ApiError

if TYPE_CHECKING:
    from novacron import responses

HEADLINE_TIMEOUT_SECONDS = 5.0
_HIDDEN_FROM_MEMBERS = ("addresses", "degraded", "warnings", "vms")


def show_node_status(args: argparse.Namespace) -> int:
    client = client_for(args)
    response: responses.NodeStatus = client.get("status")
    # Only members get no addresses. Their request for the condition would be audited as denied.
    is_member = response.get("addresses") == {} and _is_member(client)
    condition = None if is_member else _read_condition(client)
    # They cost a query of all nodes, so scripts get them only from `nodes`.
    is_up = response.get("state") in ("ready", "degraded")
    own, headlines = _read_headlines(client) if is_up and not is_silent(args) else ("", [])
    if args.watch:
        clocks = dict.fromkeys(("uptime_seconds", "host_uptime_seconds"))
        news = {"condition": without_space(condition), "headlines": headline_essence(headlines)}
        args.essence = {**response, **clocks, **news}
    hidden = _HIDDEN_FROM_MEMBERS if is_member else ()
    shown = {name: value for name, value in response.items() if name not in hidden}
    conditions = [("", without_consequences(own, condition, headlines))] if condition else []
    blocks = (
        format_headlines(headlines),
        pairs(_status_fields({"condition": condition["state"], **shown} if condition else shown)),
        format_storage(conditions),
        format_reasons(conditions),
    )
    return print_result(
        args, {**response, "condition": condition}, "\n\n".join(filter(None, blocks))
    )


def _is_member(client: NodeClient) -> bool:
    with suppress(NodeDeniedError, ResourceMissingError):
        caller: responses.CallerView = client.get("whoami")
        return bool(caller.get("projects")) and not caller.get("cluster_role")
    return False


def _read_condition(client: NodeClient) -> responses.NodeCondition | None:
    """Return the node's condition, or None if the caller may not see it."""
    try:
        condition: responses.NodeCondition = client.get("condition")
    except ResourceMissingError:
        return _unknown_condition("node.older", "the node's release does not report it")
    except NodeDeniedError:
        return None
    except ApiError as error:
        # The rest of the status still helps, for example while the node stops.
        return _unknown_condition("node.unchecked", f"{error.what}: {error.why}")
    return condition


def _read_headlines(client: NodeClient) -> tuple[str, list[responses.Headline]]:
    """Return the node's name, if the headlines need it, and the headlines."""
    try:
        listed: responses.ClusterNodes = client.get(
            "cluster/nodes", timeout_seconds=HEADLINE_TIMEOUT_SECONDS
        )
    except (ResourceMissingError, NodeDeniedError, NodeBusyError):
        return "", []  # An older release, or a node with VMs disabled.
    except ApiError as error:
        text = f"The other nodes could not be checked: {error.why or error.what}."
        return "", [
            {
                "code": "unchecked",
                "severity": "warning",
                "text": text,
                "remedy": "",
                "nodes": [],
                "recoverable": [],
            }
        ]
    return next((one["name"] for one in listed.get("nodes", ())), ""), listed.get("headlines", [])


def _unknown_condition(code: str, why: str) -> responses.NodeCondition:
    text = f"cannot check the node's condition: {why}"
    return {
        "state": "unknown",
        "reasons": [{"code": code, "severity": "unknown", "text": text, "remedy": ""}],
        "storage": [],
    }


def _status_fields(response: Mapping[str, object]) -> dict[str, object]:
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


def list_node_components(args: argparse.Namespace) -> int:
    """Print the node's components and their loops, or one component with its statistics."""
    if args.name:
        one: responses.ComponentView = client_for(args).get(
            f"components/{quote_segment(args.name)}"
        )
        return _print_components(args, one, [one])
    listed: responses.ComponentList = client_for(args).get("components")
    return _print_components(args, listed, listed["components"])


def _print_components(
    args: argparse.Namespace, response: object, components: Sequence[responses.ComponentView]
) -> int:
    # A node of an older release reports no loops.
    loops = [(one["name"], loop) for one in components for loop in one.get("loops", ())]
    args.essence = [
        [{**one, "loops": None, "figures": None} for one in components],
        [(loop["name"], loop["state"] == "failing", loop["error"]) for _, loop in loops],
    ]
    columns = ("name", "phase", "criticality", "state", "health", "start_seconds", "attempts", "restorations")  # fmt: skip
    rows = [
        [
            _summarize_health(one["health"]) if name == "health" else one.get(name)
            for name in columns
        ]
        for one in components
    ]
    lines = [table(columns, rows, optional=("restorations", "attempts", "start_seconds", "phase"))]
    if loops:
        headings = ("component", "loop", "state", "last_run", "last_error")
        lines += ["", table(headings, [_loop_row(*one) for one in loops], wrap_last=True)]
    for one in components:
        if figures := {k: v for k, v in (one.get("figures") or {}).items() if k != "loops"}:
            lines += ["", pairs(figures)]
        if (failure := one.get("failure")) is not None:
            what = failure.get("what") or failure.get("error")
            lines += ["", f"{cell(one['name'])} failed: {cell(what)}"]
            labels = filter(failure.get, ("why", "remedy", "key"))
            lines += [f"  {label + ':':<8}{cell(failure[label])}" for label in labels]
    return print_result(args, response, lines)


def _summarize_health(health: responses.HealthView) -> str:
    return health["state"] + (f" ({health['message']})" if health["message"] else "")


def _loop_row(component: str, loop: responses.LoopView) -> list[object]:
    ran, failed = (at and format_relative(at) for at in (loop["last_run"], loop["last_error_at"]))
    error = loop["error"] and f"{failed}: {loop['error']}"
    return [component, loop["name"], loop["state"], ran, error]


def _health_rows(health: responses.NodeHealth) -> list[tuple[str, str, str]]:
    return [(name, one["state"], one["message"]) for name, one in health["components"].items()]


def _format_health(args: argparse.Namespace, health: responses.NodeHealth) -> str:
    return table(("name", "state", "message"), _health_rows(health), wrap_last=True)


def _format_facts(args: argparse.Namespace, response: responses.Facts) -> str:
    return pairs(response["facts"])


def _format_peers(args: argparse.Namespace, response: responses.PeerList) -> str:
    def all_fields(rows: Sequence[Mapping[str, object]]) -> str:
        return table(list(rows[0]), [[row.get(name) for name in rows[0]] for row in rows])

    peers = [
        {key: value for key, value in one.items() if key != "paths"} for one in response["peers"]
    ]
    tables = [all_fields(peers) if peers else "no connected peers"]
    paths = [
        (
            peer["node_id"],
            path["name"],
            path["local_host"],
            path["remote_host"],
            "down" if not path["is_up"] else "in use" if path["in_use"] else "up",
            path["why"],
        )
        for peer in response["peers"]
        for path in peer.get("paths", ())
    ]
    if paths:
        names = ("node_id", "path", "local", "remote", "state", "why")
        tables.append(table(names, paths, wrap_last=True))
    if response["seeds"]:
        tables.append(all_fields(response["seeds"]))
    return "\n".join(tables)


def show_client_and_node_versions(args: argparse.Namespace) -> int:
    versions = {"command": __version__, "python": platform.python_version(), "node": None}
    with suppress(NodeNotRunningError):
        response: responses.Version = client_for(args).get("version")
        versions["node"] = response.get("version")
    return print_result(args, versions, pairs(versions))


COMMANDS = [
    Command(
        "status - Show the node's status",
        "Say what has happened in the cluster, if anything, as `novacron nodes` does. Then show the node's\ncondition (healthy, warning, critical or unknown) with its reasons, its storage, state, start time,\ndegraded components and listening addresses. The exit status is 0 in any condition.",
        {
            "novacron status": "the node of the default data directory",
            "novacron status --json | jq .state": "for scripts",
            "novacron status --json | jq -e '.condition.state == \"healthy\"'": "as a check",
        },
        show_node_status,
        reach=CONNECTED_NODE,
        watch=POLLED,
    ),
    Command(
        "components - List the node's components",
        "Show each component's phase, class, state, health, start-up time and restorations (automatic restarts), and the last run and last error of each of its background loops.",
        {
            "novacron components": "",
            "novacron components backups": "one component, with its statistics",
        },
        list_node_components,
        argument("NAME", "show only this component", nargs="?"),
        reach=CONNECTED_NODE,
        watch=POLLED,
    ),
    Command(
        "health - Check the health of the node's components",
        "Run the health check of every component. Exits with 1 if one is unhealthy.",
        {
            "novacron health": "the latest results, at most a few seconds old",
            "novacron health --depth full": "thorough checks, up to five seconds",
        },
        Call(
            "GET /health",
            _format_health,
            query=lambda args: {"depth": args.depth},
            succeeded=lambda health: all(row[1] != "unhealthy" for row in _health_rows(health)),
            essence=_health_rows,
        ),
        option(
            "--depth",
            "health check depth: up to 0.1, 1 or 5 seconds (default: %(default)s)",
            choices=("shallow", "deep", "full"),
            default="shallow",
        ),
        reach=Reach(before=CONNECTED_NODE.after),
        watch=POLLED,
        exit_codes={"1": "a component is unhealthy, or the node is unreachable"},
    ),
    Command(
        "environment - Show the detected host and network facts",
        "Show the facts that the node detected about its host and network.",
        {"novacron environment": "all facts; unknown where a probe timed out"},
        Call("GET /environment", _format_facts),
        reach=CONNECTED_NODE,
        watch=POLLED,
    ),
    Command(
        "peers - List the connected peers",
        "List the peers connected to this node: address, round-trip time, jitter and loss.",
        {"novacron peers": ""},
        Call("GET /peers", _format_peers),
        reach=CONNECTED_NODE,
        watch=POLLED,
    ),
    Command(
        "version - Show the client and node versions",
        "Show the versions of this command, of Python, and of the node if it is running.",
        {"novacron version": ""},
        show_client_and_node_versions,
        reach=CONNECTED_NODE,
    ),
]
