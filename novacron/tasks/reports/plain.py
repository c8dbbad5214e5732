"""The report of a task about one thing, and the notes that any result may have.

A member of a result means the same in every kind of task; see ``responses/task_results.py``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from novacron.parsing.text import format_count, format_size
from novacron.tasks.reports.parts import format_seconds, new_item, new_report, remark
from novacron.tasks.trash_notes import describe_trashed, describe_undo

if TYPE_CHECKING:
    from novacron import responses


_FACTS: Final[Mapping[str, Callable[[Any], str]]] = {
    "downtime_seconds": lambda seconds: f"Downtime: {format_seconds(seconds)}",
    "node": "Now on {}".format,
    "from": "Came from {}".format,
    "snapshot": "Snapshot: {}".format,
    "paused_seconds": lambda seconds: f"Paused for {format_seconds(seconds)}",
    "disk": "Disk: {}".format,
    "size_bytes": lambda size: f"Size: {format_size(size)}",
    "pool": "Pool: {}".format,
    "nic": lambda nic: f"NIC: {nic.get('name') or nic['mac']}",
    "drive": "Drive: {}".format,
    "firmware": lambda firmware: f"Firmware: {firmware.upper()}",
    "added_cpus": lambda count: f"Added {format_count(count, 'vCPU')}",
    "added_memory_bytes": lambda size: f"Added {format_size(size)} of memory",
    "backup": lambda backup: f"Backup {backup['id'][:8]} in {backup['target']}",
    "backups": lambda count: f"Verified {format_count(count, 'backup')}",
    "boot_seconds": lambda seconds: f"Booted in {format_seconds(seconds)}",
    "serial": "Serial number in the guest: {}".format,
    "read_bytes": lambda size: f"Read {format_size(size)}",
    "sent_bytes": lambda size: f"Sent {format_size(size)}",
    "free_bytes": lambda size: f"Free space: {format_size(size)}",
    "deleted": lambda ids: f"Deleted {format_count(len(ids), 'backup')}",
    "removed": lambda locks: f"Removed {format_count(len(locks), 'lock')}",
    "kept": lambda locks: f"Kept {format_count(len(locks), 'lock')}",
    "sha256": "SHA-256: {}".format,
    "version": "Version: {}".format,
    "merge_postponed": "Postponed: {}".format,
    "going_back": "The original: {}".format,
}


def report_facts(result: Mapping[str, Any]) -> responses.TaskReport:
    facts = [word(result[key]) for key, word in _FACTS.items() if result.get(key)]
    warnings = [*result.get("warnings", ()), *filter(None, [result.get("guest_advice")])]
    return new_report(" ".join(f"{fact.rstrip('.')}." for fact in facts), warnings=warnings)


def add_notes(report: responses.TaskReport, result: Mapping[str, Any]) -> None:
    """Add the members of ``TaskNotes`` to *report*."""
    # The warning of a task that has failed in part repeats its failures.
    if (warning := result.get("warning")) and not report["failures"]:
        # That of a migration has the label that clients put before each warning.
        report["warnings"].append(warning.removeprefix("warning: "))
    report["warnings"] += [f"before it can start: {one}" for one in result.get("before_start", ())]
    report["remarks"] += remark("Not carried over", result.get("not_carried_over"))
    report["remarks"] += remark("Detached disks", result.get("removed_disks"))
    report["items"] += [
        new_item(
            "ok",
            entry.get("vm") or "files",
            "moved to the trash",
            describe_trashed(entry),
            remedy=describe_undo(entry),
            time_label="kept until",
            time=entry["expires_at"],
        )
        for entry in result.get("trash", ())
    ]
