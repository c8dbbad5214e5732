"""``novacron node stop-guests``: the last step of a host shutdown, which needs no running node."""

from __future__ import annotations

import argparse
import contextlib
import sys
from functools import partial
from typing import TYPE_CHECKING

from novacron.cli.command import DATA_DIRECTORY, Command
from novacron.cli.output.result import print_note, print_result
from novacron.cli.output.tables import cell
from novacron.cli.stored import StoredNode
from novacron.cli.task_progress import EXIT_FAILED

if TYPE_CHECKING:
    from pathlib import Path

    from novacron.data_directory import DataDirectory
    from novacron.orchestration.vms.host_shutdown import ShutdownOutcome
    from novacron.vm.spec import Vm


def shut_down_host_guests(args: argparse.Namespace) -> int:
    import trio

    from novacron.files.lock import (
        DataDirectoryBusyError,
        DataDirectoryLock,
        DataDirectoryUnusableError,
    )
    from novacron.orchestration.backups.host_shutdown import serve_backup
    from novacron.orchestration.imports.sources.host_shutdown import saved_address
    from novacron.orchestration.vms.host_shutdown import shut_down_guests
    from novacron.orchestration.vms.live_copies.host_shutdown import serve_source

    node = StoredNode(args, change=True)
    outcomes: list[ShutdownOutcome] = []

    async def serve_disks(data: DataDirectory, vm: Vm, run_directory: Path) -> None:
        if vm.importing is None:
            await serve_backup(node.keyring, data, vm, run_directory)
        else:
            await serve_source(partial(saved_address, node.keyring, data), vm, run_directory)

    def report_guest_shutdown(outcome: ShutdownOutcome) -> None:
        outcomes.append(outcome)
        why = f": {cell(outcome.why)}" if outcome.why else ""
        print_note(args, f"{cell(outcome.name)} {outcome.result.replace('_', ' ')}{why}")
        # For the journal: systemd may kill this command before the last guest is down.
        sys.stdout.flush()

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
            serve_disks,
        )
    document = {"vms": [outcome._asdict() for outcome in outcomes]}
    print_result(args, document, () if outcomes else "no VM is running")
    return 0 if all(outcome.result == "shut_down" for outcome in outcomes) else EXIT_FAILED


COMMANDS = [
    Command(
        "stop-guests - Shut down all guests before the host powers off",
        "Shut down the guests of this host, in parallel and in reverse order of --after. The node must be\nstopped. A guest that is still running after orchestration.shutdown_timeout is powered off. When\nthe node starts again, --autostart applies as after a reboot. Under systemd,\nnovacron-guests.service runs this at every shutdown.",
        {"novacron node stop-guests": "in a shutdown script, after `novacron stop`"},
        shut_down_host_guests,
        reach=DATA_DIRECTORY,
        exit_codes={"1": "a guest did not shut down cleanly, or the node is running"},
    )
]
