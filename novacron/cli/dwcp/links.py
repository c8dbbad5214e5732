"""``novacron links``: measured and predicted link bandwidth, and how it is shared."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from typing import Any

from novacron.cli.actions import add_client_options, add_node_action
from novacron.cli.client import client_for
from novacron.cli.output.progress import SHORT_ID_LENGTH, format_range, format_size
from novacron.cli.output.tables import as_json, table
from novacron.cli.stored import Subparsers
from novacron.cli.times import format_last_seen, format_time


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron links`` command to the parser."""
    parser = add_node_action(
        subparsers,
        "links",
        show_link_bandwidth,
        "Show measured and predicted link bandwidth",
        "Show each outgoing link: its current rate, the predicted range for the next 30 s, and which\npredictor is used and why. Then list the transfers and migrations that share it.",
        [
            ("novacron links", "show rates, predictions and throttled flows"),
            ("novacron links --json", "include recent samples and predicted ranges"),
        ],
    )
    add_client_options(parser, forwardable=False)


def show_link_bandwidth(args: argparse.Namespace) -> int:
    response = client_for(args).get("links")
    links = response["links"]
    if args.json:
        print(as_json(response))
    elif not links:
        print("no links yet: a link is measured during transfers and migrations")
    else:
        columns = ("to", "state", "rate", "next 30 s", "measured", "predictor", "reason")
        print(
            table(
                columns,
                [_link_table_row(link) for link in links],
                optional=("measured",),
                wrap_last=True,
            )
        )
        if flows := [_link_flow_table_row(link, flow) for link in links for flow in link["flows"]]:
            print()
            print(table(("to", "flow", "rate", "limit", "floor", "deadline"), flows))
    return 0


def _format_byte_rate(count: float) -> str | None:
    return f"{format_size(count)}/s" if count else None


def _link_table_row(link: Mapping[str, Any]) -> list[Any]:
    """Return a table row with the current and predicted bandwidth of the link to a peer."""
    band, at = link["band"], link["measured_at"]
    return [
        link["name"],
        link["state"],
        None if link["state"] == "idle" else _format_byte_rate(link["rate_bps"]),
        band and format_range(format_size(band["low_bps"]), format_size(band["high_bps"])) + "/s",
        at and format_last_seen(at),
        link["expert"],
        link["why"],
    ]


def _link_flow_table_row(link: Mapping[str, Any], flow: Mapping[str, Any]) -> list[Any]:
    """Return the table row of one transfer or migration (*flow*) that is using a network link."""
    name = flow["name"]
    return [
        link["name"],
        f"migration of {name}" if flow["kind"] == "move" else f"transfer {name[:SHORT_ID_LENGTH]}",
        *(_format_byte_rate(flow[key]) for key in ("rate_bps", "held_bps", "floor_bps")),
        format_time(flow["deadline_at"], precise=True),
    ]
