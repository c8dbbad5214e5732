"""``novacron hde index``: the deduplication index of received blocks."""

from __future__ import annotations

import argparse
import contextlib
from typing import TYPE_CHECKING

from novacron.cli.command import Command, Group
from novacron.cli.options import option
from novacron.cli.output.progress import format_size
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell, table
from novacron.cli.stored import StoredNode

if TYPE_CHECKING:
    from novacron.dwcp.hde.blocks.library import BlockLibrary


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
    text = table(("tenant", "files", "content", "blocks", "index"), rows)
    document = {"tenants": [each._asdict() for each in found]}
    return print_result(args, document, text if found else "the index is empty")


def clear_dedup_index(args: argparse.Namespace) -> int:
    node = StoredNode(args, change=True)
    node.audit("hde.index.clear", args.tenant or "all")
    with contextlib.closing(_open_dedup_index(node)) as library:
        library.clear(args.tenant)
    text = f"Cleared the index of {args.tenant or 'all tenants'}."
    return print_result(args, {"cleared": args.tenant}, text)


COMMANDS = [
    Group(
        "index - Show or clear the deduplication index",
        "Show or clear the index of blocks in received files, which lets senders skip data that the\nnode already has. Each tenant has its own index.",
        {
            "novacron hde index show": "show the index size per tenant",
            "novacron hde index clear --tenant acme": "clear one tenant's index",
        },
        Command(
            "show - Show the index size per tenant",
            "Show each tenant's number of indexed files and blocks, and the size of its index.",
            {"novacron hde index show --json": ""},
            show_dedup_index,
        ),
        Command(
            "clear - Clear the index",
            "Clear the index of one or all tenants. No file is changed. Later transfers are sent in full,\nexcept where they overwrite an existing file.",
            {"novacron hde index clear --tenant acme": "one tenant only"},
            clear_dedup_index,
            option("--tenant NAME", "only this tenant's deduplication index (default: all)"),
        ),
        files={"DATA_DIR/dwcp/blocks/": "index files; safe to delete while the node is stopped"},
        dest="index_action",
    )
]
