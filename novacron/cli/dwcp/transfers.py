"""``novacron transfers``: list, watch, pause, resume, cancel and rate-limit transfers."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Mapping, Sequence
from typing import Any

from novacron.cli.actions import add_client_options, add_group, add_node_action
from novacron.cli.client import client_for
from novacron.cli.dwcp.encoding import format_encoding
from novacron.cli.dwcp.transfer_arguments import parse_rate
from novacron.cli.follower import RetryingClient, follow_transfers
from novacron.cli.node.status import items_of
from novacron.cli.output.progress import (
    SHORT_ID_LENGTH,
    View,
    format_seconds,
    format_size,
    fraction_done,
    is_complete,
    open_screen,
)
from novacron.cli.output.tables import as_json, cell, pairs, table
from novacron.cli.stored import Subparsers
from novacron.cli.times import format_time

EXIT_FAILED = 1


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron transfers`` command and its actions to the parser."""
    actions = add_group(
        subparsers,
        "transfers",
        "List, watch and control file transfers",
        "List, watch and control the local node's incoming and outgoing transfers. The default action\nis `list`. An ID may be shortened to a prefix of at least four characters.",
        [
            ("novacron transfers", "list active and recent transfers"),
            ("novacron transfers watch", "show progress until all have finished"),
            ("novacron transfers limit 5f0c 50M", "limit a transfer to 50 MB/s"),
        ],
        {"DATA_DIR/dwcp/": "resume state of interrupted transfers"},
    )

    listing = _add_transfers_subcommand(
        actions,
        "list",
        "List transfers",
        "List active and recent transfers, newest first. TIME is when a transfer ended or, if it is\nstill active, when it started.",
        [("novacron transfers list --active --json", "")],
    )
    listing.add_argument("--active", action="store_true", help="only active transfers")
    listing.set_defaults(run=list_transfers)

    show = _add_transfers_subcommand(
        actions,
        "show",
        "Show the details of a transfer",
        "Show the details of a transfer: its progress, the encodings used and why, and their CPU time.",
        [("novacron transfers show 5f0c", "")],
    )
    show.add_argument("id", metavar="ID", help="transfer id")
    show.set_defaults(run=show_transfer)

    watch = _add_transfers_subcommand(
        actions,
        "watch",
        "Watch transfers until they finish",
        "Show progress until the transfers finish: bars on a terminal, periodic lines otherwise. Ctrl-C\nstops watching; the transfers continue.",
        [
            ("novacron transfers watch", "all active transfers"),
            ("novacron transfers watch 5f0c --json", "one JSON object per update"),
        ],
        {
            "0": "all transfers completed",
            "1": "a transfer failed, was cancelled or skipped files",
            "130": "interrupted; the transfers continue",
        },
    )
    watch.add_argument("ids", nargs="*", metavar="ID", help="transfer ids (default: all active)")
    watch.set_defaults(run=watch_transfers)

    for name, summary, description in (
        ("pause", "Pause transfers", "Pause transfers and keep their partial data for `resume`."),
        ("resume", "Resume paused transfers", "Resume paused transfers."),
        (
            "cancel",
            "Cancel transfers",
            "Cancel transfers. Partial files are removed; complete files are kept.",
        ),
    ):
        examples = [(f"novacron transfers {name} 5f0c", "")]
        action = _add_transfers_subcommand(actions, name, summary, description, examples)
        action.add_argument("ids", nargs="+", metavar="ID", help="transfer ids")
        action.set_defaults(run=pause_resume_or_cancel_transfers)

    limit = _add_transfers_subcommand(
        actions,
        "limit",
        "Set the rate limit of a transfer",
        "Change the rate limit of a transfer. dwcp.amst.limit_bps limits the total of all transfers.",
        [
            ("novacron transfers limit 5f0c 800Mbit", "100 MB/s"),
            ("novacron transfers limit 5f0c none", "remove the limit"),
        ],
    )
    limit.add_argument("id", metavar="ID", help="transfer id")
    limit.add_argument(
        "rate",
        type=parse_rate,
        metavar="RATE",
        help="bytes per second: 500k, 10M, 1.5G (decimal), 64MiB (binary); bits: 800Mbit; or none",
    )
    limit.set_defaults(run=set_transfer_rate_limit)


