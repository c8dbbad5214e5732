"""Paginated search of the audit log, newest records first."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from novacron.files import documents
from novacron.security.audit.export import Selection
from novacron.security.audit.files import audit_files, first_seq
from novacron.security.audit.record import parse

if TYPE_CHECKING:
    from novacron import responses

MAX_SCANNED_RECORDS = 50_000  # per page, however few match
MAX_PAGE_BYTES = 1024 * 1024
"""A page ends with the record that reaches this size."""
BLOCK_BYTES = 256 * 1024
_ALL = Selection()

# Match the last "seq" of a line: the details, which come first, may contain one too.
_SEQ = re.compile(rb'.*"seq":(\d{1,19}),')


def encode_search_terms(texts: Iterable[str]) -> list[bytes]:
    """Encode search terms as they would appear in a lower-cased audit log line."""
    return [json.dumps(text)[1:-1].lower().encode() for text in texts if text]


def read_page(
    directory: Path, before: int | None, limit: int, search: str, selection: Selection = _ALL
) -> responses.AuditPage:
    """Return up to *limit* matching audit records older than *before*, newest first.

    A record must pass *selection* and contain every word of *search*. Blocks.
    """
    # Prefilter on the selection's strings too, so most lines need no parsing.
    words = encode_search_terms(
        [*search.split(), selection.action, selection.actor, selection.outcome]
    )
    times = Selection(since=selection.since, until=selection.until)
    records: list[dict[str, Any]] = []
    searched = damaged = size_bytes = 0
    for path in reversed(audit_files(directory)):
        if before is not None and first_seq(path) >= before:
            continue
        for line in _read_lines_reversed(path):
            numbered = _SEQ.match(line)
            if numbered is None:
                damaged += 1
                continue
            seq = int(numbered[1])
            if before is not None and seq >= before:
                continue
            time = line.rpartition(b'"time":"')[2][:-2].decode("ascii", "replace")
            try:
                if (
                    len(records) == limit
                    or searched == MAX_SCANNED_RECORDS
                    or size_bytes >= MAX_PAGE_BYTES
                ):
                    at = documents.parse_time(time)
                    return {
                        "records": records,
                        "next": seq + 1,
                        "next_time": at,
                        "damaged": damaged,
                    }
                searched += 1
                fits = all(word in line.lower() for word in words)
                if fits and times.matches({"seq": seq, "time": time}):
                    record = parse(line)
                    if selection.matches(record):
                        records.append(record)
                        size_bytes += len(line)
            except ValueError:
                damaged += 1
    return {"records": records, "next": None, "next_time": None, "damaged": damaged}


def _read_lines_reversed(path: Path) -> Iterator[bytes]:
    """Yield the complete lines of a file in reverse; yield nothing if it has been pruned."""
    with suppress(FileNotFoundError), path.open("rb") as file:
        end = file.seek(0, os.SEEK_END)
        rest = b""
        while end:
            start = file.seek(max(0, end - BLOCK_BYTES))
            lines = (file.read(end - start) + rest).splitlines(keepends=True)
            rest = lines.pop(0) if start and lines else b""
            yield from (line[:-1] for line in reversed(lines) if line.endswith(b"\n"))
            end = start
