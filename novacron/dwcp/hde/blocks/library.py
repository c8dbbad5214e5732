"""The block indexes of all tenants of a node, and the task that adds received files to them."""

from __future__ import annotations

import contextlib
import logging
import os
import sqlite3
import threading
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from typing import Any, ClassVar, Final

import trio

from novacron.config.schema import HdeSettings
from novacron.dwcp.chunks import Descriptor, open_regular, take
from novacron.dwcp.hde.blocks.chunking import BATCH_BLOCKS, Chunker, iter_blocks
from novacron.dwcp.hde.blocks.core import MAX_BLOCKS, FileStamp
from novacron.dwcp.hde.blocks.index import (
    BlockIndex,
    IndexStatistics,
    index_file_name,
    open_index,
    read_tenant,
    remove_index,
)
from novacron.errors import DwcpError, UnavailableError
from novacron.observe import Counter, Gauge
from novacron.system import presence

logger = logging.getLogger("novacron.dwcp.blocks")

MAX_TENANTS: Final = 64
"""Beyond this, the least recently used index is deleted."""
MAX_QUEUED_FILES: Final = 256
"""Files waiting to be indexed; further ones are skipped, which only slows a later transfer."""
_ROW_BYTES: Final = 56
"""The measured index size per block, including B-tree overhead."""
_SLEEP_RATIO: Final = 1.0
"""Sleep time relative to each batch's run time, which caps indexing at half a CPU."""


# No tenant label: it would reveal tenant names to anyone who reads metrics.
INDEXED: Final = Counter(
    "novacron_dwcp_blocks_indexed_total", "Blocks of received files that were indexed."
)
INDEX_BYTES: Final = Gauge("novacron_dwcp_block_index_bytes", "Disk space used by block indexes.")


class BlockIndexError(DwcpError, UnavailableError):
    """A command cannot access the block indexes; transfers just skip deduplication."""

    code: ClassVar[str] = "dwcp.block_index"


