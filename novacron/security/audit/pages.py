"""The audit log from its end, a page at a time."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from novacron.security.audit.files import audit_files, first_seq
from novacron.security.audit.record import parse

SEARCHED = 50_000
"""Records that one page looks at, however few of them fit."""
BLOCK = 256 * 1024

# The last of a line: the details, which come before, may have a member of that name.
_SEQ = re.compile(rb'.*"seq":(\d{1,19}),')


def newest(directory: Path, before: int | None, limit: int, search: str) -> dict[str, Any]:
    """Up to *limit* records below the number *before* that hold every word of *search*. Blocks."""
    words = [json.dumps(word)[1:-1].lower().encode() for word in search.split()]
    records: list[dict[str, Any]] = []
    searched = damaged = 0
    for path in reversed(audit_files(directory)):
        if before is not None and first_seq(path) >= before:
            continue
        for line in _backwards(path):
            numbered = _SEQ.match(line)
            if numbered is None:
                damaged += 1
                continue
            seq = int(numbered[1])
            if before is not None and seq >= before:
                continue
            if len(records) == limit or searched == SEARCHED:
                return {"records": records, "next": seq + 1, "damaged": damaged}
            searched += 1
            if all(word in line.lower() for word in words):
                try:
                    records.append(parse(line))
                except ValueError:
                    damaged += 1
    return {"records": records, "next": None, "damaged": damaged}


def _backwards(path: Path) -> Iterator[bytes]:
    """Whole lines: the last may be on its way still, and the file pruned by now."""
    with suppress(FileNotFoundError), path.open("rb") as file:
        end = file.seek(0, os.SEEK_END)
        rest = b""
        while end:
            start = file.seek(max(0, end - BLOCK))
            lines = (file.read(end - start) + rest).splitlines(keepends=True)
            rest = lines.pop(0) if start and lines else b""
            yield from (line[:-1] for line in reversed(lines) if line.endswith(b"\n"))
            end = start
