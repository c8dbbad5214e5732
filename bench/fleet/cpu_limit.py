"""Limits the CPU time of processes with a temporary cgroup, of version 1 or 2."""

from __future__ import annotations

import contextlib
import os
import signal
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Self

from bench.harness import BenchError
from bench.nodes.loopback_cluster import child_pids, wait_until

PERIOD_MICROSECONDS = 100_000
MIN_QUOTA_MICROSECONDS = 1_000
_MOUNT = Path("/sys/fs/cgroup")


class CpuLimit:
    """Raises BenchError if this user may not create a cgroup with the CPU controller."""

    def __init__(self) -> None:
        rows = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
        paths = {name: path.lstrip("/") for _, names, path in rows for name in names.split(",")}
        self._is_v1 = "cpu" in paths
        self._home = _MOUNT / "cpu" / paths["cpu"] if self._is_v1 else _MOUNT / paths.get("", "")
        # In version 2, a group that has processes cannot pass a controller on to its children.
        usable = filter(_passes_cpu_on, (self._home, *self._home.parents))
        parent = self._home if self._is_v1 else next(usable, None)
        if parent is None or not os.access(parent, os.W_OK):
            raise BenchError("cannot create a cgroup with the CPU controller; run as root")
        self._parent = parent

    @contextlib.contextmanager
    def applied(self, pids: Iterable[int], cores: float) -> Iterator[None]:
        """Give these children of this process, with their descendants, *cores* in all."""
        quota = max(MIN_QUOTA_MICROSECONDS, round(cores * PERIOD_MICROSECONDS))
        with _Termination() as termination:
            group = Path(tempfile.mkdtemp(prefix="novacron-bench-", dir=self._parent))
            try:
                _move_trees(pids, group)
                self._set_quota(group, quota)
                try:
                    with termination.allowed():
                        yield
                finally:
                    self._set_quota(group, None)
            finally:
                wait_until(lambda: self._empty_and_remove(group), f"{group} to become empty")

    def _set_quota(self, group: Path, microseconds: int | None) -> None:
        if self._is_v1:
            (group / "cpu.cfs_period_us").write_text(str(PERIOD_MICROSECONDS))
            (group / "cpu.cfs_quota_us").write_text(str(microseconds or -1))
        else:
            (group / "cpu.max").write_text(f"{microseconds or 'max'} {PERIOD_MICROSECONDS}")

    def _empty_and_remove(self, group: Path) -> bool:
        _move_trees(map(int, (group / "cgroup.procs").read_text().split()), self._home)
        with contextlib.suppress(OSError):  # A process has forked meanwhile.
            group.rmdir()
        return not group.exists()


class _Termination:
    """Turns SIGTERM into SystemExit, but not amid a cleanup: `timeout` sends the signal twice."""

    def __enter__(self) -> Self:
        self._is_allowed = self._is_requested = False
        self._previous = signal.signal(signal.SIGTERM, self._request)
        return self

    def __exit__(self, *_: object) -> None:
        signal.signal(signal.SIGTERM, self._previous)
        self._exit_if_requested()

    @contextlib.contextmanager
    def allowed(self) -> Iterator[None]:
        self._is_allowed = True
        try:
            self._exit_if_requested()
            yield
        finally:
            self._is_allowed = False

    def _request(self, *_: object) -> None:
        self._is_requested = True
        if self._is_allowed:
            self._exit_if_requested()

    def _exit_if_requested(self) -> None:
        if self._is_requested:
            self._is_allowed = False
            raise SystemExit(128 + signal.SIGTERM)


def _passes_cpu_on(group: Path) -> bool:
    file = group / "cgroup.subtree_control"
    return file.exists() and "cpu" in file.read_text().split()


def _move_trees(pids: Iterable[int], group: Path) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError, FileNotFoundError):
            (group / "cgroup.procs").write_text(str(pid))
            _move_trees(child_pids(pid), group)
