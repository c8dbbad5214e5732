"""The audit record format and its hash chain. No I/O.

A line is canonical JSON (sorted keys, no spaces, ASCII), so each record has exactly one encoding
and any other counts as tampering. ``hash`` is the SHA-256 of the record without ``hash``; ``prev``
is the hash of the previous record. The hash uses no key: verifiers would need it too, and whoever
can write the log can usually read the node's keys.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from typing import Any

from novacron.errors import LocalProtocolError, SecurityError
from novacron.files.documents import canonical_json

GENESIS = "0" * 64  # ``prev`` of the first record
MAX_LINE_BYTES = 128 * 1024
"""Bounds how much of a file's end is read to find its last record."""
_MAX_FIELD_LENGTH = 1024
_MAX_DETAILS_BYTES = MAX_LINE_BYTES - 1024 - 5 * 12 * _MAX_FIELD_LENGTH
"""The space left if every character of the five text fields is a 12-byte escaped surrogate pair."""

COLUMNS = (
    "seq",
    "time",
    "action",
    "actor",
    "target",
    "outcome",
    "source",
    "details",
    "prev",
    "hash",
)
"""The fields of a record, in the order of an export."""
_FIELDS = frozenset(COLUMNS)


class AuditRecordError(SecurityError, LocalProtocolError):
    """The details of an audit record are not JSON-serializable."""

    code = "security.audit_record"


class AuditEntry:
    """An audit record that has no sequence number or hash yet."""

    __slots__ = ("fields",)

    def __init__(
        self,
        time: str,
        action: str,
        actor: str,
        target: str,
        outcome: str,
        source: str,
        details: Mapping[str, Any],
    ) -> None:
        try:
            encoded = canonical_json(dict(details))
        except (TypeError, ValueError, RecursionError) as exc:
            raise AuditRecordError(
                f"cannot record the action {action}", why="the details are not JSON-serializable"
            ) from exc
        if len(encoded) > _MAX_DETAILS_BYTES:
            stored_details: Any = {"left_out_bytes": len(encoded)}
        else:
            # Decoded again: a later change to the caller's objects must not change the record.
            stored_details = json.loads(encoded)
        self.fields: dict[str, Any] = {
            "time": time,
            "action": _truncate_and_escape(action),
            "actor": _truncate_and_escape(actor),
            "target": _truncate_and_escape(target),
            "outcome": _truncate_and_escape(outcome),
            "source": _truncate_and_escape(source),
            "details": stored_details,
        }


def _truncate_and_escape(value: str) -> str:
    # Escape lone surrogates (from non-UTF-8 file names), which cannot be exported.
    return value[:_MAX_FIELD_LENGTH].encode("utf-8", "backslashreplace").decode()


def seal(entry: AuditEntry, seq: int, prev: str) -> tuple[bytes, str]:
    """Chain *entry* to the hash *prev* as record *seq*; return its log line and hash."""
    record = {**entry.fields, "seq": seq, "prev": prev}
    hash = hashlib.sha256(canonical_json(record)).hexdigest()
    return canonical_json({**record, "hash": hash}) + b"\n", hash


def parse(line: bytes) -> dict[str, Any]:  # *line* has no newline
    """Parse an audit log line; raise ValueError unless it is exactly what :func:`seal` writes."""
    try:
        record = json.loads(line)
    except (ValueError, RecursionError):
        raise ValueError("invalid JSON") from None
    if not isinstance(record, dict) or record.keys() != _FIELDS:
        raise ValueError("the audit record has missing or unexpected fields")
    if type(record["seq"]) is not int or not isinstance(record["hash"], str):
        raise ValueError("an audit record field has the wrong type")
    try:
        same = canonical_json(record) == line
    except (ValueError, RecursionError):
        same = False
    if not same:
        raise ValueError("the audit record was rewritten in a non-canonical encoding")
    bare = {name: value for name, value in record.items() if name != "hash"}
    if hashlib.sha256(canonical_json(bare)).hexdigest() != record["hash"]:
        raise ValueError("the audit record was modified: hash mismatch")
    return record
