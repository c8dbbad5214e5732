"""``novacron transfers``: list, watch, pause, resume, cancel and rate-limit transfers."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import TYPE_CHECKING

from novacron.cli.calls import Call, quote_segment
from novacron.cli.client import client_for
from novacron.cli.command import CONNECTED_NODE, POLLED, Command, Group, Reach
from novacron.cli.dwcp.encoding import format_encoding
from novacron.cli.dwcp.transfer_arguments import parse_rate
from novacron.cli.follower import RetryingClient, follow_transfers
from novacron.cli.options import argument, flag
from novacron.cli.output.progress import (
    SHORT_ID_LENGTH,
    format_seconds,
    format_size,
    fraction_done,
    is_complete,
    open_screen,
)
from novacron.cli.output.result import is_silent, print_note, print_result, prints_json
from novacron.cli.output.tables import cell, pairs, table
from novacron.cli.times import format_time

if TYPE_CHECKING:
    from novacron import responses


EXIT_FAILED = 1
_COLUMNS = "id direction peer state done size rate eta files time path destination"


def _transfer_table_row(view: responses.Transfer) -> list[object]:
    first, *more = view["paths"] or [""]  # unknown on the receiving side
    moving = view["state"] in ("moving", "finishing")
    eta = view["eta_seconds"]
    return [
        view["id"][:SHORT_ID_LENGTH],
        view["direction"],
        str(view["peer"])[:SHORT_ID_LENGTH],
        view["state"],
        f"{fraction_done(view):.0%}",
        format_size(view["bytes_total"]),
        f"{format_size(view['rate_bps'])}/s" if moving else None,
        format_seconds(eta) if moving and eta is not None else None,
        f"{view['files_done']}/{view['files_total']}",
        format_time(view["finished_at"] or view["started_at"] or view["created_at"]),
        f"{first} and {len(more)} more" if more else first,
        view["destination"],
    ]


def _format_transfers(args: argparse.Namespace, response: responses.TransferList) -> str:
    if not (views := response["transfers"]):
        return "no transfers"
    optional = ("files", "peer", "size", "time", "destination")
    lines = [table(_COLUMNS.split(), list(map(_transfer_table_row, views)), optional=optional)]
    for view in views:
        if view["state"] == "failed" and view["why"]:
            lines.append(f"\n{view['id'][:SHORT_ID_LENGTH]} failed: {cell(view['why'])}")
            if view["remedy"]:
                lines.append(f"  remedy: {cell(view['remedy'])}")
    return "\n".join(lines)


def show_transfer(args: argparse.Namespace) -> int:
    view: responses.Transfer = client_for(args).get(f"transfers/{_quote_id(args.id)}")
    return print_result(args, view, _format_transfer(view))


def _format_transfer(view: responses.Transfer) -> Iterator[str]:
    shown = {name: value for name, value in view.items() if name != "coding"}
    for name, value in view.items():
        if isinstance(value, int) and (name.startswith("bytes_") or name == "wire_bytes"):
            shown[name] = f"{value} ({format_size(value)})"
    for at in ("created_at", "started_at", "finished_at", "deadline_at"):
        shown[at] = format_time(view[at], precise=True)
    for rate in ("rate_bps", "wire_rate_bps"):
        shown[rate] = f"{format_size(view[rate])}/s"
    yield from (pairs(shown), "", format_encoding(view["coding"]))


def watch_transfers(args: argparse.Namespace) -> int:
    def print_change(view: responses.Transfer) -> None:
        if prints_json(args):
            print(json.dumps(view, ensure_ascii=False), flush=True)

    with closing(open_screen(sys.stdout, silent=is_silent(args))) as screen:
        follower, ids = RetryingClient(args, screen.notify), [_quote_id(id) for id in args.ids]
        views = follow_transfers(follower, ids, screen, print_change)
    print_note(args, map(_format_end, views) if views else "no active transfers")
    return 0 if all(map(is_complete, views)) else EXIT_FAILED


def _format_end(view: responses.Transfer) -> str:
    # The bar is gone and state changes were already printed, so be brief.
    why = f": {cell(view['why'])}" if view["why"] else ""
    skipped = f", {view['files_skipped']} skipped" if view["files_skipped"] else ""
    return f"{view['id'][:SHORT_ID_LENGTH]} {view['state']}{why}{skipped}"


def _control(args: argparse.Namespace, ids: Sequence[str], body: object = None) -> int:
    """Pause, resume, cancel or limit the transfers *ids*, as the command's action says."""
    client, action = client_for(args), args.action
    views: list[responses.Transfer] = [
        client.post(f"transfers/{_quote_id(id)}/{action}", body, f"{action} transfer {id}")
        for id in ids
    ]
    return print_result(args, {"transfers": views}, map(_format_state, views))


