"""What a pool's driver reports to ``novacron pool check`` and ``novacron doctor``."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from novacron.record import Record

RESTORE_HINT = "restore the file from a backup, or restore a snapshot that does not need it"
TRASH_HINT = "`novacron pool check --repair` moves it to the trash"


class Finding(Record):
    pool: str
    kind: Literal["absent", "missing", "broken", "orphan", "unmerged", "stale"]
    file: str  # relative to the pool
    owner: str  # the id of the file's VM or image, if known
    summary: str
    remedy: str


class Caveat(Record):
    """A warning of ``novacron doctor`` about a pool that works."""

    code: str
    summary: str
    remedy: str
    commands: Sequence[str] = ()
