"""The options of ``novacron cluster maintain``. The rest loads only when it runs."""

from __future__ import annotations

import argparse

from novacron.cli.command import CONNECTED_NODE, Command
from novacron.cli.options import QUIET, argument, flag, one_of, option
from novacron.cli.stored import parse_duration

DEFAULT_TIMEOUT_SECONDS = 1800.0


def _parse_command(text: str) -> str:
    if not text.strip():
        raise argparse.ArgumentTypeError("expected a shell command")
    return text


def maintain_cluster(args: argparse.Namespace) -> int:
    from novacron.cli.cluster.maintain.run import ClusterMaintenance

    maintenance = ClusterMaintenance(args)
    return maintenance.show_plan() if args.dry_run else maintenance.run()


COMMANDS = [
    Command(
        "maintain - Update or reboot all hosts, one at a time",
        "For one host after another: check that the quorum, the capacity and the replicas allow it, drain\nthe node, run a command on this machine, wait until the node is back and its replicas are current,\nand undrain it. The run stops at the first failure, and while another voter is critical; the same\ncommand resumes it.",
        {
            "novacron cluster maintain --reboot --run 'ssh {host} \"sudo apt upgrade -y && sudo reboot\"'": "",
            "novacron cluster maintain --run './update {host}' --dry-run": "only check",
        },
        maintain_cluster,
        argument(
            "NODE",
            "node names or ids, in the order to take them; the connected node and this machine come last (default: all nodes)",
            dest="nodes",
            nargs="*",
        ),
        option(
            "--run COMMAND",
            "shell command to run on this machine for each host; {host} is the node's name",
            dest="host_command",
            required=True,
            type=_parse_command,
        ),
        flag(
            "--reboot",
            "the command reboots the host: tolerate a dropped connection, and wait for a new boot id",
        ),
        option(
            "--timeout TIME",
            "limit of each wait for a host or for replicas (default: 30m)",
            type=parse_duration,
            default=DEFAULT_TIMEOUT_SECONDS,
        ),
        option(
            "--ignore-critical NODE",
            "take other hosts down although this voter is critical; repeatable",
            action="append",
            default=[],
            newer=True,
        ),
        flag("--dry-run", "check each host and show the plan; change nothing"),
        one_of(
            flag("--resume", "resume an unfinished run with a different command"),
            flag("--start-over", "repeat the hosts that an unfinished run has done"),
        ),
        QUIET,
        exit_codes={"1": "the run stopped, or the dry run found an obstacle"},
        files={"~/.local/state/novacron/maintenance/": "the progress of an unfinished run"},
        reach=CONNECTED_NODE,
    )
]
