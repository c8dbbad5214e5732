"""A backup's files at any offset, with a cache and read-ahead."""

from __future__ import annotations

import bisect
import threading
import time
from collections import OrderedDict
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Final

from novacron.units import MIB
from novacron.vm.backups.serving.blobs import Blobs

CACHE_BYTES: Final = 64 * MIB
READ_AHEAD_BLOBS: Final = 4  # of about 1.5 MiB
PARALLEL_READS: Final = 8
READ_TIMEOUT_SECONDS: Final = 15.0
"""QEMU can neither pause nor quit while a read is outstanding, as on a dead file server."""
PROBE_INTERVAL_SECONDS: Final = 1.0


class Files:
    """*report* gets the error of a failed read, and None once that read succeeds."""

    def __init__(self, blobs: Blobs, report: Callable[[Exception | None], None]) -> None:
        self._blobs = blobs
        self._report = report
        self._starts = {name: blobs.starts(name) for name in blobs.files}
        self.sizes = {name: starts[-1] for name, starts in self._starts.items()}
        self._cache: OrderedDict[str, tuple[Future[bytes], int]] = OrderedDict()
        self._cached_bytes = 0
        self._lock = threading.Lock()
        self._probing = threading.Lock()
        self._pool = ThreadPoolExecutor(PARALLEL_READS)

    def read(self, name: str, offset: int, length: int) -> bytes:
        """Return a range inside a file. Raises as :class:`Blobs` does."""
        rows, starts = self._blobs.files[name], self._starts[name]
        first, end = bisect.bisect(starts, offset) - 1, bisect.bisect_left(starts, offset + length)
        is_sequential = first > 1 and all(map(self._is_cached, rows[first - 2 : first]))
        needed = [self._fetch(row) for row in rows[first:end]]
        for row in rows[end : end + READ_AHEAD_BLOBS] if is_sequential else ():
            self._fetch(row)
        pieces = []
        for number, future in enumerate(needed, first):
            try:
                data = memoryview(_wait_for(future))
            except Exception as exc:
                if self._probing.acquire(blocking=False):
                    self._report(exc)
                    threading.Thread(target=self._probe, args=[rows[number]], daemon=True).start()
                raise
            pieces.append(data[max(0, offset - starts[number]) : offset + length - starts[number]])
        return b"".join(pieces)

    def _is_cached(self, row: int) -> bool:
        return self._blobs.blob(row).id in self._cache

    def _fetch(self, row: int) -> Future[bytes]:
        blob = self._blobs.blob(row)
        with self._lock:
            future, _ = self._cache.pop(blob.id, (None, 0))
            if future is None:
                self._cached_bytes += blob.size_bytes
            if future is None or (future.done() and future.exception()):
                future = self._pool.submit(self._blobs.read, row)
            self._cache[blob.id] = future, blob.size_bytes
            while self._cached_bytes > CACHE_BYTES:
                _, (_, size_bytes) = self._cache.popitem(last=False)
                self._cached_bytes -= size_bytes
            return future

    def _probe(self, row: int) -> None:
        while True:
            time.sleep(PROBE_INTERVAL_SECONDS)
            try:
                _wait_for(self._fetch(row))
            except Exception as exc:
                self._report(exc)
            else:
                self._report(None)
                self._probing.release()
                return


def _wait_for(future: Future[bytes]) -> bytes:
    try:
        return future.result(READ_TIMEOUT_SECONDS)
    except TimeoutError:
        if future.done():
            raise
        raise TimeoutError(f"no response in {READ_TIMEOUT_SECONDS:g} s") from None
