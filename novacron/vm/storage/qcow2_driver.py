"""What the drivers have in common whose disks are chains of qcow2 volumes, in files or on devices."""

from __future__ import annotations

import contextlib
import os
from abc import abstractmethod
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import ClassVar

import trio

from novacron.vm.spec import Disk
from novacron.vm.storage import bitmaps, files, qcow2, qemu_img
from novacron.vm.storage.block_nodes import RunningVm
from novacron.vm.storage.disk_survey import DiskSurvey
from novacron.vm.storage.driver import BackingFile, CopyTarget, Pause, PoolDriver
from novacron.vm.storage.qemu_img import Progress, Sandbox
from novacron.vm.storage.table_cache import CLUSTER_BYTES, DISK_BYTES_PER_TABLE_BYTE

TABLE_RANGE_BYTES = CLUSTER_BYTES * DISK_BYTES_PER_TABLE_BYTE
"""What a table maps in a file that a node has created."""


class Qcow2Driver(PoolDriver):
    max_chain_length: ClassVar[int]  # the most volumes in one backing chain

    def switching_together(self, pause: Pause) -> contextlib.AbstractAsyncContextManager[None]:
        """The actions join one QMP transaction, which is of one instant without a pause."""
        return contextlib.nullcontext()

    async def count_qemu_bitmaps(self, guest: RunningVm, name: str) -> int:
        node = await self.node_name(guest, name)
        return await bitmaps.count(guest, node) if node else 0

    async def overlay_chain(self, vm_id: str, name: str, above: str | None = None) -> list[str]:
        tree, names = await self.list_vm_volumes(vm_id), [name]
        while (below := tree.get(names[-1])) and below not in (*names, above):
            names.append(below)
        return names

    async def survey(self, disk: Disk, *, whole: bool) -> DiskSurvey:
        """It takes samples, so that a large disk takes no longer."""
        async with self.mapped(disk.file) as path:
            below = await self.backing_files(disk.file) if whole else []
            chain = [BackingFile(str(path), "qcow2", False), *below]
            with files.translate_pool_os_errors(self.pool):
                found = await trio.to_thread.run_sync(_survey_files, chain, abandon_on_cancel=True)
        return found._replace(zero_bytes=disk.size_bytes) if below else found

    async def tables_to_create(self, name: str, *, whole: bool) -> tuple[int, ...]:
        found: set[int] = set()
        async with self.mapped(name) as top:
            below = await self.backing_files(name) if whole else []
            with files.translate_pool_os_errors(self.pool):
                for path in (top, *(Path(file.path) for file in below if file.format == "qcow2")):
                    # This reads up to 128 MiB for each TiB, for which a cancellation must not wait.
                    offsets = await trio.to_thread.run_sync(
                        qcow2.tables_with_data, path, abandon_on_cancel=True
                    )
                    found.update(offset - offset % TABLE_RANGE_BYTES for offset in offsets)
        return tuple(sorted(found)) if len(found) > qcow2.FEW_TABLES else ()

    @abstractmethod
    async def sandbox(self, name: str, *written: Path) -> Sandbox:
        """A header can name any file, so every program that reads one has a sandbox."""

    async def fill_export(
        self, source: tuple[int, str], target: tuple[int, str], progress: Progress
    ) -> None:
        """Writes out of order would fragment a qcow2 volume."""
        await qemu_img.copy_export(source, target, progress, in_order=True)

    @contextlib.asynccontextmanager
    async def filling(self, name: str) -> AsyncIterator[CopyTarget]:
        async with self.mapped(name) as path:
            yield CopyTarget(self.blockdev(name), path)


def _survey_files(chain: Sequence[BackingFile]) -> DiskSurvey:
    columns = zip(*map(_survey_file, chain), strict=True)
    return DiskSurvey(*(sum(column) for column in columns))


def _survey_file(file: BackingFile) -> DiskSurvey:
    from zstandard import ZstdCompressor

    used_bytes = os.stat(file.path).st_blocks * 512
    if file.format != "qcow2":
        return DiskSurvey(used_bytes, used_bytes)
    sample = qcow2.sample(Path(file.path))
    compress = ZstdCompressor(level=1).compress
    packed = sum(min(len(piece), len(compress(piece))) for piece in sample.pieces)
    ratio = packed / size if (size := sum(map(len, sample.pieces))) else 1.0
    # The file may be compressed. A block device does not tell what it uses.
    packed_bytes = min(used_bytes or sample.data_bytes, round(ratio * sample.data_bytes))
    return DiskSurvey(sample.data_bytes, packed_bytes, sample.zero_bytes, sample.mapped_bytes)
