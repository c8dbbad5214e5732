"""``novacron support bundle``: what somebody needs to help with a node, in one file."""

from __future__ import annotations

import argparse
import os
import time
from pathlib import Path

from novacron import rights
from novacron.cli.actions import add_group, add_node_action, add_shared_options
from novacron.cli.output.tables import as_json, cell
from novacron.cli.stored import Subparsers
from novacron.text import readable


def register(subparsers: Subparsers) -> None:
    """Add ``support`` and its action."""
    examples = [("novacron support bundle", "writes novacron-support-TIME.tar.gz here")]
    actions = add_group(
        subparsers,
        "support",
        "gather what somebody needs to help",
        "Gather what somebody needs to help with a node. Nothing is sent anywhere.",
        examples,
    )
    parser = add_node_action(
        actions,
        "bundle",
        make_bundle,
        "reports, logs, configuration and versions in one file",
        "Write boot reports, logs, the configuration, versions and what the node says of itself into one\n"
        "archive, also while the node is down. Keys, tokens, passwords and what guests show stay out; names\n"
        "and addresses do not. With --address or a context it holds the node's answers, and no files.",
        examples,
        {
            "0": "it is written, also if parts are missing",
            "1": "nothing of a node was found, it went away midway, or the file cannot be written",
        },
    )
    parser.add_argument(
        "-o",
        "--output",
        type=Path,
        default=Path(),
        metavar="FILE",
        help="a new file, or the directory for it",
    )
    add_shared_options(actions, passed_on=False)


def make_bundle(args: argparse.Namespace) -> int:
    from novacron.cli.support.bundle import gather

    name = time.strftime("novacron-support-%Y%m%dT%H%M%SZ", time.gmtime())
    with rights.reading(args.output):
        path = args.output / f"{name}.tar.gz" if os.path.isdir(args.output) else args.output
    bundle = gather(args)
    with rights.writing(path):
        bundle.write(path, name)
        size_bytes = path.stat().st_size
    status = 1 if bundle.cut_short else 0
    if args.json:
        print(as_json({"file": str(path), **bundle.manifest()}))
        return status
    print(f"{cell(path)}: {len(bundle.files)} files, {readable(size_bytes)}")
    for part, why in bundle.missing.items():
        print(f"  without {cell(part)}: {cell(why)}")
    print("Secrets are taken out; names and addresses are not. Look into it before you pass it on.")
    return status
