"""``novacron apply``: makes the cluster match a file, through the API calls of the other commands."""

from __future__ import annotations

import argparse

from novacron.cli.actions import add_client_options, add_node_action, add_quiet_option
from novacron.cli.stored import Subparsers


def register(subparsers: Subparsers) -> None:
    parser = add_node_action(
        subparsers,
        "apply",
        _run,
        "Create and change VMs, networks and schedules from a file",
        "Check a YAML file, show how the cluster differs, and make the changes. What the file omits stays\nas it is, but its VMs are started unless they have `state: stopped`. No VM is restarted, and nothing\nis deleted without --prune. `novacron vm show NAME --yaml` prints such a file.",
        [
            ("novacron apply site.yaml --dry-run", "only show the difference"),
            ("novacron apply site.yaml", ""),
            ("novacron apply site.yaml --prune", "also delete what the file no longer lists"),
        ],
        {"1": "the file is invalid, a change failed, or something cannot be changed"},
    )
    parser.add_argument(
        "file",
        metavar="FILE",
        help="YAML of up to 4 MiB, 50000 values and 32 levels; - for standard input",
    )
    parser.add_argument("--dry-run", action="store_true", help="change nothing")
    parser.add_argument(
        "--prune",
        action="store_true",
        help="delete what was created under the file's `name` and is no longer listed; disks go to the trash",
    )
    parser.add_argument("--yes", action="store_true", help="skip the confirmation of --prune")
    add_quiet_option(parser)
    add_client_options(parser, forwardable=False)


def _run(args: argparse.Namespace) -> int:
    # Help and completion must not load pydantic.
    from novacron.cli.declarative.command import apply_file

    return apply_file(args)
