"""Verification of the audit log against checkpoints stored outside the node.

A record's hash covers every record before it. So a checkpoint that matches proves the whole log up
to its record, and one that does not match shows that this record or an earlier one was changed.
Commands, routes and the database call a checkpoint an *anchor*.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterable
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from novacron.errors import InvalidError, SecurityError
from novacron.files import documents
from novacron.record import Record
from novacron.security.audit.files import audit_files, first_seq, last_record, tail
from novacron.security.audit.record import parse

if TYPE_CHECKING:
    from novacron import responses

MAX_LISTED_MISMATCHES: Final = 5
"""After a rewrite no checkpoint matches, so the first few mismatches are enough."""


class AnchorsInvalidError(SecurityError, InvalidError):
    """A list of checkpoints is unreadable or malformed."""

    code = "security.audit_anchors"


class AuditCheckpoint(Record):
    """The sequence number and hash of the last record in a node's audit log at some time."""

    node_id: str
    seq: int
    hash: str
    recorded: float
    """Seconds since the epoch, by the node's clock."""

    @property
    def when(self) -> str:
        """The time at which the checkpoint was recorded, formatted for display."""
        return documents.format_time(self.recorded)

    def document(self) -> responses.Anchor:
        """Return the checkpoint as a JSON-serializable dict."""
        return {"node_id": self.node_id, "seq": self.seq, "hash": self.hash, "recorded": self.when}


def read_anchors(document: Any, source_name: str) -> list[AuditCheckpoint]:
    """Parse the output of ``novacron audit anchors --json``, or raise AnchorsInvalidError."""
    entries = document.get("anchors") if isinstance(document, dict) else None
    if not isinstance(entries, list):
        raise _unreadable_anchors_error(source_name, 'expected {"anchors": [...]}')
    found = []
    for number, entry in enumerate(entries):
        try:
            fields = entry["node_id"], entry["seq"], entry["hash"]
            if tuple(map(type, fields)) != (str, int, str):
                raise TypeError
            found.append(AuditCheckpoint(*fields, documents.parse_time(entry["recorded"])))
        except (TypeError, KeyError, ValueError):
            why = f"entry {number} needs valid node_id, seq, hash and recorded fields"
            raise _unreadable_anchors_error(source_name, why) from None
    return found


def read_anchors_file(path: Path) -> list[AuditCheckpoint]:
    """Read audit checkpoints from a JSON file, or raise AnchorsInvalidError."""
    try:
        document = json.loads(path.read_bytes())
    except OSError as exc:
        raise _unreadable_anchors_error(str(path), exc.strerror or type(exc).__name__) from exc
    except (ValueError, RecursionError):
        raise _unreadable_anchors_error(str(path), "invalid JSON") from None
    return read_anchors(document, str(path))


def _unreadable_anchors_error(where: str, why: str) -> AnchorsInvalidError:
    return AnchorsInvalidError(
        f"cannot read anchors from {where}",
        why=why,
        remedy="export the anchors with `novacron audit anchors --node ID --json` on a node that shares the database",
    )


