"""Recovery of the audit log's end position after a crash or tampering.

Reads only the head and the end of the last file; verification checks the whole log. A torn last
line results from a crash and is quarantined. Any other damage counts as tampering: the log is left
untouched and continues in a new file.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

from novacron.data_directory import DataDirectory
from novacron.durable import fsync_directory, write_durably
from novacron.record import Record
from novacron.security.audit.files import audit_files, first_seq, last_record, tail
from novacron.security.audit.head import AuditHead, HeadSlot
from novacron.security.audit.record import GENESIS, MAX_LINE_BYTES, parse

Events = list[tuple[str, dict[str, Any]]]


class AuditPosition(Record):
    """The end of the log, where the next record goes."""

    path: Path | None  # the last file, if any
    size: int
    seq: int  # of the last record; 0 if there is none
    hash: str
    generation: int  # of the head's last slot
    fresh: bool = False
    """Whether the next record must start a new file, to leave the last one untouched."""


def recover(data: DataDirectory, head: AuditHead) -> tuple[AuditPosition, list[str], Events]:
    """Recover the audit log; return its end position, warnings, and events to record first.

    The caller must hold the log's lock. Raises OSError on a disk error.
    """
    warnings: list[str] = []
    events: Events = []
    damaged_head = False
    try:
        slot = head.read()
    except ValueError:
        slot, damaged_head = None, True
    files = audit_files(data.audit)
    if not files and slot is None and not damaged_head:
        return AuditPosition(None, 0, 0, GENESIS, 0), warnings, events

    files = _quarantine_torn_line(data, files, warnings, events)
    generation = slot.generation if slot else 0
    reason, last_seq, last_hash = _check_end(files, slot)
    last = files[-1] if files else None
    if reason:
        # Skip past every sequence number seen, so that none is reused.
        seq = max(last_seq, slot.seq if slot else 0, *(first_seq(path) for path in files), 0)
        hash = slot.hash if slot is not None and slot.seq >= last_seq else last_hash
        warnings.append(
            f"The audit log was modified: {reason}. It has been preserved and continues in a new file; run `novacron audit verify` and see the runbook audit-broken."
        )
        events.append(("audit.restarted", {"reason": reason, "after_seq": seq}))
        position = AuditPosition(last, 0, seq, hash or GENESIS, generation, fresh=True)
        return position, warnings, events
    if damaged_head or slot is None:
        what = "damaged" if damaged_head else "missing"
        warnings.append(
            f"The audit log head {head.path} was {what} and has been rebuilt, so truncation of the log cannot be ruled out. See the runbook audit-broken."
        )
        events.append(("audit.head_rebuilt", {"was": what, "seq": last_seq}))
    size = last.stat().st_size if last else 0
    return AuditPosition(last, size, last_seq, last_hash, generation), warnings, events


def _check_end(files: list[Path], slot: HeadSlot | None) -> tuple[str, int, str]:
    """Check the end of the log; return the fault (empty if none) and the last seq and hash."""
    if not files:
        if slot is not None and slot.seq > 0:
            return f"the log files are missing ({slot.seq} records)", 0, ""
        return "", 0, GENESIS
    name = files[-1].name
    lines = tail(files[-1])
    try:
        last = last_record(files[-1], lines)
    except ValueError as exc:
        return str(exc), 0, ""
    seq, hash = last["seq"], last["hash"]
    if slot is None:
        return "", seq, hash
    if seq < slot.seq:
        lost = slot.seq - seq
        are = "record is" if lost == 1 else "records are"
        return f"{lost} {are} missing at the end of {name}", seq, hash
    if seq == slot.seq:
        if hash != slot.hash:
            return f"the last record of {name} does not match the head", seq, hash
        return "", seq, hash
    # Records past the head come from a crash between the two writes. They must form a chain.
    expected = hash
    for line in reversed(lines):
        try:
            record = parse(line)
        except ValueError:
            return f"a line near the end of {name} is corrupt", seq, hash
        if record["hash"] != expected:
            return f"the hash chain is broken at the end of {name}", seq, hash
        if record["seq"] <= slot.seq:
            break
        expected = record["prev"]
        if record["seq"] == slot.seq + 1 and expected != slot.hash:
            return f"the records at the end of {name} do not chain to the head", seq, hash
    return "", seq, hash


def _quarantine_torn_line(
    data: DataDirectory, files: list[Path], warnings: list[str], events: Events
) -> list[Path]:
    """Quarantine an incomplete last line of the log, and delete the last file if it is empty."""
    if not files:
        return files
    path = files[-1]
    with path.open("rb+") as file:
        size = file.seek(0, os.SEEK_END)
        start = max(0, size - 2 * MAX_LINE_BYTES)
        file.seek(start)
        end = file.read()
        keep = start + end.rfind(b"\n") + 1
        if keep == size and size:
            return files
        if keep < size and not (start and b"\n" not in end):
            torn = end[keep - start :]
            data.quarantine_area.mkdir(mode=0o700, exist_ok=True)
            aside = data.quarantine_area / f"{path.name}.torn-at-{keep}"
            write_durably(aside, torn)
            file.truncate(keep)
            os.fsync(file.fileno())
            warnings.append(
                f"The last line of the audit log was incomplete, probably after a crash; its {len(torn)} bytes were moved to {aside}."
            )
            events.append(
                ("audit.repaired", {"file": path.name, "offset": keep, "bytes": len(torn)})
            )
            size = keep
    if size == 0:
        # Created by a rotation and never written to: the end is in the file before.
        path.unlink()
        fsync_directory(path.parent)
        return files[:-1]
    return files
