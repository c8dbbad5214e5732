"""Stores the files of a compressed file or archive. Everything here blocks.

Members become numbered files, so no name in an archive is ever a path.
"""

from __future__ import annotations

import contextlib
from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from novacron.record import Record
from novacron.vm.storage.images.archives import Entry
from novacron.vm.storage.images.incoming import SparseFileWriter

QUEUED_PIECES = 8


class Member(Record):
    name: str
    path: Path
    sha256: str  # empty if it was not computed on the way


def store_entry(entry: Entry, path: Path) -> Member:
    """Write the new file *path*. A second thread hashes and writes while this one decompresses."""
    writer = SparseFileWriter(path, provisional=True)
    queued: deque[Future[None]] = deque()
    with contextlib.closing(writer.open()), ThreadPoolExecutor(1, "nc-unpack") as thread:
        for piece in entry.pieces:
            if isinstance(piece, int):
                queued.append(thread.submit(writer.skip, piece))
            else:
                queued.append(thread.submit(writer.write, piece))
            if len(queued) > QUEUED_PIECES:
                queued.popleft().result()
        for write in queued:
            write.result()
        return Member(entry.name, path, writer.finish())
