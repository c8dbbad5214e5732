"""``novacron hde index``: the deduplication index of received blocks."""

from __future__ import annotations

import argparse
import contextlib
from typing import TYPE_CHECKING

from novacron.cli.manual import manual
from novacron.cli.output.progress import format_size
from novacron.cli.output.tables import as_json, cell, table
from novacron.cli.stored import StoredNode, Subparsers, add_action

if TYPE_CHECKING:
    from novacron.dwcp.hde.blocks.library import BlockLibrary

_FILES = {"DATA_DIR/dwcp/blocks/": "index files; safe to delete while the node is stopped"}


def add_dedup_index_commands(actions: Subparsers) -> None:
    parser = actions.add_parser(
        "index",
        help="Show or clear the deduplication index",
        description="Show or clear the index of blocks in received files, which lets senders skip data that the\nnode already has. Each tenant has its own index.",
        epilog=manual(
            examples=[
                ("novacron hde index show", "show the index size per tenant"),
                ("novacron hde index clear --tenant acme", "clear one tenant's index"),
            ],
            files=_FILES,
        ),
    )
    index_actions = parser.add_subparsers(dest="index_action", metavar="ACTION", required=True)
    show = add_action(
        index_actions,
        "show",
        "Show the index size per tenant",
        "Show each tenant's number of indexed files and blocks, and the size of its index.",
        [("novacron hde index show --json", "")],
    )
    show.set_defaults(run=show_dedup_index)
    clear = add_action(
        index_actions,
        "clear",
        "Clear the index",
        "Clear the index of one or all tenants. No file is changed. Later transfers are sent in full,\nexcept where they overwrite an existing file.",
        [("novacron hde index clear --tenant acme", "one tenant only")],
    )
    clear.add_argument(
        "--tenant", metavar="NAME", help="only this tenant's deduplication index (default: all)"
    )
    clear.set_defaults(run=clear_dedup_index)


def _open_dedup_index(node: StoredNode) -> BlockLibrary:
    from novacron.dwcp.hde.blocks.library import BlockLibrary

    directory = node.directory.root / "dwcp" / "blocks"
    return BlockLibrary(directory, node.settings.dwcp.hde, None, sweep=False)


def show_dedup_index(args: argparse.Namespace) -> int:
    with contextlib.closing(_open_dedup_index(StoredNode(args, change=False))) as library:
        found = sorted(library.index_statistics())
    rows = [
        [
            cell(each.tenant),
            each.files,
            format_size(each.indexed_bytes),
            each.blocks,
            format_size(each.size_bytes),
        ]
        for each in found
    ]
    if args.json:
        print(as_json({"tenants": [each._asdict() for each in found]}))
    elif not found:
        print("the index is empty")
    else:
        print(table(("tenant", "files", "content", "blocks", "index"), rows))
    return 0


def clear_dedup_index(args: argparse.Namespace) -> int:
    node = StoredNode(args, change=True)
    node.audit("hde.index.clear", args.tenant or "all")
    with contextlib.closing(_open_dedup_index(node)) as library:
        library.clear(args.tenant)
    if args.json:
        print(as_json({"cleared": args.tenant}))
    else:
        print(f"Cleared the index of {args.tenant or 'all tenants'}.")
    return 0
