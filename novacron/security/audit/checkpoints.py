"""Checkpoints of the audit log kept outside the node, and how a log is verified against them.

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
from typing import Any, Final

from novacron import documents
from novacron.errors import InvalidError, SecurityError
from novacron.record import Record
from novacron.security.audit.files import audit_files, first_seq, last_record, tail
from novacron.security.audit.record import parse

MOST_LISTED: Final = 5
"""Mismatches that are listed one by one. After a rewrite none matches, and the first says it all."""


class AnchorsInvalidError(SecurityError, InvalidError):
    """A list of checkpoints is unreadable or malformed."""

    code = "security.audit_anchors"


class AuditCheckpoint(Record):
    """The log of *node_id* ended with the record *seq*, whose hash was *hash*."""

    node_id: str
    seq: int
    hash: str
    recorded: float
    """Seconds since the epoch, by the clock of the node."""

    @property
    def when(self) -> str:
        return documents.to_text(self.recorded)

    def document(self) -> dict[str, Any]:
        return {"node_id": self.node_id, "seq": self.seq, "hash": self.hash, "recorded": self.when}


def read_anchors(document: Any, where: str) -> list[AuditCheckpoint]:
    """The anchors in *document*, as ``novacron audit anchors --json`` prints it.

    Args:
      where: For the error.

    Raises:
      AnchorsInvalidError: it is something else.
    """
    entries = document.get("anchors") if isinstance(document, dict) else None
    if not isinstance(entries, list):
        raise _no_anchors(where, 'it is not {"anchors": [...]}')
    found = []
    for number, entry in enumerate(entries):
        try:
            fields = entry["node_id"], entry["seq"], entry["hash"]
            if tuple(map(type, fields)) != (str, int, str):
                raise TypeError
            found.append(AuditCheckpoint(*fields, documents.from_text(entry["recorded"])))
        except (TypeError, KeyError, ValueError):
            why = f"number {number} has not node_id, seq, hash and recorded"
            raise _no_anchors(where, why) from None
    return found


def read_anchors_file(path: Path) -> list[AuditCheckpoint]:
    """The checkpoints in the file *path*.

    Raises:
      AnchorsInvalidError: it cannot be read, or holds something else.
    """
    try:
        document = json.loads(path.read_bytes())
    except OSError as exc:
        raise _no_anchors(str(path), exc.strerror or type(exc).__name__) from exc
    except (ValueError, RecursionError):
        raise _no_anchors(str(path), "it is not JSON") from None
    return read_anchors(document, str(path))


def _no_anchors(where: str, why: str) -> AnchorsInvalidError:
    return AnchorsInvalidError(
        f"cannot read anchors from {where}",
        why=why,
        remedy="make the list with `novacron audit anchors --node ID --json` on a node that shares "
        "the database",
    )


class Comparison:
    """Compares one node's checkpoints with its log, while the log is read from its beginning.

    Args:
      after: Anchors up to the record with this number are left out.
    """

    def __init__(self, anchors: Iterable[AuditCheckpoint], after: int = 0) -> None:
        self._given = sorted(
            {a for a in anchors if a.seq > after}, key=lambda a: (a.seq, a.recorded)
        )
        self._wanted = {anchor.seq for anchor in self._given}
        self._found: dict[int, str] = {}

    def see(self, seq: int, hash: str) -> None:
        """Note a record of the log whose own hash is right."""
        if seq in self._wanted:
            self._found[seq] = hash

    def judge(
        self, first: int | None, last: int, *, filtered: bool = False
    ) -> tuple[dict[str, Any], list[tuple[int, str]]]:
        """A summary, and the findings: each with the number of its checkpoint's record, or 0.

        Args:
          first: The number of the first record; None: there is none.
          last: That of the last.
          filtered: Records were left out: one that an anchor is of need not be there.
        """
        fitting = [a for a in self._given if self._found.get(a.seq) == a.hash]
        differing = [a for a in self._given if self._found.get(a.seq, a.hash) != a.hash]
        beyond = [a for a in self._given if a.seq > last] if not filtered else []
        older = [a for a in self._given if first is not None and a.seq < first]
        newest = fitting[-1] if fitting else None
        wrong = [(each.seq, self._differs(each, fitting)) for each in differing[:MOST_LISTED]]
        if more := differing[MOST_LISTED:]:
            text = f"{len(more)} more anchors up to this one, of {more[-1].when}, do not fit"
            wrong.append((more[-1].seq, text))
        if beyond:
            wrong.append((beyond[-1].seq, _beyond(beyond[-1], last)))
        if not self._given:
            wrong.append((0, "there is no anchor to hold the log against"))
        elif not fitting and not wrong:
            wrong.append((self._given[-1].seq, _nothing_proven(self._given[-1], first)))
        document = {
            "given": len(self._given),
            "comparable": bool(fitting or differing or beyond),
            "fitting": len(fitting),
            "not_fitting": [anchor.document() for anchor in differing[:100]],
            "past_the_end": [anchor.document() for anchor in beyond[-100:]],
            "before_the_first_record": len(older),
            "newest_fitting": None if newest is None else newest.document(),
        }
        return document, wrong

    def _differs(self, anchor: AuditCheckpoint, fitting: list[AuditCheckpoint]) -> str:
        before = [a for a in fitting if a.seq < anchor.seq]
        proven = (
            f"up to record {before[-1].seq}, anchored at {before[-1].when}, nothing was changed"
            if before
            else "no anchor before it fits"
        )
        return (
            f"the log has the hash {self._found[anchor.seq]} there, and {anchor.hash} was anchored "
            f"at {anchor.when}: this record, or one before it, was made anew since; or somebody "
            f"else wrote the anchor ({proven})"
        )


def _beyond(newest: AuditCheckpoint, last: int) -> str:
    missing = f"{last + 1}" if newest.seq == last + 1 else f"{last + 1} to {newest.seq}"
    return (
        f"the log ends with record {last}, and {newest.seq} was anchored at {newest.when}: missing at "
        f"the end: {missing}. The end was cut off, or this is an older copy"
    )


def _nothing_proven(newest: AuditCheckpoint, first: int | None) -> str:
    begins = "has no record" if first is None else f"begins with record {first}"
    return (
        f"the log {begins}, and the newest anchor is older, of {newest.when}, or its record is not "
        "there: the anchors prove nothing of it"
    )


def stored_hash(directory: Path, seq: int) -> str | None:
    """The hash of the record *seq* in the log in *directory*; empty where it is not there, or damaged; None
    where the log begins after it: its file went because it was old, or somebody removed it.

    Blocks. One near the end of its file is read from there, in a millisecond; for others the file is read
    up to it, 64 MiB in 50 ms.

    Raises:
      OSError: the disk refuses.
    """
    files = audit_files(directory)
    holding = [path for path in files if first_seq(path) <= seq]
    if not holding:
        return None if files else ""
    path = holding[-1]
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
