"""Space that is set aside in a target, since restic must write a lock and an index to free any."""

from __future__ import annotations

import contextlib
import logging
import os
from typing import Final

from novacron.units import MIB
from novacron.vm.backups.target_files import TargetFiles
from novacron.vm.errors import VmError

log = logging.getLogger("novacron.vm")

FOLDER: Final = "novacron-reserve"
PIECE_BYTES: Final = MIB


async def fill(files: TargetFiles) -> None:
    """Grow the reserve to a piece more than twice the index. A target without one still works."""
    try:
        index_bytes = sum((await files.sizes("index")).values())
        present = await files.sizes(FOLDER)
        for number in range(1 + 2 * index_bytes // PIECE_BYTES):
            if present.get(path := f"{FOLDER}/{number}") != PIECE_BYTES:
                await _write_piece(files, path)
    except VmError as exc:
        log.warning("cannot set space aside for deleting backups: %s", exc)


async def _write_piece(files: TargetFiles, path: str) -> None:
    try:
        # Zeros would take no space on a file system that compresses.
        await files.write(path, os.urandom(PIECE_BYTES))
    except VmError:
        # Part of a piece would take the last byte, and leave none for a restore's lock.
        with contextlib.suppress(VmError):
            await files.remove(path)
        raise


async def release(files: TargetFiles) -> None:
    for path in await files.sizes(FOLDER):
        await files.remove(path)
