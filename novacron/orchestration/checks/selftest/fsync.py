"""Times fsync on the disk of a voter's etcd, in the way that etcd writes its log."""

from __future__ import annotations

import os
import tempfile
import time
from pathlib import Path
from typing import Final

import trio

from novacron.orchestration.frame.peer_calls import Empty, PeerCall, PeerMessage
from novacron.orchestration.host.context import NodeContext
from novacron.pacing.timeouts import hang_timeout
from novacron.vm.errors import VmUnavailableError

WRITES: Final = 200
RECORD_BYTES: Final = 2300
"""The typical size of an entry in etcd's log."""
BUDGET_SECONDS: Final = 3.0
"""A slow disk gets fewer writes, because etcd must use it meanwhile."""
CALL_SECONDS: Final = hang_timeout(25.0)


class FsyncTimes(PeerMessage):
    median_seconds: float
    p99_seconds: float


TIME_FSYNC: Final = PeerCall("host.time_fsync", Empty, FsyncTimes)


class FsyncTimer:
    def __init__(self, context: NodeContext) -> None:
        self._own = context.own
        self._peers = context.peers
        self._directory = context.data.state
        self._thread = trio.CapacityLimiter(1)
        TIME_FSYNC.serve(context.peers, self._measure_here)

    async def measure(self, node_id: str) -> FsyncTimes:
        """Raises NovaCronError, and UnknownRequestError for a node of an earlier release."""
        if node_id == self._own.id:
            return await self._measure_here(node_id, Empty())
        return await TIME_FSYNC.call(self._peers, node_id, Empty(), timeout_seconds=CALL_SECONDS)

    async def _measure_here(self, node: str, request: Empty) -> FsyncTimes:
        why = f"timed out after {CALL_SECONDS:g} s"
        with trio.move_on_after(CALL_SECONDS):
            try:
                return await trio.to_thread.run_sync(
                    time_fsync, self._directory, limiter=self._thread, abandon_on_cancel=True
                )
            except OSError as exc:
                why = exc.strerror or str(exc)
        raise VmUnavailableError(
            f"cannot write to {self._directory}",
            why=why,
            remedy="check that disk with `novacron doctor` and `journalctl -k`",
        )


def time_fsync(directory: Path) -> FsyncTimes:
    """Blocks. The file has no name, so not even a crash leaves it behind."""
    times: list[float] = []
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        while len(times) < WRITES and sum(times) < BUDGET_SECONDS:
            file.write(os.urandom(RECORD_BYTES))
            began = time.perf_counter()
            os.fdatasync(file.fileno())
            times.append(time.perf_counter() - began)
    times.sort()
    return FsyncTimes(
        median_seconds=times[len(times) // 2], p99_seconds=times[len(times) * 99 // 100]
    )
