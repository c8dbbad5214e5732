"""``novacron dwcp``: the configured and actual data transport, its links and streams."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from novacron.cli.calls import Call
from novacron.cli.command import CONNECTED_NODE, POLLED, Command
from novacron.cli.options import flag
from novacron.cli.output.progress import SHORT_ID_LENGTH, format_size
from novacron.cli.output.tables import cell, pairs, table

if TYPE_CHECKING:
    from novacron import responses


def _format_transport(args: argparse.Namespace, response: responses.DwcpView) -> str:
    choices = {
        name: value
        for name, value in response.items()
        if isinstance(value, Mapping) and "wanted" in value
    }
    rows = [
        [name, *(value.get(column) for column in ("wanted", "got", "why"))]
        for name, value in choices.items()
    ]
    rest = {
        name: value
        for name, value in response.items()
        if name not in choices and name != "links" and value is not None
    }
    lines = [pairs(rest)] if rest else []
    lines.append(table(("", "configured", "actual", "reason"), rows, wrap_last=True))
    links = response.get("links") or []
    for link in links:
        lines += ["", _format_link_status(link, choices.get("rdma", {}))]
        if args.streams:
            streams = [_stream_table_row(stream) for stream in link.get("streams", ())]
            columns = ("id", "state", "transport", "rtt", "rate", "sent", "received", "retransmits", "congestion")  # fmt: skip
            optional = ("congestion", "transport", "received", "state")
            lines.append(table(columns, streams, optional=optional))
    return "\n".join(lines if links else [*lines, "\nno links to other nodes"])


def _format_link_status(link: Mapping[str, Any], node_rdma: Mapping[str, Any]) -> str:
    streams = link.get("streams", ())
    counters = link.get("counters") or {}
    crypt = "encrypted" if link.get("encrypted") else "not encrypted"
    lines = [
        f"{cell(link.get('peer'))}: version {cell(link.get('protocol'))} over "
        f"{cell(link.get('mover'))}, {crypt}, {len(streams)} {'stream' if len(streams) == 1 else 'streams'}",
        f"  sent {format_size(counters.get('sent_bytes', 0))}, "
        f"received {format_size(counters.get('received_bytes', 0))}, "
        f"resent {format_size(counters.get('resent_bytes', 0))}",
    ]
    if link.get("remote_host"):
        network = f" ({cell(link['network'])} network)" if link.get("network") else ""
        lines.append(
            f"  addresses: {cell(link.get('local_host'))} to {cell(link['remote_host'])}{network}"
        )
    if link.get("warning"):
        lines.append(f"  warning: {cell(link['warning'])}")
    if link.get("why"):
        lines.append(f"  degraded: {cell(link['why'])}")
    rdma = link.get("rdma") or {}
    # A node-wide reason for no RDMA is already in the table.
    if rdma.get("why") and rdma["why"] != node_rdma.get("why"):
        lines.append(f"  no RDMA: {cell(rdma['why'])}")
    return "\n".join([*lines, *_path_lines(link)])


def _path_lines(link: Mapping[str, Any]) -> list[str]:
    """Format a link's path type, congestion control and queue state."""
    lines = []
    path = link.get("path") or {}
    if path.get("name"):
        lines.append(f"  path: {cell(path['name'])} ({cell(path.get('why'))})")
    congestion = link.get("congestion") or {}
    if congestion.get("wanted") or congestion.get("got"):
        line = f"  congestion control: configured {cell(congestion.get('wanted'))}, actual {cell(congestion.get('got'))}"
        if congestion.get("other_end"):
            line += f", peer {cell(congestion['other_end'])}"
        lines.append(line + (f"; {cell(congestion['why'])}" if congestion.get("why") else ""))
    queue = link.get("queue") or {}
    if queue.get("state"):
        line = f"  queue: {cell(queue['state'])}"
        if queue.get("pace_bps"):
            line += f", paced at {format_size(queue['pace_bps'])}/s"
        if queue.get("least_rtt_us"):
            line += (
                f", round trip {queue.get('rtt_us', 0) / 1000:.1f} ms"
                f" (minimum {queue['least_rtt_us'] / 1000:.1f} ms)"
            )
        lines.append(line + (f" ({cell(queue['why'])})" if queue.get("why") else ""))
    return lines


def _stream_table_row(stream: Mapping[str, Any]) -> list[Any]:
    """Return the table row of one connection (*stream*) of a data link to another node."""
    rtt = stream.get("rtt_us")
    rate = stream.get("delivery_rate")
    return [
        str(stream.get("id", ""))[:SHORT_ID_LENGTH],
        stream.get("state"),
        stream.get("mover"),
        f"{rtt / 1000:.1f} ms" if rtt else None,
        f"{format_size(rate)}/s" if rate else None,
        format_size(stream.get("sent_bytes", 0)),
        format_size(stream.get("received_bytes", 0)),
        stream.get("total_retrans"),
        stream.get("congestion") or None,
    ]


COMMANDS = [
    Command(
        "dwcp - Show the data transport (DWCP) and its links",
        "Show the configured and actual protocol, encryption and RDMA of the data transport, and why\nthey differ. Then list each link to another node and, with --streams, its streams.",
        {
            "novacron dwcp": "show the protocol version, encryption and RDMA",
            "novacron dwcp --streams": "show RTT, rate and retransmits per connection",
        },
        Call("GET /dwcp", _format_transport),
        flag("--streams", "also list the streams of each link"),
        reach=CONNECTED_NODE,
        watch=POLLED,
    )
]
