"""``novacron backup give``."""

from __future__ import annotations

import argparse
from functools import partial
from typing import TYPE_CHECKING

from novacron.cli.backups.commands import with_whole_listing
from novacron.cli.backups.targets import chosen_target, target_option, target_path
from novacron.cli.client import WRITE_TIMEOUT_SECONDS, client_for
from novacron.cli.command import CONNECTED_NODE, Command
from novacron.cli.options import DRY_RUN, argument, one_of, option
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell
from novacron.parsing.text import format_count

if TYPE_CHECKING:
    from novacron import responses


def give_backups(args: argparse.Namespace) -> int:
    client = client_for(args)
    path = f"{target_path(chosen_target(client, args))}/give"
    request = {"source": args.source, "made_in": args.made_in, "to": args.to_project}
    given: responses.GivenBackups = with_whole_listing(
        partial(client.post, path, request, timeout_seconds=WRITE_TIMEOUT_SECONDS)
    )
    count, vms = format_count(given["backups"], "backup"), ", ".join(given["vms"])
    return print_result(args, given, cell(f"project {given['project']} now has {count} of {vms}"))


COMMANDS = [
    Command(
        "give - Give backups to a project",
        "Give backups to a project, whose members can then restore them. Backups of a deleted project or of\nanother cluster belong to the administrators until then. A name selects only such backups; the id of\na VM or a backup selects them whoever has them.",
        {
            "novacron backup give lab_payroll --to-project finance": "the backups of one VM",
            "novacron backup give --made-in lab --to-project lab": "those of an earlier project lab",
        },
        give_backups,
        one_of(
            argument("VM", "VM name or id, or a backup id", dest="source", nargs="?"),
            option("--made-in PROJECT", "all backups without a project that were made in PROJECT"),
            required=True,
        ),
        option("--to-project PROJECT", "the project that gets them", required=True),
        target_option("--from"),
        DRY_RUN,
        reach=CONNECTED_NODE,
    ),
]
