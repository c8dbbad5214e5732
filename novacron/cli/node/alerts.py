"""``novacron alerts``: list a node's alerts and rules, and set and test receivers."""

from __future__ import annotations

import argparse
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from novacron.cli.calls import Call, Columns
from novacron.cli.client import client_for
from novacron.cli.cluster_wide import all_nodes_option, missing_notes, read_cluster
from novacron.cli.command import CONNECTED_NODE, POLLED, Command, Group
from novacron.cli.node import alert_receivers
from novacron.cli.options import option
from novacron.cli.output.manual_pages import see_lines
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell, table
from novacron.cli.times import format_relative

if TYPE_CHECKING:
    from novacron import responses


def list_alerts(args: argparse.Namespace) -> int:
    client, merged = client_for(args), bool(args.all_nodes or args.at_node)
    response = read_cluster(client, "alerts", {}) if merged else client.get("alerts")
    return print_result(args, response, _format_alerts(response, merged=merged))


def _format_alerts(
    response: responses.AlertList | responses.ClusterAlerts, *, merged: bool
) -> Iterator[str]:
    node = ["node"] if merged else []
    grouped = _leads_first(response["alerts"])
    rows = [
        [
            f"- {one['name']}" if is_below else one["name"],
            *map(one.get, node),
            one["state"],
            one["severity"],
            since,
            one["summary"],
        ]
        for one, is_below in grouped
        for since in [format_relative(one["since"])]
    ]
    none = "no alerts on the nodes that responded" if response.get("missing_nodes") else "no alerts"
    yield table(("alert", *node, "state", "severity", "since", "summary"), rows) if rows else none
    # Only a cause that fires gives its own advice in place of that of the alerts below it.
    explained = {
        one["group"] for one in response["alerts"] if one.get("leads") and one["state"] == "firing"
    }
    advice = [
        f"{one['name']}: {one['description']}" + (one["runbook"] and f" See {one['runbook']}")
        for one, is_below in grouped
        if one["state"] == "firing" and one["description"]
        if not (is_below and one["group"] in explained)
    ]
    problems = [
        one if isinstance(one, str) else f"{one['node']}: {one['problem']}"
        for one in response["problems"]
    ]
    failures = [
        (f"{one.get('node')}: " if merged else "") + f"{_receiver_label(one)}: {one['error']}"
        for one in response["receivers"]
        if one["error"]
    ]
    if notes := dict.fromkeys([*missing_notes(response, "alerts"), *advice, *problems, *failures]):
        yield from ("", *map(cell, notes), *see_lines(*advice, start="see: "))


def _leads_first(alerts: Sequence[responses.Alert]) -> list[tuple[responses.Alert, bool]]:
    """Return each alert and whether it stands below the one before it that leads its group.

    A group takes the place of its first alert, so that what fires stays at the top.
    """
    # A member of a project may see an alert, but not the one that leads it.
    led = {one["group"] for one in alerts if one.get("leads")}
    blocks: dict[str | int, list[responses.Alert]] = {}
    for index, one in enumerate(alerts):
        block = blocks.setdefault(one["group"] if one.get("group") in led else index, [])
        block.insert(0 if one.get("leads") else len(block), one)
    return [(one, one is not block[0]) for block in blocks.values() for one in block]


def _rule_row(one: responses.AlertRule) -> list[object]:
    return [one["name"], one["severity"], f"{one['for_seconds']:g} s", one["expression"]]


def _receiver_label(receiver: responses.AlertReceiver) -> str:
    return f"{receiver['kind']} {receiver.get('name', '')}".rstrip()


def _receiver_row(one: responses.AlertReceiver) -> list[object]:
    return [_receiver_label(one), one["target"], one["error"] or "sent"]


def _reached_all(delivery: responses.AlertDelivery) -> bool:
    return not any(one["error"] for one in delivery["receivers"])


COMMANDS = [
    Group(
        "alerts - List alerts, and set and test their receivers",
        "Show the alerts of a node, which evaluates the same rules as Prometheus would.",
        {"novacron alerts": ""},
        Command(
            "list - List firing and pending alerts",
            "List a node's alerts with their remedies, and any rules or receivers that are failing.\nAn alert that begins with - follows from the same fault as the one above it.",
            {"novacron alerts list --cluster": "on all nodes", "novacron alerts list --json": ""},
            list_alerts,
            all_nodes_option("alerts"),
            option("--node NODE", "list the alerts of this node (name or id)", dest="at_node"),
            watch=POLLED,
        ),
        Command(
            "rules - List the active alert rules",
            "List the built-in rules and those from monitoring.alerts.rule_files.",
            {"novacron alerts rules": "with their conditions"},
            Call("GET /alerts/rules", Columns("rules", "alert severity for condition", _rule_row)),
        ),
        *alert_receivers.COMMANDS,
        Command(
            "test - Send a test alert to each receiver",
            "Send the alert NovaCronTest from this node to the cluster's receivers and its own.\nFails unless all of them accept it.",
            {"novacron alerts test": "after adding a receiver"},
            Call(
                "POST /alerts/test",
                Columns("receivers", "receiver target result", _receiver_row),
                lambda args: {},
                succeeded=_reached_all,
            ),
        ),
        reach=CONNECTED_NODE,
        default="list",
    )
]