def _add_transfers_subcommand(
    actions: Subparsers,
    name: str,
    help: str,
    description: str,
    examples: Sequence[tuple[str, str]],
    exit_codes: Mapping[str, str] | None = None,
) -> argparse.ArgumentParser:
    parser = add_node_action(actions, name, None, help, description, examples, exit_codes)
    add_client_options(parser, forwardable=False)
    return parser


_COLUMNS = (
    "id",
    "direction",
    "peer",
    "state",
    "done",
    "size",
    "rate",
    "eta",
    "files",
    "time",
    "path",
    "destination",
)


def _transfer_table_row(view: View) -> list[Any]:
    paths = view["paths"] or [None]  # unknown on the receiving side
    more = len(paths) - 1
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
        f"{paths[0]} and {more} more" if more else paths[0],
        view["destination"],
    ]


def list_transfers(args: argparse.Namespace) -> int:
    response = client_for(args).get(f"transfers?state={'active' if args.active else 'all'}")
    if args.json:
        print(as_json(response))
        return 0
    views = items_of(response, "transfers")
    if not views:
        print("no transfers")
        return 0
    optional = ("files", "peer", "size", "time", "destination")
    print(table(_COLUMNS, [_transfer_table_row(view) for view in views], optional=optional))
    for view in views:
        if view["state"] == "failed" and view["why"]:
            print(f"\n{view['id'][:SHORT_ID_LENGTH]} failed: {cell(view['why'])}")
            if view["remedy"]:
                print(f"  remedy: {cell(view['remedy'])}")
    return 0


_SIZES = (
    "bytes_total",
    "bytes_done",
    "bytes_moved",
    "bytes_zero",
    "bytes_deduplicated",
    "bytes_resent",
    "wire_bytes",
)


def show_transfer(args: argparse.Namespace) -> int:
    view = client_for(args).get(f"transfers/{_quote_id(args.id)}")
    if args.json:
        print(as_json(view))
        return 0
    shown = dict(view)
    for name in _SIZES:
        shown[name] = f"{shown[name]} ({format_size(shown[name])})"
    for name in ("created_at", "started_at", "finished_at", "deadline_at"):
        shown[name] = format_time(shown[name], precise=True)
    coding = shown.pop("coding")
    shown["rate_bps"] = f"{format_size(shown['rate_bps'])}/s"
    shown["wire_rate_bps"] = f"{format_size(shown['wire_rate_bps'])}/s"
    print(pairs(shown))
    print()
    print(format_encoding(coding))
    return 0


def watch_transfers(args: argparse.Namespace) -> int:
    screen = open_screen(sys.stdout, silent=args.json)
    follower = RetryingClient(args, screen.notify)

    def print_transfer_as_json(view: View) -> None:
        print(json.dumps(view, ensure_ascii=False), flush=True)

    try:
        views = follow_transfers(
            follower,
            [_quote_id(id) for id in args.ids],
            screen,
            print_transfer_as_json if args.json else lambda view: None,
        )
    finally:
        screen.close()
    if not args.json:
        for view in views:
            # The bar is gone and state changes were already printed, so be brief.
            why = f": {cell(view['why'])}" if view["why"] else ""
            if view["files_skipped"]:
                why += f", {view['files_skipped']} skipped"
            print(f"{view['id'][:SHORT_ID_LENGTH]} {view['state']}{why}")
        if not views:
            print("no active transfers")
    return 0 if all(map(is_complete, views)) else EXIT_FAILED


def pause_resume_or_cancel_transfers(args: argparse.Namespace) -> int:
    client = client_for(args)
    views = [
        client.post(
            f"transfers/{_quote_id(id)}/{args.action}", None, f"{args.action} transfer {id}"
        )
        for id in args.ids
    ]
    _print_transfer_states(args, views)
    return 0


def set_transfer_rate_limit(args: argparse.Namespace) -> int:
    body = {"limit_bps": args.rate}
    path = f"transfers/{_quote_id(args.id)}/limit"
    _print_transfer_states(args, [client_for(args).post(path, body, f"limit transfer {args.id}")])
    return 0


def _print_transfer_states(args: argparse.Namespace, views: Sequence[View]) -> None:
    if args.json:
        print(as_json({"transfers": views}))
        return
    for view in views:
        limit = f", limited to {format_size(view['limit_bps'])}/s" if view["limit_bps"] else ""
        print(f"{view['id']} {view['state']}{limit}")


def _quote_id(text: str) -> str:
    """Percent-encode a transfer id as one URL path segment; the node validates it."""
    from urllib.parse import quote

    return quote(text.lower(), safe="") or "-"
