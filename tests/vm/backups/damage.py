"""Stops the copy of a live restore at a known place."""

from __future__ import annotations

import bisect
import os
from collections.abc import Mapping
from pathlib import Path

from novacron.vm.backups.serving.blobs import Blobs
from novacron.vm.backups.serving.encryption import open_master_key
from novacron.vm.backups.serving.storage import DirectoryStorage


def middle_of_disk(vault: Path, password: str, snapshots: Mapping[str, str]) -> tuple[Path, int]:
    """The pack and offset of the blob in the middle of the only disk among *snapshots*.

    A blob has at most 8 MiB, so with 20 MiB of data it holds neither the first nor the last MiB.
    """
    [name] = (one for one in snapshots if one.endswith(".qcow2"))
    storage = DirectoryStorage(str(vault))
    blobs = Blobs(storage, open_master_key(storage, password), snapshots)
    ends = blobs.starts(name)[1:]
    blob = blobs.blob(blobs.files[name][bisect.bisect(ends, ends[-1] // 2)])
    return vault / "data" / blob.pack[:2] / blob.pack, blob.offset


def flip_a_bit(pack: Path, offset: int) -> None:
    """A second call repairs the damage."""
    pack.chmod(0o600)
    with pack.open("r+b") as file:
        [byte] = os.pread(file.fileno(), 1, offset)
        os.pwrite(file.fileno(), bytes([byte ^ 1]), offset)
