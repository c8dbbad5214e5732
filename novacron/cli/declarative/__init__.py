"""``novacron apply``: makes the cluster match a file, through the API calls of the other commands."""

from __future__ import annotations

import argparse

from novacron.cli.command import CONNECTED_NODE, Command
from novacron.cli.options import QUIET, argument, flag, option


def _run(args: argparse.Namespace) -> int:
    from novacron.cli.declarative.command import apply_file

    return apply_file(args)


COMMANDS = [
    Command(
        "apply - Create and change VMs, networks and schedules from a file",
        "Check a YAML file, show how the cluster differs, and make the changes. What the file omits stays\nas it is, but its VMs are started unless they have `state: stopped`. No VM is restarted, and nothing\nis deleted without --prune. `novacron vm show NAME --yaml` prints such a file. The file is\napplied in the project that it names, or else in the command's.",
        {
            "novacron apply site.yaml --dry-run": "only show the difference",
            "novacron apply site.yaml": "",
            "novacron apply site.yaml --project shop": "",
            "novacron apply site.yaml --prune": "also delete what the file no longer lists",
        },
        _run,
        argument("FILE", "YAML of up to 4 MiB, 50000 values and 32 levels; - for standard input"),
        flag("--dry-run", "change nothing"),
        flag(
            "--prune",
            "delete what was created under the file's `name` and is no longer listed; disks go to the trash",
        ),
        flag("--yes", "skip the confirmation of --prune"),
        option(
            "--recreate VM",
            "create this VM anew, although it was renamed or is at another site; repeatable",
            action="append",
        ),
        QUIET,
        exit_codes={"1": "the file is invalid, a change failed, or something cannot be changed"},
        reach=CONNECTED_NODE,
    )
]
