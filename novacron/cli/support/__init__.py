"""``novacron support bundle``: collect a node's diagnostics in one archive."""

from __future__ import annotations

import argparse
import os
import time
from pathlib import Path

from novacron.cli.actions import add_group, add_node_action, add_shared_options
from novacron.cli.output.tables import as_json, cell
from novacron.cli.stored import Subparsers
from novacron.parsing.text import format_size
from novacron.system import rights


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron support bundle`` command to the parser."""
    examples = [("novacron support bundle", "writes novacron-support-TIME.tar.gz here")]
    actions = add_group(
        subparsers,
        "support",
        "Collect diagnostics for support",
        "Collect a node's diagnostics for support. Nothing is sent anywhere.",
        examples,
    )
    parser = add_node_action(
        actions,
        "bundle",
        create_support_bundle,
        "Write a support bundle",
        "Write boot reports, logs, the configuration, versions and the node's status to one archive, even\nif the node is down. Keys, tokens, passwords and guest output are excluded; names and addresses\nare not. With --address or a context, the bundle has only API responses and no files.",
        examples,
        {
            "0": "the bundle was written, possibly with parts missing",
            "1": "no node data was found, the node became unreachable, or the file is not writable",
        },
    )
    parser.add_argument(
        "-o", "--output", type=Path, default=Path(), metavar="FILE", help="output file or directory"
    )
    add_shared_options(actions, forwardable=False)


def create_support_bundle(args: argparse.Namespace) -> int:
    from novacron.cli.support.bundle import gather

    name = time.strftime("novacron-support-%Y%m%dT%H%M%SZ", time.gmtime())
    with rights.as_reader(args.output):
        path = args.output / f"{name}.tar.gz" if os.path.isdir(args.output) else args.output
    bundle = gather(args)
    with rights.as_writer(path):
        bundle.write(path, name)
        size_bytes = path.stat().st_size
    status = 1 if bundle.interrupted else 0
    if args.json:
        print(as_json({"file": str(path), **bundle.manifest()}))
        return status
    print(f"{cell(path)}: {len(bundle.files)} files, {format_size(size_bytes)}")
    for part, why in bundle.missing.items():
        print(f"  missing {cell(part)}: {cell(why)}")
    print("Secrets are redacted; names and addresses are not. Review the bundle before sharing it.")
    return status
