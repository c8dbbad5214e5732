"""``novacron events``: list or follow the events of one node or the whole cluster."""

from __future__ import annotations

import argparse
import sys
import time
from functools import partial
from typing import TYPE_CHECKING, Any
from urllib.parse import urlencode

from novacron.cli.cluster_wide import all_nodes_option, read_cluster, warn, warn_missing_nodes
from novacron.cli.command import Command
from novacron.cli.follower import POLL_INTERVAL_SECONDS, RetryingClient
from novacron.cli.options import argument, flag, one_of, option
from novacron.cli.output.result import print_note, print_record, prints_json
from novacron.cli.output.tables import cell
from novacron.cli.times import format_time, parse_time
from novacron.system import exits

if TYPE_CHECKING:
    from novacron import responses


LONG_POLL_SECONDS = 5
MAX_REMEMBERED_TASKS = 10_000
_LINE = "{:<13}  {:<19}  {:<5}  {:<16}  {}"  # Fixed widths: later rows are not known yet.
_HEADINGS = ("NUMBER", "TIME", "KIND", "NAME", "CHANGE")


def show_event_log(args: argparse.Namespace) -> int:
    kinds = set(" ".join(args.kind).lower().replace(",", " ").split())
    filters = {"kind": ",".join(sorted(kinds)), "name": args.name}
    if args.all_nodes:
        return _show_cluster_events(args, filters)
    query = {"after": args.after} | {name: value for name, value in filters.items() if value}
    follower = RetryingClient(args, warn)

    def fetch() -> Any:
        return follower.client.get(f"events?{urlencode(query)}", "list the events")

    def responder() -> str:
        route = follower.client.route
        return route.current if route and not follower.client.node else ""

    response: responses.EventList = follower.first_call(fetch) if args.follow else fetch()
    print_note(args, _LINE.format(*_HEADINGS))
    source, since = responder(), args.since
    task_states: dict[str, object] = {}
    while True:
        if lost := response["lost"] and query["after"]:
            warn(
                f"events after {query['after']} may be missing: the node restarted or dropped them"
            )
        for event in response["events"]:
            if _is_news(args, event, task_states) and event["time"] >= since:
                print_record(args, event, partial(_format_event_line, event))
        if not args.follow:
            return exits.FAILED if lost else exits.OK
        sys.stdout.flush()
        time.sleep(POLL_INTERVAL_SECONDS)
        query |= {"after": response["next"], "wait": LONG_POLL_SECONDS}
        asked_at = time.time()
        response = follower.retry(fetch)
        while responder() != source:
            # Another node has answered, whose numbers mean other events.
            source, since = responder(), max(since, asked_at)
            query |= {"after": 0, "wait": 0}
            response = follower.retry(fetch)


def _show_cluster_events(args: argparse.Namespace, query: dict[str, Any]) -> int:
    follower = RetryingClient(args, warn)

    def fetch() -> Any:
        return read_cluster(follower.client, "events", query)

    response: responses.ClusterEvents = follower.first_call(fetch) if args.follow else fetch()
    print_note(args, f"{'NODE':<16}  {_LINE.format(*_HEADINGS)}")
    missing: dict[str, str] = {}
    task_states: dict[str, object] = {}
    while True:
        before = missing
        missing = {one["node_id"]: one["name"] for one in response["missing_nodes"]}
        newly_missing = [one for one in response["missing_nodes"] if one["node_id"] not in before]
        warn_missing_nodes({"missing_nodes": newly_missing}, "events")
        for node_id in before.keys() - missing.keys():
            warn(f"{before[node_id]} is reachable again")
        for name in response["lost"]:
            warn(f"events of {name} may be missing: the node restarted or dropped them")
        for event in response["events"]:
            if _is_news(args, event, task_states) and event["time"] >= args.since:
                print_record(args, event, f"{cell(event['node']):<16}  {_format_event_line(event)}")
        if not response["more"]:
            if not args.follow:
                return 0
            sys.stdout.flush()
            time.sleep(POLL_INTERVAL_SECONDS)
        query.update(cursor=response["cursor"], wait=LONG_POLL_SECONDS if args.follow else 0)
        response = follower.retry(fetch)


def _is_news(
    args: argparse.Namespace, event: responses.EventView, task_states: dict[str, object]
) -> bool:
    """Return whether *event* tells of a change, and does not only wake those who follow the feed."""
    if prints_json(args):  # A script may read a task's progress again at each of its events.
        return True
    if event.get("kind") != "task":
        return bool(event["data"])
    # Nodes of release 290191266 repeat a task's state at each step, as all do for a task's id.
    state = event["data"].get("state")
    is_news = task_states.get(event["subject"]) != state
    task_states[event["subject"]] = state
    if len(task_states) > MAX_REMEMBERED_TASKS:
        del task_states[next(iter(task_states))]
    return is_news


def _format_event_line(event: responses.EventView) -> str:
    data: object = {name: value for name, value in event["data"].items() if value != ""}
    if words := event.get("task"):
        data = f"{words['title']}: {words['outcome'] or 'ended'}"
    at = format_time(event["time"], precise=True)
    return _LINE.format(*map(cell, (event["number"], at, event["kind"], event["name"], data)))


COMMANDS = [
    Command(
        "events - Show VM, image, task and node events",
        "Show a node's events, oldest first. A node keeps the last 2,048 events since it started. With\n--json, each event is one object per line, in the format of the REST API and WebSocket.",
        {
            "novacron events --since 10m": "the last ten minutes",
            "novacron events --cluster --watch": "follow the events of all nodes",
            "novacron events web --watch": "follow the events of web",
            "novacron events --kind vm,task --after 1766078482113 --json": "resume in a script",
        },
        show_event_log,
        argument("NAME", "only events of the object with this name or id", nargs="?"),
        option(
            "--kind KIND",
            "only events of these kinds, comma-separated: vm, image, task, node",
            action="append",
            default=[],
        ),
        one_of(  # Event numbers are per node.
            option("--after N", "only events after event number N", type=int, default=0),
            all_nodes_option("events"),
        ),
        option("--since TIME", "only events since TIME: 08:12, 10m", type=parse_time, default=0.0),
        flag("-w --watch -f --follow", "follow new events until Ctrl-C", dest="follow"),
        exit_codes={
            "1": "failure, or events after --after were lost; the remaining events are printed"
        },
    )
]
