"""The log file: a bounded queue and a thread, so that a slow disk never holds up the event loop."""

from __future__ import annotations

import contextlib
import os
import threading
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path

from novacron import observe
from novacron.durable import make_directory

MAX_QUEUED_CHARS = 4 * 1024 * 1024
"""About 20,000 typical lines: half a minute of a busy node while the disk hangs."""

RETRY_SECONDS = 30.0

_dropped = observe.Counter(
    "novacron_log_dropped_total", "Log lines lost because the file could not keep up"
)


class LogWriter:
    """Appends lines to *path*, rotating it at *max_bytes* and keeping *count* old files.

    :meth:`put` is thread-safe and never blocks on the disk. On a write error, the writer's thread
    calls *on_failure* once, and lines are dropped and counted. It retries even while idle, and
    calls *on_recovery* on success.
    """

    def __init__(
        self,
        path: Path,
        max_bytes: int,
        count: int,
        *,
        on_failure: Callable[[str], None],
        on_open: Callable[[], None] = lambda: None,
        on_recovery: Callable[[], None] = lambda: None,
        notice: Callable[[int], str] = lambda lost: f"{lost} log lines were lost",
        max_queued: int = MAX_QUEUED_CHARS,
    ) -> None:
        self.path = path
        self.max_bytes = max_bytes
        self.count = count
        self.failure: str | None = None
        """Why lines do not reach the file at the moment."""
        self.dropped = 0
        self._on_failure = on_failure
        self._on_open = on_open
        self._on_recovery = on_recovery
        self._notice = notice
        self._max_queued = max_queued
        self._lines: deque[str] = deque()
        self._queued = 0
        self._unreported = 0
        self._closing = False
        self._wake = threading.Condition()
        self._descriptor = -1
        self._size = 0
        self._retry_at = 0.0
        # A daemon: a disk that hangs for good must not keep the process from exiting.
        self._thread = threading.Thread(
            target=self._write_queued_lines_until_closed, name="novacron-log", daemon=True
        )

    def start(self) -> None:
        """Start the writer thread, which calls *on_open* after its first attempt to open."""
        self._thread.start()

    def put(self, line: str) -> None:
        """Queue a log *line* without its newline; drop and count it if the queue is full."""
        with self._wake:
            if self._closing or self._queued + len(line) > self._max_queued:
                self._count_dropped_lines(1)
                return
            self._lines.append(line)
            self._queued += len(line)
            self._wake.notify()

    def close(self, timeout: float) -> bool:
        """Flush and stop, waiting up to *timeout* seconds; return False if lines were lost."""
        with self._wake:
            self._closing = True
            self._wake.notify()
        if self._thread.ident is not None:
            self._thread.join(timeout)
            return not self._thread.is_alive() and self.failure is None
        return True

    def _count_dropped_lines(self, amount: int) -> None:
        self.dropped += amount
        self._unreported += amount
        _dropped.inc(by=amount)

    def _write_queued_lines_until_closed(self) -> None:
        self._try_open_file()
        self._on_open()
        while True:
            with self._wake:
                while not self._lines and not self._closing and self._retry_in() != 0:
                    self._wake.wait(self._retry_in())
                batch = list(self._lines)
                self._lines.clear()
                self._queued = 0
                lost, closing = self._unreported, self._closing
            if batch or lost or self.failure is not None:
                self._write(batch, lost)
            if closing:
                break
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    def _retry_in(self) -> float | None:
        """Return the seconds until the next write retry, or None if writes succeed."""
        return None if self.failure is None else max(0.0, self._retry_at - time.monotonic())

    def _write(self, batch: list[str], lost: int) -> None:
        """Append *batch* and a notice of *lost* lines, which also probes the disk when idle."""
        if self._descriptor < 0 and time.monotonic() >= self._retry_at:
            self._try_open_file()
        if self._descriptor < 0:
            with self._wake:
                self._count_dropped_lines(len(batch))
            return
        try:
            self._reopen_if_moved()
            # As few writes as rotation allows.
            pending: list[bytes] = []
            size = self._size
            for line in [*batch, self._notice(lost)] if lost else batch:
                data = line.encode("utf-8", "backslashreplace") + b"\n"
                if size and size + len(data) > self.max_bytes:
                    self._append_to_file(pending)
                    pending = []
                    self._rotate()
                    size = 0
                pending.append(data)
                size += len(data)
            self._append_to_file(pending)
        except OSError as exc:
            with self._wake:
                self._count_dropped_lines(len(batch))
            self._handle_write_error(exc)
            return
        with self._wake:
            self._unreported -= lost
        if self.failure is not None:
            self.failure = None
            self._on_recovery()

    def _append_to_file(self, pending: list[bytes]) -> None:
        view = memoryview(b"".join(pending))
        while view:
            written = os.write(self._descriptor, view)
            self._size += written
            view = view[written:]

    def _try_open_file(self) -> None:
        try:
            make_directory(self.path.parent)
            self._open_file()
        except OSError as exc:
            self._handle_write_error(exc)

    def _open_file(self) -> None:
        # Never follow a symlink: it could redirect the node's writes.
        flags = os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
        self._descriptor = os.open(self.path, flags, 0o600)
        self._size = os.fstat(self._descriptor).st_size
        if self._size and os.pread(self._descriptor, 1, self._size - 1) != b"\n":
            # The last process died within a line; ours must not continue it.
            self._append_to_file([b"\n"])

    def _reopen_if_moved(self) -> None:
        """Reopen the log file if it was moved or removed, e.g. by logrotate."""
        try:
            there = os.stat(self.path, follow_symlinks=False)
        except FileNotFoundError:
            there = None
        here = os.fstat(self._descriptor)
        if there is None or (there.st_dev, there.st_ino) != (here.st_dev, here.st_ino):
            self._reopen_file()

    def _reopen_file(self) -> None:
        os.close(self._descriptor)
        self._descriptor = -1
        self._open_file()

    def _rotate(self) -> None:
        for number in range(self.count, 0, -1):
            older = self.path if number == 1 else self._rotated_path(number - 1)
            with contextlib.suppress(FileNotFoundError):
                os.replace(older, self._rotated_path(number))
        self._reopen_file()

    def _rotated_path(self, number: int) -> Path:
        return self.path.with_name(f"{self.path.name}.{number}")

    def _handle_write_error(self, exc: OSError) -> None:
        if self._descriptor >= 0:
            with contextlib.suppress(OSError):
                os.close(self._descriptor)
            self._descriptor = -1
        self._retry_at = time.monotonic() + RETRY_SECONDS
        reported = self.failure is not None
        self.failure = exc.strerror or str(exc)
        if not reported:
            self._on_failure(self.failure)
