"""The options of ``novacron cluster maintain``. The rest loads only when it runs."""

from __future__ import annotations

import argparse

from novacron.cli.actions import add_client_options, add_node_action, add_quiet_option
from novacron.cli.stored import Subparsers, parse_duration

DEFAULT_TIMEOUT_SECONDS = 1800.0


def add_maintain_command(actions: Subparsers) -> None:
    parser = add_node_action(
        actions,
        "maintain",
        maintain_cluster,
        "Update or reboot all hosts, one at a time",
        "For one host after another: check that the quorum, the capacity and the replicas allow it, drain\n"
        "the node, run a command on this machine, wait until the node is back and its replicas are current,\n"
        "and undrain it. The run stops at the first failure; the same command resumes it.",
        [
            (
                "novacron cluster maintain --reboot --run 'ssh {host} \"sudo apt upgrade -y && sudo reboot\"'",
                "",
            ),
            ("novacron cluster maintain --run './update {host}' --dry-run", "only check"),
        ],
        {"1": "the run stopped, or the dry run found an obstacle"},
        {"~/.local/state/novacron/maintenance/": "the progress of an unfinished run"},
    )
    parser.add_argument(
        "nodes", nargs="*", metavar="NODE", help="node names or ids (default: all nodes)"
    )
    parser.add_argument(
        "--run",
        dest="host_command",
        required=True,
        type=_parse_command,
        metavar="COMMAND",
        help="shell command to run on this machine for each host; {host} is the node's name",
    )
    parser.add_argument(
        "--reboot",
        action="store_true",
        help="the command reboots the host: tolerate a dropped connection, and wait for a new boot id",
    )
    parser.add_argument(
        "--timeout",
        type=parse_duration,
        default=DEFAULT_TIMEOUT_SECONDS,
        metavar="TIME",
        help="limit of each wait for a host or for replicas (default: 30m)",
    )
    parser.add_argument(
        "--dry-run", action="store_true", help="check each host and show the plan; change nothing"
    )
    unfinished = parser.add_mutually_exclusive_group()
    unfinished.add_argument(
        "--resume", action="store_true", help="resume an unfinished run with a different command"
    )
    unfinished.add_argument(
        "--start-over", action="store_true", help="repeat the hosts that an unfinished run has done"
    )
    add_quiet_option(parser)
    add_client_options(parser, forwardable=False)


def _parse_command(text: str) -> str:
    if not text.strip():
        raise argparse.ArgumentTypeError("expected a shell command")
    return text


def maintain_cluster(args: argparse.Namespace) -> int:
    from novacron.cli.cluster.maintain.run import ClusterMaintenance

    maintenance = ClusterMaintenance(args)
    return maintenance.show_plan() if args.dry_run else maintenance.run()