def _format_state(view: responses.Transfer) -> str:
    limit = f", limited to {format_size(view['limit_bps'])}/s" if view["limit_bps"] else ""
    return f"{view['id']} {view['state']}{limit}"


def _quote_id(text: str) -> str:
    return quote_segment(text.lower())


def _control_command(title: str, description: str) -> Command:
    examples = {f"novacron transfers {title.split()[0]} 5f0c": ""}
    ids = argument("ID", "transfer ids", dest="ids", nargs="+")
    return Command(title, description, examples, lambda args: _control(args, args.ids), ids)


COMMANDS = [
    Group(
        "transfers - List, watch and control file transfers",
        "List, watch and control the local node's incoming and outgoing transfers. The default action\nis `list`. An ID may be shortened to a prefix of at least four characters.",
        {
            "novacron transfers": "list active and recent transfers",
            "novacron transfers watch": "show progress until all have finished",
            "novacron transfers limit 5f0c 50M": "limit a transfer to 50 MB/s",
        },
        Command(
            "list - List transfers",
            "List active and recent transfers, newest first. TIME is when a transfer ended or, if it is\nstill active, when it started.",
            {"novacron transfers list --active --json": ""},
            Call(
                "GET /transfers",
                _format_transfers,
                query=lambda args: {"state": "active" if args.active else "all"},
            ),
            flag("--active", "only active transfers"),
            watch=POLLED,
        ),
        Command(
            "show - Show the details of a transfer",
            "Show the details of a transfer: its progress, the encodings used and why, and their CPU time.",
            {"novacron transfers show 5f0c": ""},
            show_transfer,
            argument("ID", "transfer id"),
            watch=POLLED,
        ),
        Command(
            "watch - Watch transfers until they finish",
            "Show progress until the transfers finish: bars on a terminal, periodic lines otherwise. Ctrl-C\nstops watching; the transfers continue.",
            {
                "novacron transfers watch": "all active transfers",
                "novacron transfers watch 5f0c --json": "one JSON object per update",
            },
            watch_transfers,
            argument("ID", "transfer ids (default: all active)", dest="ids", nargs="*"),
            exit_codes={
                "0": "all transfers completed",
                "1": "a transfer failed, was cancelled or skipped files",
                "130": "interrupted; the transfers continue",
            },
        ),
        _control_command(
            "pause - Pause transfers", "Pause transfers and keep their partial data for `resume`."
        ),
        _control_command("resume - Resume paused transfers", "Resume paused transfers."),
        _control_command(
            "cancel - Cancel transfers",
            "Cancel transfers. Partial files are removed; complete files are kept.",
        ),
        Command(
            "limit - Set the rate limit of a transfer",
            "Change the rate limit of a transfer. dwcp.amst.limit_bps limits the total of all transfers.",
            {
                "novacron transfers limit 5f0c 800Mbit": "100 MB/s",
                "novacron transfers limit 5f0c none": "remove the limit",
            },
            lambda args: _control(args, [args.id], {"limit_bps": args.rate}),
            argument("ID", "transfer id"),
            argument(
                "RATE",
                "bytes per second: 500k, 10M, 1.5G (decimal), 64MiB (binary); bits: 800Mbit; or none",
                type=parse_rate,
            ),
        ),
        reach=Reach(before=CONNECTED_NODE.after),
        default="list",
        files={"DATA_DIR/dwcp/": "resume state of interrupted transfers"},
    )
]
