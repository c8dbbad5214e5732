"""The failed disk requests of one QEMU, other than those that found no space."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Awaitable, Callable, Collection, Mapping
from pathlib import Path
from typing import Any, Final

import trio

from novacron.durable import write_atomically
from novacron.vm.errors import VmConflictError
from novacron.vm.qemu import error_log, run_records
from novacron.vm.storage import block_nodes

RECORD_FILE: Final = "disk-errors.json"
PREFIX: Final = "I/O error on "
"""Begins what a VM's ``why`` says of them."""
UNKNOWN_DISK: Final = "a disk"
ATTACHED_BACKUP_NODE: Final = "attached-backup-disk"
"""Its errors are the guest's to see. They say nothing about the VM's own disks."""
_GUESTS_OWN: Final = ("No medium found", "Invalid argument")


class DiskErrors:
    """*directory* is QEMU's run directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.failed: dict[str, bool] = {}
        """The disks that await their repair, each with whether a write may have failed."""
        self.has_paused = False
        """Whether the guest is paused for them, and is to continue after the repair."""
        self.is_held = False
        """Whether somebody has paused the guest on purpose."""
        self.lacks_source = False
        """Whether the backup or source that a disk is still being copied from is out of reach."""
        self.reported: set[str] = set()
        """The disks whose errors have reached the guest, under the QEMU of an earlier release."""
        self.outlook = ""
        """What the repair waits for."""
        self.why_unfit = ""
        """Why this QEMU must never use its disks again. It holds even if the cause goes away."""
        self.restart_reason = ""
        """Set before the node kills a QEMU that cannot continue."""
        self._saved: bytes | None = None

    def note_event(self, disk: str, event: Mapping[str, Any]) -> None:
        """Record QEMU's event ``BLOCK_IO_ERROR`` about *disk*."""
        if event.get("node-name") == ATTACHED_BACKUP_NODE:
            return
        is_write = event.get("operation") != "read"
        if event.get("action") == "stop":
            self.has_paused = True
        elif event.get("reason") in _GUESTS_OWN or (disk == "seed" and is_write):
            return
        else:
            self.reported.add(disk)
        self.failed[disk] = is_write or self.failed.get(disk, False)

    async def read_stopped_disks(self, execute: Callable[[str], Awaitable[Any]]) -> str | None:
        """Ask for which disks QEMU has paused the guest; return a full disk's name."""
        statuses = {
            block_nodes.disk_name(one): one.get("io-status") for one in await execute("query-block")
        }
        full = next((name for name, status in statuses.items() if status == "nospace"), None)
        failed = [name for name, status in statuses.items() if status == "failed"]
        if (await execute("query-status"))["status"] != "io-error":
            return None
        if failed:  # Without the event, a write cannot be ruled out.
            may_be_write = self.failed.pop(UNKNOWN_DISK, True)
            self.failed = dict.fromkeys(failed, may_be_write) | self.failed
        elif full is None:
            self.failed.setdefault(UNKNOWN_DISK, False)
        self.has_paused |= bool(self.failed)
        return full

    async def has_lost_variables(self) -> bool:
        """Return whether a write of the UEFI variables has failed. A flash has no error policy."""
        report = "Could not update PFLASH"
        return await trio.to_thread.run_sync(error_log.has_logged, self._directory, report)

    def check_repaired(self, vm_name: str) -> None:
        """Raise VmConflictError while only the repair may resume the guest."""
        if self.failed:
            raise VmConflictError(
                f"cannot resume {vm_name}",
                why=self.describe({}, is_running=False),
                remedy="see the runbook disk-errors",
            )

    def name_disks(self, disks: Collection[str], pools: Mapping[str, str]) -> str:
        """Name the error on *disks*, with each one's pool if *pools* has it."""
        return PREFIX + ", ".join(
            one
            if one == UNKNOWN_DISK
            else f"disk {one}" + (f" in pool {pools[one]}" if one in pools else "")
            for one in sorted(disks)
        )

    def describe(self, pools: Mapping[str, str], *, is_running: bool) -> str:
        """Return what a VM's ``why`` says of its errors, if anything."""
        if self.failed:
            outlook = self.outlook or "the node is checking the pool"
            return f"{self.name_disks(self.failed, pools)}; {outlook}"
        if self.reported and is_running:
            advice = "check its file systems, and restart the VM so that it pauses instead"
            return f"{self.name_disks(self.reported, pools)} has reached the guest; {advice}"
        return ""

    async def save(self) -> None:
        """Keep what QEMU could not tell the next run of the node. A full disk only loses that."""
        record = {
            "failed": self.failed,
            "has_paused": self.has_paused,
            "is_held": self.is_held,
            "why_unfit": self.why_unfit,
        }
        content = json.dumps(record).encode() if self.failed or self.is_held else None

        def store() -> None:
            path = run_records.path_of(self._directory, RECORD_FILE)
            if content is None:
                path.unlink(missing_ok=True)
            else:
                write_atomically(path, content)

        if content != self._saved:
            with contextlib.suppress(OSError):
                await trio.to_thread.run_sync(store)
                self._saved = content

    async def load(self) -> None:
        """Take over what an earlier run of the node has saved."""

        def read() -> bytes:
            return run_records.path_of(self._directory, RECORD_FILE).read_bytes()

        with contextlib.suppress(OSError, ValueError, LookupError, TypeError):
            content = await trio.to_thread.run_sync(read)
            if self._saved is None:
                record, self._saved = json.loads(content), content
                self.failed = dict(record["failed"]) | self.failed
                self.has_paused |= bool(record["has_paused"])
                self.is_held |= bool(record["is_held"])
                self.why_unfit = str(record["why_unfit"])
