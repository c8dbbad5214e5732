"""``novacron events``: what changed on a node."""

from __future__ import annotations

import argparse
import json
import sys
import time
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlencode

from novacron.cli.actions import add_asking_options, add_node_action
from novacron.cli.follower import POLL, Follower
from novacron.cli.output.tables import cell
from novacron.cli.stored import Subparsers
from novacron.cli.times import clock, moment

HOLD = 5
"""Seconds that the node holds a call back while nothing happens."""
_LINE = "{:<13}  {:<19}  {:<5}  {:<16}  {}"
"""Of fixed widths: later rows are not known yet."""


def register(subparsers: Subparsers) -> None:
    """Add ``events``."""
    parser = add_node_action(
        subparsers,
        "events",
        show_events,
        "what changed: machines, images, tasks, nodes",
        "Show what changed on a node, oldest first. It keeps the last 2,048 events since its start. With\n"
        "--json each is an object on a line, as REST and the WebSocket have it.",
        [
            ("novacron events --since 10m", "the last ten minutes"),
            ("novacron events web --watch", "all about web, and more as it comes"),
            ("novacron events --kind vm,task --after 1766078482113 --json", "go on in a script"),
        ],
    )
    parser.add_argument(
        "name", nargs="?", metavar="NAME", help="only about what has this name or id"
    )
    parser.add_argument(
        "--kind",
        action="append",
        default=[],
        metavar="KIND",
        help="only of vm, image, task or node; several with commas between",
    )
    parser.add_argument("--after", type=int, default=0, metavar="N", help="only past this number")
    parser.add_argument(
        "--since", type=moment, default=0.0, metavar="TIME", help="only since 08:12, or 10m ago"
    )
    parser.add_argument(
        "-w",
        "--watch",
        "-f",
        "--follow",
        dest="follow",
        action="store_true",
        help="go on with new ones, until Ctrl-C",
    )
    add_asking_options(parser)


def show_events(args: argparse.Namespace) -> int:
    kinds = set(" ".join(args.kind).lower().replace(",", " ").split())
    filters = {"kind": ",".join(sorted(kinds)), "name": args.name}
    query = {"after": args.after} | {name: value for name, value in filters.items() if value}
    follower = Follower(args, _say)
    answer = follower.client.get(f"events?{urlencode(query)}", "list the events")
    if not args.json:
        print(_LINE.format("NUMBER", "TIME", "KIND", "NAME", "CHANGE"))
    while True:
        if answer["lost"] and query["after"]:
            _say(
                f"events after {query['after']} may be missing: the node restarted, or has dropped them"
            )
        for event in answer["events"]:
            if event["time"] >= args.since:
                print(json.dumps(event) if args.json else _line(event))
        if not args.follow:
            return 0
        sys.stdout.flush()
        time.sleep(POLL)
        query |= {"after": answer["next"], "wait": HOLD}
        answer = follower.get(f"events?{urlencode(query)}")


def _line(event: Mapping[str, Any]) -> str:
    data = {name: value for name, value in event["data"].items() if value != ""}
    at = clock(event["time"], precise=True)
    return _LINE.format(*map(cell, (event["number"], at, event["kind"], event["name"], data)))


def _say(text: str) -> None:
    print(cell(text), file=sys.stderr)
