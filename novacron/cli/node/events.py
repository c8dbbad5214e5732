"""``novacron events``: list or follow the events of one node or the whole cluster."""

from __future__ import annotations

import argparse
import json
import sys
import time
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlencode

from novacron.cli.actions import add_client_options, add_node_action
from novacron.cli.cluster_wide import add_all_nodes_option, read_cluster, warn, warn_missing_nodes
from novacron.cli.follower import POLL_INTERVAL_SECONDS, RetryingClient
from novacron.cli.output.tables import cell
from novacron.cli.stored import Subparsers
from novacron.cli.times import format_time, parse_time
from novacron.system import exits

LONG_POLL_SECONDS = 5
_LINE = "{:<13}  {:<19}  {:<5}  {:<16}  {}"  # Fixed widths: later rows are not known yet.
_HEADINGS = ("NUMBER", "TIME", "KIND", "NAME", "CHANGE")


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron events`` command to the parser."""
    parser = add_node_action(
        subparsers,
        "events",
        show_event_log,
        "Show VM, image, task and node events",
        "Show a node's events, oldest first. A node keeps the last 2,048 events since it started. With\n--json, each event is one object per line, in the format of the REST API and WebSocket.",
        [
            ("novacron events --since 10m", "the last ten minutes"),
            ("novacron events --cluster --watch", "follow the events of all nodes"),
            ("novacron events web --watch", "follow the events of web"),
            ("novacron events --kind vm,task --after 1766078482113 --json", "resume in a script"),
        ],
        {"1": "failure, or events after --after were lost; the remaining events are printed"},
    )
    parser.add_argument(
        "name", nargs="?", metavar="NAME", help="only events of the object with this name or id"
    )
    parser.add_argument(
        "--kind",
        action="append",
        default=[],
        metavar="KIND",
        help="only events of these kinds, comma-separated: vm, image, task, node",
    )
    # Event numbers are per node.
    scope = parser.add_mutually_exclusive_group()
    scope.add_argument(
        "--after", type=int, default=0, metavar="N", help="only events after event number N"
    )
    add_all_nodes_option(scope, "events")
    parser.add_argument(
        "--since",
        type=parse_time,
        default=0.0,
        metavar="TIME",
        help="only events since TIME: 08:12, 10m",
    )
    parser.add_argument(
        "-w",
        "--watch",
        "-f",
        "--follow",
        dest="follow",
        action="store_true",
        help="follow new events until Ctrl-C",
    )
    add_client_options(parser)


def show_event_log(args: argparse.Namespace) -> int:
    kinds = set(" ".join(args.kind).lower().replace(",", " ").split())
    filters = {"kind": ",".join(sorted(kinds)), "name": args.name}
    if args.all_nodes:
        return _show_cluster_events(args, filters)
    query = {"after": args.after} | {name: value for name, value in filters.items() if value}
    follower = RetryingClient(args, warn)

    def fetch_node_events() -> Any:
        return follower.client.get(f"events?{urlencode(query)}", "list the events")

    response = follower.first_call(fetch_node_events) if args.follow else fetch_node_events()
    if not args.json:
        print(_LINE.format(*_HEADINGS))
    while True:
        if lost := response["lost"] and query["after"]:
            warn(
                f"events after {query['after']} may be missing: the node restarted or dropped them"
            )
        for event in response["events"]:
            if event["time"] >= args.since:
                print(json.dumps(event) if args.json else _format_event_line(event))
        if not args.follow:
            return exits.FAILED if lost else exits.OK
        sys.stdout.flush()
        time.sleep(POLL_INTERVAL_SECONDS)
        query |= {"after": response["next"], "wait": LONG_POLL_SECONDS}
        response = follower.retry(fetch_node_events)


def _show_cluster_events(args: argparse.Namespace, query: dict[str, Any]) -> int:
    follower = RetryingClient(args, warn)

    def fetch_cluster_events() -> Any:
        return read_cluster(follower.client, "events", query)

    response = follower.first_call(fetch_cluster_events) if args.follow else fetch_cluster_events()
    if not args.json:
        print(f"{'NODE':<16}  {_LINE.format(*_HEADINGS)}")
    missing: dict[str, str] = {}
    while True:
        before, missing = (
            missing,
            {one["node_id"]: one["name"] for one in response["missing_nodes"]},
        )
        newly_missing = [one for one in response["missing_nodes"] if one["node_id"] not in before]
        warn_missing_nodes({"missing_nodes": newly_missing}, "events")
        for node_id in before.keys() - missing.keys():
            warn(f"{before[node_id]} is reachable again")
        for name in response["lost"]:
            warn(f"events of {name} may be missing: the node restarted or dropped them")
        for event in response["events"]:
            if event["time"] >= args.since:
                line = f"{cell(event['node']):<16}  {_format_event_line(event)}"
                print(json.dumps(event) if args.json else line)
        if not response["more"]:
            if not args.follow:
                return 0
            sys.stdout.flush()
            time.sleep(POLL_INTERVAL_SECONDS)
        query.update(cursor=response["cursor"], wait=LONG_POLL_SECONDS if args.follow else 0)
        response = follower.retry(fetch_cluster_events)


def _format_event_line(event: Mapping[str, Any]) -> str:
    data = {name: value for name, value in event["data"].items() if value != ""}
    at = format_time(event["time"], precise=True)
    return _LINE.format(*map(cell, (event["number"], at, event["kind"], event["name"], data)))
