"""``novacron links``: how fast the ways to other nodes are and will be, and who gets how much."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from typing import Any

from novacron.cli.actions import add_asking_options, add_node_action
from novacron.cli.client import client_for
from novacron.cli.output.progress import SHORT_ID, between, size
from novacron.cli.output.tables import as_json, table
from novacron.cli.stored import Subparsers
from novacron.cli.times import clock, latest


def register(subparsers: Subparsers) -> None:
    """Add ``links``."""
    parser = add_node_action(
        subparsers,
        "links",
        show,
        "how fast the links to other nodes are and will be",
        "Show each link that this node sends on: its rate now, the band of the next 30 s, what\n"
        "predicts it and why; then the transfers and moves that share it.",
        [
            ("novacron links", "rates, predictions, and who is held back for a deadline"),
            ("novacron links --json", "with the last samples and their bands"),
        ],
    )
    add_asking_options(parser, passed_on=False)


def show(args: argparse.Namespace) -> int:
    answer = client_for(args).get("links")
    links = answer["links"]
    if args.json:
        print(as_json(answer))
    elif not links:
        print("no links yet: one is measured while files or machines are sent over it")
    else:
        columns = ("to", "state", "now", "next 30 s", "measured", "expert", "why")
        print(table(columns, [_link(link) for link in links], least=("measured",), prose=True))
        if flows := [_flow(link, flow) for link in links for flow in link["flows"]]:
            print()
            print(table(("to", "what", "now", "held to", "floor", "deadline"), flows))
    return 0


def _rate(count: float) -> str | None:
    return f"{size(count)}/s" if count else None


def _link(link: Mapping[str, Any]) -> list[Any]:
    band, at = link["band"], link["measured_at"]
    return [
        link["name"],
        link["state"],
        None if link["state"] == "idle" else _rate(link["rate_bps"]),
        band and between(size(band["low_bps"]), size(band["high_bps"])) + "/s",
        at and latest(at),
        link["expert"],
        link["why"],
    ]


def _flow(link: Mapping[str, Any], flow: Mapping[str, Any]) -> list[Any]:
    name = flow["name"]
    return [
        link["name"],
        f"move of {name}" if flow["kind"] == "move" else f"transfer {name[:SHORT_ID]}",
        *(_rate(flow[key]) for key in ("rate_bps", "held_bps", "floor_bps")),
        clock(flow["deadline_at"], precise=True),
    ]
