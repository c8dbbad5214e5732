"""``novacron alerts``: list a node's alerts and rules, and test its receivers."""

from __future__ import annotations

import argparse

from novacron.cli.actions import add_group, add_node_action, add_shared_options
from novacron.cli.client import client_for
from novacron.cli.cluster_wide import add_all_nodes_option, missing_notes, read_cluster
from novacron.cli.output.tables import as_json, cell, table
from novacron.cli.stored import Subparsers
from novacron.cli.times import format_relative


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron alerts`` command and its actions to the parser."""
    actions = add_group(
        subparsers,
        "alerts",
        "List alerts and test alert receivers",
        "Show the alerts of a node, which evaluates the same rules as Prometheus would.",
        [("novacron alerts", "")],
    )
    listing = add_node_action(
        actions,
        "list",
        list_alerts,
        "List firing and pending alerts",
        "List a node's alerts with their remedies, and any rules or receivers that are failing.",
        [("novacron alerts list --cluster", "on all nodes"), ("novacron alerts list --json", "")],
    )
    add_all_nodes_option(listing, "alerts")
    listing.add_argument(
        "--node", dest="at_node", metavar="NODE", help="list the alerts of this node (name or id)"
    )
    add_node_action(
        actions,
        "rules",
        list_alert_rules,
        "List the active alert rules",
        "List the built-in rules and those from monitoring.alerts.rule_files.",
        [("novacron alerts rules", "with their conditions")],
    )
    add_node_action(
        actions,
        "test",
        send_test_alert,
        "Send a test alert to each receiver",
        "Send the alert NovaCronTest to each configured webhook, mail recipient and Alertmanager.\nFails unless all of them accept it.",
        [("novacron alerts test", "after setting monitoring.alerts.webhook")],
    )
    add_shared_options(actions, forwardable=False)


def list_alerts(args: argparse.Namespace) -> int:
    client, merged = client_for(args), args.all_nodes or args.at_node
    response = read_cluster(client, "alerts", {}) if merged else client.get("alerts")
    if args.json:
        print(as_json(response))
        return 0
    columns = ("alert", *(["node"] if merged else []), "state", "severity", "since", "summary")
    shown = [
        one | {"alert": one["name"], "since": format_relative(one["since"])}
        for one in response["alerts"]
    ]
    rows = [[one[column] for column in columns] for one in shown]
    none = "no alerts on the nodes that responded" if response.get("missing_nodes") else "no alerts"
    print(table(columns, rows) if rows else none)
    advice = [
        f"{one['name']}: {one['description']}" + (one["runbook"] and f" See {one['runbook']}")
        for one in response["alerts"]
        if one["state"] == "firing" and one["description"]
    ]
    problems = [
        f"{one['node']}: {one['problem']}" if merged else one for one in response["problems"]
    ]
    failures = [
        (f"{one['node']}: " if merged else "") + f"{one['kind']}: {one['error']}"
        for one in response["receivers"]
        if one["error"]
    ]
    if notes := dict.fromkeys([*missing_notes(response, "alerts"), *advice, *problems, *failures]):
        print("", *map(cell, notes), sep="\n")
    return 0


def list_alert_rules(args: argparse.Namespace) -> int:
    response = client_for(args).get("alerts/rules")
    rows = [
        [one["name"], one["severity"], f"{one['for_seconds']:g} s", one["expression"]]
        for one in response["rules"]
    ]
    print(
        as_json(response) if args.json else table(("alert", "severity", "for", "condition"), rows)
    )
    return 0


def send_test_alert(args: argparse.Namespace) -> int:
    response = client_for(args).post("alerts/test", {})
    rows = [[one["kind"], one["target"], one["error"] or "sent"] for one in response["receivers"]]
    print(as_json(response) if args.json else table(("receiver", "target", "result"), rows))
    return int(any(one["error"] for one in response["receivers"]))
