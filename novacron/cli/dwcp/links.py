"""``novacron links``: measured and predicted link bandwidth, and how it is shared."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from novacron.cli.calls import Call
from novacron.cli.command import CONNECTED_NODE, POLLED, Command
from novacron.cli.output.progress import SHORT_ID_LENGTH, format_range, format_size
from novacron.cli.output.tables import table
from novacron.cli.times import format_last_seen, format_time

if TYPE_CHECKING:
    from novacron import responses


def _format_links(args: argparse.Namespace, response: responses.LinkList) -> str:
    if not (links := response["links"]):
        return "no links yet: a link is measured during transfers and migrations"
    columns = ("to", "state", "rate", "next 30 s", "measured", "predictor", "reason")
    text = table(columns, list(map(_link_table_row, links)), optional=("measured",), wrap_last=True)
    if flows := [_link_flow_table_row(link, flow) for link in links for flow in link["flows"]]:
        text += "\n\n" + table(("to", "flow", "rate", "limit", "floor", "deadline"), flows)
    return text


def _format_byte_rate(count: float) -> str | None:
    return f"{format_size(count)}/s" if count else None


def _link_table_row(link: responses.PredictedLink) -> list[object]:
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


def _link_flow_table_row(link: responses.PredictedLink, flow: responses.LinkFlow) -> list[object]:
    """Return the table row of one transfer or migration (*flow*) that is using a network link."""
    name = flow["name"]
    return [
        link["name"],
        f"migration of {name}" if flow["kind"] == "move" else f"transfer {name[:SHORT_ID_LENGTH]}",
        *map(_format_byte_rate, (flow["rate_bps"], flow["held_bps"], flow["floor_bps"])),
        format_time(flow["deadline_at"], precise=True),
    ]


COMMANDS = [
    Command(
        "links - Show measured and predicted link bandwidth",
        "Show each outgoing link: its current rate, the predicted range for the next 30 s, and which\npredictor is used and why. Then list the transfers and migrations that share it.",
        {
            "novacron links": "show rates, predictions and throttled flows",
            "novacron links --json": "include recent samples and predicted ranges",
        },
        Call("GET /links", _format_links),
        reach=CONNECTED_NODE,
        watch=POLLED,
    )
]
