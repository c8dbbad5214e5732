"""``novacron node stop-guests``: the last step of a host shutdown, which needs no running node."""

from __future__ import annotations

import argparse
import contextlib
from typing import TYPE_CHECKING

from novacron.cli.output.tables import as_json, cell
from novacron.cli.stored import StoredNode, Subparsers, add_action
from novacron.cli.task_progress import EXIT_FAILED

if TYPE_CHECKING:
    from novacron.orchestration.vms.host_shutdown import ShutdownOutcome


def add_stop_guests_command(actions: Subparsers) -> None:
    add_action(
        actions,
        "stop-guests",
        "Shut down all guests before the host powers off",
        "Shut down the guests of this host, in parallel and in reverse order of --after. The node must be\n"
        "stopped. A guest that is still running after orchestration.shutdown_timeout is powered off. When\n"
        "the node starts again, --autostart applies as after a reboot. Under systemd,\n"
        "novacron-guests.service runs this at every shutdown.",
        [("novacron node stop-guests", "in a shutdown script, after `novacron stop`")],
        {"1": "a guest did not shut down cleanly, or the node is running"},
    ).set_defaults(run=shut_down_host_guests)


def shut_down_host_guests(args: argparse.Namespace) -> int:
    import trio

    from novacron.files.lock import (
        DataDirectoryBusyError,
        DataDirectoryLock,
        DataDirectoryUnusableError,
    )
    from novacron.orchestration.backups.host_shutdown import serve_backup
    from novacron.orchestration.vms.host_shutdown import shut_down_guests

    node = StoredNode(args, change=True)
    outcomes: list[ShutdownOutcome] = []

    def report_guest_shutdown(outcome: ShutdownOutcome) -> None:
        outcomes.append(outcome)
        if not args.json:
            why = f": {cell(outcome.why)}" if outcome.why else ""
            # Flush for the journal: systemd may kill this command before the last guest is down.
            print(f"{cell(outcome.name)} {outcome.result.replace('_', ' ')}{why}", flush=True)

    with contextlib.ExitStack() as stack:
        try:
            stack.callback(DataDirectoryLock(node.directory, "stop-guests").release)
        except DataDirectoryBusyError as exc:
            raise DataDirectoryBusyError(
                "cannot shut down the guests",
                why="the node is running",
                remedy="stop the node first (novacron stop), or stop individual VMs with `novacron vm stop`",
            ) from exc
        except DataDirectoryUnusableError:
            # No node can run on a full or read-only disk, and the guests still need shutting down.
            pass
        settings = node.settings
        trio.run(
            shut_down_guests,
            settings.vm,
            settings.orchestration,
            node.directory,
            report_guest_shutdown,
            serve_backup,
        )
    if args.json:
        print(as_json({"vms": [outcome._asdict() for outcome in outcomes]}))
    elif not outcomes:
        print("no VM is running")
    return 0 if all(outcome.result == "shut_down" for outcome in outcomes) else EXIT_FAILED
