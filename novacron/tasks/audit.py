"""Writes to the audit log how tasks have ended.

A task stores a notice in the transaction that ends it, and the notice goes once the log has it. So
neither a crash nor a log that cannot be written loses an end, and no task waits for the log. A crash
between the two steps repeats a record.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import trio

from novacron.database.host_records import HostRecords, Remove
from novacron.files.documents import format_time
from novacron.files.stored import Stored
from novacron.tasks.requesters import Requester
from novacron.tasks.stored_records import load_records
from novacron.tasks.table import END_NOTICE_KIND

if TYPE_CHECKING:
    from novacron.security.audit.log import AuditLog

ACTION: Final = "task.end"
MAX_ERROR_CHARS: Final = 1000


class _Notice(Stored):
    """The fields of the task's record, but with the state ``interrupted`` after a node's stop."""

    id: str
    kind: str
    subject: str
    caller: str
    state: str
    finished_at: float
    error: dict[str, str] | None
    requester: Requester | None = None


async def audit_ends(records: HostRecords, audit: AuditLog) -> None:
    """Write the stored notices, oldest first. Raises AuditUnavailableError or DatabaseError."""
    notices, _ = await load_records(records, END_NOTICE_KIND, _Notice, "task")
    for notice in sorted(notices, key=lambda one: one.finished_at):
        target = f"task:{notice.id} kind={notice.kind} state={notice.state}"
        outcome = "success" if notice.state == "done" else "failure"
        await trio.lowlevel.checkpoint()
        # Or an orderly stop would repeat the record too.
        with trio.CancelScope(shield=True):
            await audit.append(ACTION, notice.caller, target, outcome, details=_details(notice))
            await records.apply(Remove(END_NOTICE_KIND, notice.id))


def _details(notice: _Notice) -> dict[str, Any]:
    details = {
        "task": notice.id,
        "kind": notice.kind,
        "name": notice.subject,
        "state": notice.state,
        "finished": format_time(notice.finished_at),
        **(notice.requester or {}),
    }
    if error := notice.error:
        why = ": ".join(filter(None, (error.get("what"), error.get("why"))))
        details |= {"reason": error.get("code", ""), "why": why[:MAX_ERROR_CHARS]}
    return details
