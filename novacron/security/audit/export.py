"""Filtering and formatting of audit records for export. No I/O.

JSON Lines output is the log's own format. CSV contains every field, so :func:`row_to_line` can
rebuild the line and the export can be verified. CEF (ArcSight Common Event Format, version 0) is
for SIEM collectors and drops data it has no field for.
"""

from __future__ import annotations

import csv
import io
import ipaddress
import json
import re
from typing import Any

from novacron.files import documents
from novacron.parsing.address import partition_address
from novacron.record import Record
from novacron.security.audit.record import COLUMNS, parse

FORMATS = ("jsonl", "csv", "cef")

_FORMULA = re.compile(r"'*(?:[\t\r\n]|\s*[=+@-])")
"""Matches a cell that a spreadsheet would evaluate; one added apostrophe escapes it."""

_SEVERITIES = {"denied": 6, "failure": 5}
_NOTABLE = ("audit.restarted", "audit.head_rebuilt", "audit.repaired", "audit.lost")
"""High-severity actions: the log was tampered with or has a gap."""


class Selection(Record):
    """An audit record filter. All fields must match; empty strings and None match anything."""

    after: int = 0
    since: float | None = None
    """Inclusive, in seconds since the epoch."""
    until: float | None = None
    """Exclusive, in seconds since the epoch."""
    actor: str = ""
    action: str = ""
    """A prefix, like :attr:`actor`."""
    outcome: str = ""

    @property
    def is_unfiltered(self) -> bool:
        """Whether no filter other than *after* is set."""
        return self._replace(after=0) == Selection()

    def matches(self, record: dict[str, Any]) -> bool:
        """Return whether *record* passes the filter. An invalid timestamp fails any time bound."""
        if record.get("seq", 0) <= self.after:
            return False
        if not str(record.get("action")).startswith(self.action):
            return False
        if not str(record.get("actor")).startswith(self.actor):
            return False
        if self.outcome and record.get("outcome") != self.outcome:
            return False
        if self.since is None and self.until is None:
            return True
        try:
            moment = documents.parse_time(record.get("time"))
        except ValueError:
            return False
        return (self.since is None or moment >= self.since) and (
            self.until is None or moment < self.until
        )


def header(format: str) -> str:
    """Return the header line of the export *format*, if it has one."""
    return _format_csv_row(COLUMNS) if format == "csv" else ""


def render(record: dict[str, Any], line: bytes, format: str, version: str) -> str:
    """Format an audit record for export, given its raw log *line* and the product *version*."""
    if format == "csv":
        values = {**record, "details": documents.canonical_json(record["details"]).decode()}
        cells = [str(values[column]) for column in COLUMNS]
        return _format_csv_row([f"'{cell}" if _FORMULA.match(cell) else cell for cell in cells])
    if format == "cef":
        return _format_record_as_cef(record, version) + "\n"
    return line.decode("ascii", "replace") + "\n"


def is_csv(first_line: bytes) -> bool:
    """Return whether *first_line* is the header of a CSV audit export."""
    return first_line.strip() == _format_csv_row(COLUMNS).strip().encode()


def row_to_line(row: list[str]) -> bytes:
    """Rebuild the audit log line from a CSV row; an invalid row yields an invalid line."""
    plain = [cell.removeprefix("'") if _FORMULA.match(cell) else cell for cell in row]
    line = _csv_row_to_json(plain)
    if plain != row:
        try:
            parse(line)
        except ValueError:
            return _csv_row_to_json(row)  # Earlier releases did not escape: the apostrophe is data.
    return line


def _csv_row_to_json(row: list[str]) -> bytes:
    try:
        record: dict[str, Any] = dict(zip(COLUMNS, row, strict=True))
        record["seq"] = int(record["seq"])
        record["details"] = json.loads(record["details"])
        # Require the canonical encoding, as in the log: with a duplicate key, a reader might see
        # the first value while the hash covers the second.
        if [str(record["seq"]), documents.canonical_json(record["details"]).decode()] != [
            row[COLUMNS.index("seq")],
            row[COLUMNS.index("details")],
        ]:
            return b""
        return documents.canonical_json(record)
    except (ValueError, RecursionError):
        return b""


def _format_csv_row(values: tuple[str, ...] | list[str]) -> str:
    buffer = io.StringIO()
    csv.writer(buffer, lineterminator="\r\n").writerow(values)  # RFC 4180
    return buffer.getvalue()


def _format_record_as_cef(record: dict[str, Any], version: str) -> str:
    action, outcome = str(record["action"]), str(record["outcome"])
    severity = 8 if action in _NOTABLE else _SEVERITIES.get(outcome, 3)
    head = ("NovaCron", "NovaCron", version, action, action)
    fields = {
        "rt": _to_epoch_milliseconds(record["time"]),
        "externalId": str(record["seq"]),
        "suser": str(record["actor"]),
        "outcome": outcome,
        **_cef_source_fields(str(record["source"])),
        "cs1Label": "target",
        "cs1": str(record["target"]),
        "cs2Label": "hash",
        "cs2": str(record["hash"]),
        "msg": documents.canonical_json(record["details"]).decode(),
    }
    named = " ".join(f"{name}={_escape_cef(value, '=')}" for name, value in fields.items() if value)
    return "CEF:0|" + "|".join(_escape_cef(part, "|") for part in head) + f"|{severity}|{named}"


def _to_epoch_milliseconds(time: Any) -> str:
    try:
        return str(round(documents.parse_time(time) * 1000))
    except ValueError:
        # Export the corrupt record anyway; log verification will report it.
        return ""


def _cef_source_fields(source: str) -> dict[str, str]:
    host, port = partition_address(source)
    try:
        version = ipaddress.ip_address(host).version
    except ValueError:
        return {"shost": source}
    # CEF puts IPv6 addresses in a custom field.
    named = {"src": host} if version == 4 else {"c6a2Label": "source", "c6a2": host}
    return named | ({"spt": port} if port and port.isdecimal() else {})


def _escape_cef(text: str, reserved: str) -> str:
    for character in ("\\", reserved):
        text = text.replace(character, "\\" + character)
    return text.replace("\r", "\\r").replace("\n", "\\n")
