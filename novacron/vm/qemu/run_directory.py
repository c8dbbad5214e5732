"""The directory in which a VM's QEMU runs, and the files that the node keeps for one run."""

from __future__ import annotations

import contextlib
from pathlib import Path

from novacron.durable import make_directory
from novacron.vm.qemu import (
    disk_errors,
    error_log,
    freeze,
    loopback_guard,
    passed_files,
    run_records,
    volume_switch,
)
from novacron.vm.storage.backup_chains import is_served_socket

START_MARKER = "starting"
"""In the run directory while a new QEMU is paused, until its disks are set up."""
HARDWARE_FILE = "hardware.json"
MIGRATED_HISTORY_FILE = "carried.json"
"""The history received with a migration; removed when the VM's next QEMU starts."""


def prepare_run_directory(directory: Path) -> None:
    """Create a VM's run directory and clear stale sockets. Console and QEMU logs are retained."""
    make_directory(directory, 0o770)
    run_records.prepare(directory)
    for name in (passed_files.LIST_FILE, disk_errors.RECORD_FILE):
        run_records.path_of(directory, name).unlink(missing_ok=True)
    for name in (
        freeze.MARKER,
        loopback_guard.MARKER,
        volume_switch.MARKER,
        MIGRATED_HISTORY_FILE,
        START_MARKER,
        HARDWARE_FILE,  # Earlier releases kept these two here.
        passed_files.LIST_FILE,
    ):
        (directory / name).unlink(missing_ok=True)
    for entry in directory.iterdir():
        # The QEMU of an earlier release could create links, which the node would follow.
        if entry.is_symlink() or (entry.is_socket() and not is_served_socket(entry.name)):
            entry.unlink()
    with contextlib.suppress(OSError):  # a full disk does not keep a VM from starting
        error_log.mark_run(directory)