class CheckpointVerifier:
    """Compares the checkpoints past record *after* with the audit log, read from the start."""

    def __init__(self, anchors: Iterable[AuditCheckpoint], after: int = 0) -> None:
        self._checkpoints = sorted(
            {a for a in anchors if a.seq > after}, key=lambda a: (a.seq, a.recorded)
        )
        self._anchored_seqs = {anchor.seq for anchor in self._checkpoints}
        self._found: dict[int, str] = {}

    def add_record(self, seq: int, hash: str) -> None:
        """Remember the hash of a verified audit record if an anchor refers to it."""
        if seq in self._anchored_seqs:
            self._found[seq] = hash

    def summarize(
        self, first: int | None, last: int, *, filtered: bool = False
    ) -> tuple[dict[str, Any], list[tuple[int, str]]]:
        """Return the comparison summary and its findings, as (anchor seq or 0, message) pairs.

        Args:
          first: The sequence number of the first record; None if the log is empty.
          last: The sequence number of the last record.
          filtered: Whether the log was filtered, so that anchored records may be absent.
        """
        matching = [a for a in self._checkpoints if self._found.get(a.seq) == a.hash]
        differing = [a for a in self._checkpoints if self._found.get(a.seq, a.hash) != a.hash]
        beyond = [a for a in self._checkpoints if a.seq > last] if not filtered else []
        older = [a for a in self._checkpoints if first is not None and a.seq < first]
        newest = matching[-1] if matching else None
        findings = [
            (each.seq, self._describe_hash_mismatch(each, matching))
            for each in differing[:MAX_LISTED_MISMATCHES]
        ]
        if more := differing[MAX_LISTED_MISMATCHES:]:
            text = (
                f"{len(more)} more anchors do not match, up to the one recorded at {more[-1].when}"
            )
            findings.append((more[-1].seq, text))
        if beyond:
            findings.append((beyond[-1].seq, _describe_log_truncation(beyond[-1], last)))
        if not self._checkpoints:
            findings.append((0, "no anchors to verify the log against"))
        elif not matching and not findings:
            findings.append(
                (self._checkpoints[-1].seq, _explain_unverifiable_log(self._checkpoints[-1], first))
            )
        document = {
            "given": len(self._checkpoints),
            "comparable": bool(matching or differing or beyond),
            "fitting": len(matching),
            "not_fitting": [anchor.document() for anchor in differing[:100]],
            "past_the_end": [anchor.document() for anchor in beyond[-100:]],
            "before_the_first_record": len(older),
            "newest_fitting": None if newest is None else newest.document(),
        }
        return document, findings

    def _describe_hash_mismatch(
        self, anchor: AuditCheckpoint, matching: list[AuditCheckpoint]
    ) -> str:
        before = [a for a in matching if a.seq < anchor.seq]
        proven = (
            f"the log is intact up to record {before[-1].seq}, anchored at {before[-1].when}"
            if before
            else "no earlier anchor matches"
        )
        return f"the record has hash {self._found[anchor.seq]}, but {anchor.hash} was anchored at {anchor.when}: this or an earlier record was rewritten, or the anchor is forged ({proven})"


def _describe_log_truncation(newest: AuditCheckpoint, last: int) -> str:
    missing = f"{last + 1}" if newest.seq == last + 1 else f"{last + 1} to {newest.seq}"
    return f"the log ends at record {last}, but record {newest.seq} was anchored at {newest.when} (missing: {missing}): the log was truncated, or this is an older copy"


def _explain_unverifiable_log(newest: AuditCheckpoint, first: int | None) -> str:
    begins = "is empty" if first is None else f"begins with record {first}"
    return f"the log {begins} and does not contain the record of the newest anchor ({newest.when}), so the anchors cannot verify it"


def read_record_hash(directory: Path, seq: int) -> str | None:
    """Read the hash of record *seq* from the audit log in *directory*, or raise OSError.

    Returns "" if the record is missing or corrupt, and None if the log starts after it (its file
    expired or was removed).

    Blocks: about 1 ms for a record near the end of its file, otherwise 50 ms per 64 MiB scanned.
    """
    files = audit_files(directory)
    candidates = [path for path in files if first_seq(path) <= seq]
    if not candidates:
        return None if files else ""
    path = candidates[-1]
    lines, from_end = tail(path), -1
    with contextlib.suppress(ValueError):
        from_end = last_record(path, lines)["seq"] - seq
    if 0 <= from_end < len(lines):
        line = lines[-1 - from_end]
    else:
        with path.open("rb") as file:
            line = next(islice(file, seq - first_seq(path), None), b"").removesuffix(b"\n")
    try:
        record = parse(line)
    except ValueError:
        return ""
    return str(record["hash"]) if record["seq"] == seq else ""
