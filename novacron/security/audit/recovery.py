"""Finding the end of the audit log after whatever happened to it.

Reads the end of the last file and the head, never the whole log: that is what a verification is
for. A torn last line is what a crash leaves, and is set aside. Anything else means that somebody
or something changed the log: it is left untouched, and a new file goes on after it.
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
from novacron.security.audit.record import GENESIS, LONGEST_LINE, parse

Events = list[tuple[str, dict[str, Any]]]


class AuditPosition(Record):
    """The end of the log, where the next record goes."""

    path: Path | None
    """The last file; None when there is none."""
    size: int
    seq: int
    """Number of the last record; 0 when there is none."""
    hash: str
    generation: int
    """The generation of the head's last slot."""
    fresh: bool = False
    """The next record begins a new file, because the last one is not to be touched."""


def recover(data: DataDirectory, head: AuditHead) -> tuple[AuditPosition, list[str], Events]:
    """The end of the log, warnings for the operator, and events to record first.

    The caller holds the log's lock.

    Raises:
      OSError: the disk refuses.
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

    files = _cut_torn_line(data, files, warnings, events)
    generation = slot.generation if slot else 0
    reason, last_seq, last_hash = _end(files, slot)
    last = files[-1] if files else None
    if reason:
        # Past everything that was ever there, so that no number is used twice.
        seq = max(last_seq, slot.seq if slot else 0, *(first_seq(path) for path in files), 0)
        hash = slot.hash if slot is not None and slot.seq >= last_seq else last_hash
        warnings.append(
            f"The audit log was changed: {reason}. It was left as it is and goes on in a new file; "
            "run `novacron audit verify` and see the runbook audit-broken."
        )
        events.append(("audit.restarted", {"reason": reason, "after_seq": seq}))
        position = AuditPosition(last, 0, seq, hash or GENESIS, generation, fresh=True)
        return position, warnings, events
    if damaged_head or slot is None:
        what = "damaged" if damaged_head else "missing"
        warnings.append(
            f"The audit log's head {head.path} was {what} and was made anew: whether records are "
            "missing at the end of the log is unknown. See the runbook audit-broken."
        )
        events.append(("audit.head_rebuilt", {"was": what, "seq": last_seq}))
    size = last.stat().st_size if last else 0
    return AuditPosition(last, size, last_seq, last_hash, generation), warnings, events


def _end(files: list[Path], slot: HeadSlot | None) -> tuple[str, int, str]:
    """The fault at the end of the log (empty if none), and its last record."""
    if not files:
        if slot is not None and slot.seq > 0:
            return f"its files are gone, which held {slot.seq} records", 0, ""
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
            return f"the last record of {name} is not the one that was written", seq, hash
        return "", seq, hash
    # Records after the head: a crash between the two writes. They must follow from each other.
    expected = hash
    for line in reversed(lines):
        try:
            record = parse(line)
        except ValueError:
            return f"a line near the end of {name} is damaged", seq, hash
        if record["hash"] != expected:
            return f"the records at the end of {name} do not follow from each other", seq, hash
        if record["seq"] <= slot.seq:
            break
        expected = record["prev"]
        if record["seq"] == slot.seq + 1 and expected != slot.hash:
            return f"the records at the end of {name} do not follow from the head", seq, hash
    return "", seq, hash


def _cut_torn_line(
    data: DataDirectory, files: list[Path], warnings: list[str], events: Events
) -> list[Path]:
    """Set aside what follows the last line feed of the last file, and a file of nothing else."""
    if not files:
        return files
    path = files[-1]
    with path.open("rb+") as file:
        size = file.seek(0, os.SEEK_END)
        start = max(0, size - 2 * LONGEST_LINE)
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
                f"The last line of the audit log was incomplete, as a crash leaves it; its "
                f"{len(torn)} bytes lie in {aside} now."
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
