"""``novacron alerts``: what a node finds wrong with itself, and whom it tells."""

from __future__ import annotations

import argparse

from novacron.cli.actions import add_group, add_node_action, add_shared_options
from novacron.cli.client import client_for
from novacron.cli.cluster_wide import add_cluster_option, missing_notes, read_cluster
from novacron.cli.output.tables import as_json, cell, table
from novacron.cli.stored import Subparsers
from novacron.cli.times import ago


def register(subparsers: Subparsers) -> None:
    """Add ``alerts`` and its actions."""
    actions = add_group(
        subparsers,
        "alerts",
        "what needs an operator's attention",
        "The alerts of a node, which evaluates the same rules as Prometheus would.",
        [("novacron alerts", "what fires now")],
    )
    listing = add_node_action(
        actions,
        "list",
        list_alerts,
        "list the alerts that fire or are pending",
        "List the alerts of a node with what to do, and the rules and receivers that do not work.",
        [
            ("novacron alerts list --cluster", "of all nodes"),
            ("novacron alerts list --json", "for scripts"),
        ],
    )
    add_cluster_option(listing, "alerts")
    listing.add_argument(
        "--node", dest="at_node", metavar="NODE", help="the alerts of this node, by name or id"
    )
    add_node_action(
        actions,
        "rules",
        list_rules,
        "list the rules in force",
        "List the shipped rules and those of monitoring.alerts.rule_files.",
        [("novacron alerts rules", "with their conditions")],
    )
    add_node_action(
        actions,
        "test",
        send_test,
        "send a test alert to each receiver",
        "Send the alert NovaCronTest to the webhook, by mail and to the Alertmanagers, as far as\n"
        "they are configured. Fails unless all take it.",
        [("novacron alerts test", "after setting monitoring.alerts.webhook")],
    )
    add_shared_options(actions, passed_on=False)


def list_alerts(args: argparse.Namespace) -> int:
    client, merged = client_for(args), args.all_nodes or args.at_node
    answer = read_cluster(client, "alerts", {}) if merged else client.get("alerts")
    if args.json:
        print(as_json(answer))
        return 0
    columns = ("alert", *(["node"] if merged else []), "state", "severity", "since", "summary")
    shown = [one | {"alert": one["name"], "since": ago(one["since"])} for one in answer["alerts"]]
    rows = [[one[column] for column in columns] for one in shown]
    none = "no alerts on the nodes that answered" if answer.get("missing_nodes") else "no alerts"
    print(table(columns, rows) if rows else none)
    advice = [
        f"{one['name']}: {one['description']}" + (one["runbook"] and f" See {one['runbook']}")
        for one in answer["alerts"]
        if one["state"] == "firing" and one["description"]
    ]
    problems = [f"{one['node']}: {one['problem']}" if merged else one for one in answer["problems"]]
    failures = [
        (f"{one['node']}: " if merged else "") + f"{one['kind']}: {one['error']}"
        for one in answer["receivers"]
        if one["error"]
    ]
    if notes := dict.fromkeys([*missing_notes(answer, "alerts"), *advice, *problems, *failures]):
        print("", *map(cell, notes), sep="\n")
    return 0


def list_rules(args: argparse.Namespace) -> int:
    answer = client_for(args).get("alerts/rules")
    rows = [
        [one["name"], one["severity"], f"{one['for_seconds']:g} s", one["expression"]]
        for one in answer["rules"]
    ]
    print(as_json(answer) if args.json else table(("alert", "severity", "for", "condition"), rows))
    return 0


def send_test(args: argparse.Namespace) -> int:
    answer = client_for(args).post("alerts/test", {})
    rows = [[one["kind"], one["target"], one["error"] or "sent"] for one in answer["receivers"]]
    print(as_json(answer) if args.json else table(("receiver", "to", "result"), rows))
    return int(any(one["error"] for one in answer["receivers"]))