class BlockLibrary:
    """The block indexes in *directory*; if the chunker *cut* is None, *why* gives the reason."""

    def __init__(
        self,
        directory: Path,
        settings: HdeSettings,
        cut: Chunker | None,
        why: str = "",
        *,
        sweep: bool = True,
    ) -> None:
        self._sweep = sweep
        self.settings = settings
        self.cut = cut
        self.why = why if cut is None else ""
        self._directory = directory
        self._indexes: dict[str, BlockIndex] = {}
        self._lock = threading.RLock()
        self._queue, self._queued = trio.open_memory_channel[tuple[str, str]](MAX_QUEUED_FILES)
        self._waiting = 0
        self._skipped = 0
        self._indexed = 0
        self._size_bytes = 0
        self._closed = False
        self.threads = trio.CapacityLimiter(2)
        """Limits hashing threads; more would take CPUs from VMs and make disks seek."""

    @property
    def usable(self) -> bool:
        """Whether this node deduplicates."""
        return self.cut is not None and self.settings.dedup != "never"

    @contextmanager
    def tenant_index(self, tenant: str, *, create: bool = False) -> Iterator[BlockIndex | None]:
        """Yield a tenant's index, or None if it is unusable or missing without *create*. Blocks.

        An SQLite error in the ``with`` block is logged and suppressed: transfers need no index.
        """
        try:
            index = self._get_or_open_index(tenant, create)
        except (OSError, sqlite3.Error) as exc:
            logger.warning("cannot open the block index: %s", exc)
            index = None
        try:
            yield index
        except sqlite3.Error as exc:
            logger.warning("closing the block index after an error: %s", exc)
            if index is None:
                return
            with self._lock:
                if self._indexes.get(tenant) is index:
                    del self._indexes[tenant]
                index.close()
            if type(exc) is sqlite3.DatabaseError:  # subclasses do not imply corruption
                with contextlib.suppress(OSError):
                    remove_index(index.path)

    def _get_or_open_index(self, tenant: str, create: bool) -> BlockIndex | None:
        with self._lock:
            if tenant not in self._indexes and not self._closed:
                if not presence.exists(self._directory / index_file_name(tenant)):
                    if not create:
                        return None
                    self._evict_tenants(remove_index)
                self._indexes[tenant] = open_index(self._directory, tenant, sweep=self._sweep)
            return self._indexes.get(tenant)

    def _evict_tenants(self, remove: Callable[[Path], None]) -> None:
        """Remove the oldest indexes until there is room for one more tenant."""
        found = sorted(self._directory.glob("*.sqlite"), key=lambda path: -path.stat().st_mtime)
        for path in found[MAX_TENANTS - 1 :]:
            for tenant, index in list(self._indexes.items()):
                if index.path == path:
                    self._indexes.pop(tenant).close()
            remove(path)

    def queue_file(self, tenant: str, path: str, size: int) -> None:
        if self.usable and size >= self.settings.dedup_min_bytes:
            try:
                self._queue.send_nowait((tenant, path))
                self._waiting += 1
            except trio.WouldBlock:
                self._skipped += 1

    async def run(self) -> None:
        """Index the queued files, until cancelled."""
        async for tenant, path in self._queued:
            try:
                await self.index_file(tenant, path)
            except (OSError, EOFError) as exc:
                logger.info("cannot index %s for deduplication: %s", path, exc)
            except Exception:  # one bad file must not stop indexing
                logger.exception("cannot index %s for deduplication", path)
            self._waiting -= 1

    async def index_file(
        self,
        tenant: str,
        path: str,
        *,
        descriptor: int | None = None,
        throttle: bool = True,
        max_bytes: int | None = None,
        should_continue: Callable[[], bool] = lambda: True,
    ) -> None:
        """Index the file at the absolute *path* for *tenant*, unless it is already indexed.

        Args:
          descriptor: The file, if already open; it stays open.
          throttle: Sleep between batches.
          should_continue: Checked between batches.

        Raises:
          OSError, EOFError: the file is unreadable or not a regular file.
        """
        batches = self._index_batches(tenant, path, descriptor, max_bytes)
        try:
            while should_continue():
                began = trio.current_time()
                count = await trio.to_thread.run_sync(
                    lambda: next(batches, 0), limiter=self.threads
                )
                if not count:
                    break
                self._indexed += count
                INDEXED.inc(by=count)
                if throttle and count == BATCH_BLOCKS:
                    await trio.sleep((trio.current_time() - began) * _SLEEP_RATIO)
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(batches.close)
        await trio.to_thread.run_sync(self._enforce_size_limit, limiter=self.threads)

    def _index_batches(
        self, tenant: str, path: str, descriptor: int | None, max_bytes: int | None
    ) -> Generator[int, None, None]:
        """Index a file one batch per step, yielding each batch's block count. Blocks."""
        with open_regular(path) if descriptor is None else Descriptor(os.dup(descriptor)) as file:
            stamp = FileStamp.from_stat(os.fstat(file.descriptor))
            if self.cut is None or stamp.size < self.settings.dedup_min_bytes:
                return
            size = stamp.size if max_bytes is None else min(max_bytes, stamp.size)
            # One file may use half of the total index size.
            max_blocks = max(MAX_BLOCKS, self.settings.index_max_bytes // 2 // _ROW_BYTES)
            blocks = islice(iter_blocks(file.descriptor, size, self.cut), max_blocks)
            with self.tenant_index(tenant, create=True) as index:
                if index is None or index.is_indexed(os.fsencode(path), stamp):
                    return
                number = index.begin_file(os.fsencode(path), stamp)
                while batch := take(blocks, BATCH_BLOCKS):
                    index.add(number, batch)
                    yield len(batch)
                if FileStamp.from_stat(os.fstat(file.descriptor)) != stamp:  # modified meanwhile
                    index.remove_files([number])
                elif size == stamp.size:
                    index.mark_file_indexed(number)

    def _enforce_size_limit(self) -> None:
        """Evict least recently used files until the indexes fit their size limit. Blocks."""
        try:
            with self._lock:
                while (size := self._total_size()) > self.settings.index_max_bytes:
                    oldest = min(self._indexes.values(), key=lambda index: index.oldest_used_at())
                    if not oldest.evict():
                        break
                self._size_bytes = size
        except (OSError, sqlite3.Error) as exc:
            logger.warning("cannot enforce the size limit of the block indexes: %s", exc)
        INDEX_BYTES.set(self._size_bytes)

    def _total_size(self) -> int:
        """Open all block indexes and return their total size in bytes; none once closed."""
        if self._closed:
            return 0
        known = {index.path for index in self._indexes.values()}
        for path in self._directory.glob("*.sqlite"):
            if path not in known and (tenant := read_tenant(path)) is not None:
                self._indexes[tenant] = open_index(self._directory, tenant, sweep=self._sweep)
        return sum(index.size_bytes() for index in self._indexes.values())

    @contextmanager
    def _lock_all_indexes(self) -> Iterator[dict[str, BlockIndex]]:
        try:
            with self._lock:
                self._total_size()
                yield self._indexes
        except (OSError, sqlite3.Error) as exc:
            raise BlockIndexError(
                f"cannot use the block indexes in {self._directory}",
                why=str(exc),
                remedy="stop the node and delete the indexes; the next transfers will not be deduplicated",
            ) from exc

    def index_statistics(self) -> list[IndexStatistics]:
        """Return the statistics of each block index. Blocks; raises BlockIndexError."""
        with self._lock_all_indexes() as indexes:
            return [index.statistics() for index in indexes.values()]

    def clear(self, tenant: str | None) -> None:
        """Empty the block index of *tenant*, or all if None. Blocks; raises BlockIndexError."""
        with self._lock_all_indexes() as indexes:
            for name, index in indexes.items():
                if tenant in (None, name):
                    index.clear()
        self._enforce_size_limit()

    def statistics(self) -> dict[str, Any]:
        """Return the deduplication policy, the size of the indexes and indexing counts."""
        return {
            "dedup": self.settings.dedup if self.cut is not None else "never",
            "why": self.why,
            "tenants": len(self._indexes),
            "index_bytes": self._size_bytes,
            "blocks_indexed": self._indexed,
            "files_waiting": self._waiting,
            "files_skipped": self._skipped,
        }

    def close(self) -> None:
        """Close all block indexes after :meth:`run` has ended. Blocks; idempotent."""
        with self._lock:
            self._closed = True
            for index in self._indexes.values():
                index.close()
            self._indexes.clear()
