"""QEMU's block jobs that merge overlays or mirror a disk under a running guest. One runs at a time."""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import AsyncIterator, Collection, Mapping
from typing import Any

import trio

from novacron.pacing import stalls
from novacron.pacing.retry import backoff_delays
from novacron.vm.errors import VmCapacityError, VmError
from novacron.vm.storage import job_exports
from novacron.vm.storage.block_nodes import (
    DISK_TIMEOUT_SECONDS,
    RunningVm,
    close_unused_files,
    execute_if_possible,
    query_attached_nodes,
)
from novacron.vm.storage.qemu_img import Progress

JOB_ID = "merge"
FILTER_NODE = "merge-filter"
POLL_INTERVAL_SECONDS = 0.05
CANCEL_TIMEOUT_SECONDS = 5.0
HELD_SPEED = 1
"""In bytes per second. Unlike a pause, this cannot be mistaken for a job that an error stopped."""


async def start(guest: RunningVm, command: str, arguments: Mapping[str, Any]) -> None:
    # Without auto-dismiss, the job's error is still available when it is polled.
    options = {"job-id": JOB_ID, "auto-dismiss": False, "auto-finalize": False}
    await guest.execute(command, {**options, **arguments}, within=DISK_TIMEOUT_SECONDS)


async def start_commit_below(guest: RunningVm, upper: str, lower: str) -> None:
    """Start to commit an overlay that is not the active one; :func:`complete_commit_below` ends it.

    QEMU's job for that visits every 512 KiB of the disk. Given a filter above *upper* as the top
    of the chain, it uses a mirror job instead, which skips holes.
    """
    # No request passes the filter. This one needs no options, and no right to write.
    node = {"driver": "compress", "node-name": FILTER_NODE, "file": upper, "read-only": True}
    await guest.execute("blockdev-add", node, within=DISK_TIMEOUT_SECONDS)
    # The guest's I/O would wait for the node to finalize the job.
    job = {"device": FILTER_NODE, "top-node": upper, "base-node": lower, "auto-finalize": True}
    await start(guest, "block-commit", job)
    await remove_filter(guest)


async def remove_filter(guest: RunningVm) -> None:
    await execute_if_possible(guest, "blockdev-del", {"node-name": FILTER_NODE})


async def complete_commit_below(guest: RunningVm) -> None:
    """Drop the committed overlay from QEMU's chain. The header of the next overlay still names it."""
    await guest.execute("job-complete", {"id": JOB_ID})
    await _dismiss_when_concluded(guest)


async def wait_scanned(guest: RunningVm) -> None:
    """Wait until an active commit has found what to copy, from when on it reports a total."""
    while job := await _query_merge_job(guest):
        if job["total-progress"] or job["status"] not in ("created", "running", "paused"):
            return
        await _raise_if_failed(guest, job)  # With nothing to copy, its flush can still fail.
        await trio.sleep(POLL_INTERVAL_SECONDS / 25)


async def set_speed(guest: RunningVm, bytes_per_second: int) -> None:
    """Limit the job's speed; 0 means unlimited."""
    limit = {"device": JOB_ID, "speed": bytes_per_second}
    await guest.execute("block-job-set-speed", limit, within=DISK_TIMEOUT_SECONDS)


async def wait_advanced(
    guest: RunningVm, done_bytes: int, progress: Progress | None
) -> tuple[int, int]:
    """Wait until the job is ready or has copied *done_bytes*; return its copied and total bytes."""
    while True:
        job = await _query_merge_job(guest) or {"error": "the block job was cancelled"}
        await _raise_if_failed(guest, job)
        if job["status"] == "ready" or job["current-progress"] >= done_bytes:
            if progress is not None and job["total-progress"]:
                progress(min(1.0, job["current-progress"] / job["total-progress"]))
            return job["current-progress"], job["total-progress"]
        await trio.sleep(POLL_INTERVAL_SECONDS / 10)


async def wait_copied(guest: RunningVm, progress: Progress | None) -> None:
    await _wait_for_merge_job_status(guest, ("ready", "pending"), progress)


async def complete(guest: RunningVm) -> None:
    """Complete an active block commit while the guest is paused."""
    await guest.execute("job-complete", {"id": JOB_ID})
    await _wait_for_merge_job_status(guest, ("pending",), None)


async def end_mirror(guest: RunningVm) -> None:
    """End a mirror that finalizes itself, once its target is in sync. The guest does not switch."""
    await wait_copied(guest, None)
    await guest.execute("block-job-cancel", {"device": JOB_ID})
    await _dismiss_when_concluded(guest)


async def flush(guest: RunningVm, node: str) -> None:
    """Flush a block node's cached tables, which QMP cannot do without pausing the guest.

    QEMU rewrites a backing file name without flushing first; a kill would lose the copied data.
    """
    command = {"command-line": f'qemu-io {node} "flush"'}
    if refusal := await guest.execute(
        "human-monitor-command", command, within=DISK_TIMEOUT_SECONDS
    ):
        raise VmError(f"cannot flush a disk of {guest.name}", why=refusal.strip())


async def finalize(guest: RunningVm, dropped_node: str = "") -> None:
    """Finalize the job, which drops a node from the chain, and close that if it is named."""
    await guest.execute("job-finalize", {"id": JOB_ID}, within=DISK_TIMEOUT_SECONDS)
    await _dismiss_when_concluded(guest)
    if dropped_node:
        await close_node(guest, dropped_node)


async def _dismiss_when_concluded(guest: RunningVm) -> None:
    await _wait_for_merge_job_status(guest, ("concluded",), None)
    await guest.execute("job-dismiss", {"id": JOB_ID})


async def close_node(guest: RunningVm, node: str) -> None:
    """Close a block node from QEMU's command line; others close by themselves."""
    await execute_if_possible(guest, "blockdev-del", {"node-name": node})
    await close_unused_files(guest)


async def cancel(guest: RunningVm) -> None:
    """Cancel and dismiss the merge job, if there is one."""
    if await _query_merge_job(guest) is None:
        return
    # QEMU aborts if a commit ends while anyone else may write to its backing file.
    await job_exports.stop(guest)
    while (job := await _query_merge_job(guest)) is not None:
        if job["status"] == "concluded":
            await guest.execute("job-dismiss", {"id": JOB_ID})
            return
        await execute_if_possible(guest, "job-cancel", {"id": JOB_ID})
        await trio.sleep(POLL_INTERVAL_SECONDS)


async def release_targets(guest: RunningVm, nodes: Collection[str]) -> None:
    """Make those of these backing *nodes* read-only again that a cancelled commit has left writable.

    QEMU would keep their write locks, so that qemu-img could read no overlay above them.
    """
    found = await guest.execute("query-named-block-nodes", {"flat": True})
    writable = {one["node-name"] for one in found if not one["ro"]}.intersection(nodes)
    # Reopening writes to the file, which a QEMU must not do once a migration has released it.
    if not writable or "migrate" in (await guest.execute("query-status"))["status"]:
        return
    for node in sorted(writable - await query_attached_nodes(guest)):
        # QMP's reopening needs all options again. After a refusal, the next merge releases it.
        command = {"command-line": f'qemu-io {node} "reopen -r"'}
        await guest.execute("human-monitor-command", command, within=DISK_TIMEOUT_SECONDS)


@contextlib.asynccontextmanager
async def cancelled_on_error(guest: RunningVm) -> AsyncIterator[None]:
    """Cancel the merge job on error: a leftover job would block snapshots and migration."""
    try:
        yield
    except BaseException:
        with (
            stalls.move_on_after(CANCEL_TIMEOUT_SECONDS, shield=True),
            contextlib.suppress(VmError),
        ):
            await cancel(guest)
        raise


async def _query_merge_job(guest: RunningVm) -> dict[str, Any] | None:
    """Return QEMU's status of the block job that merges disk overlays, or None."""
    return next((job for job in await guest.execute("query-jobs") if job["id"] == JOB_ID), None)


async def _error_that_stopped(guest: RunningVm, status: str) -> str:
    """Return the error for which a job with ``on-error: stop`` is waiting, or an empty string."""
    if status in ("paused", "standby"):
        for job in await guest.execute("query-block-jobs"):
            if job["device"] == JOB_ID and job["io-status"] != "ok":
                return os.strerror(errno.ENOSPC if job["io-status"] == "nospace" else errno.EIO)
        # Resuming the guest clears the job's error, but leaves the job stopped. Let it try again.
        await execute_if_possible(guest, "job-resume", {"id": JOB_ID})
    return ""


async def _raise_if_failed(guest: RunningVm, job: Mapping[str, Any]) -> None:
    if error := job.get("error") or await _error_that_stopped(guest, job["status"]):
        full = "No space left" in error or "quota" in error
        raise (VmCapacityError if full else VmError)(
            f"cannot merge overlays of {guest.name}", why=error
        )


async def _wait_for_merge_job_status(
    guest: RunningVm, states: tuple[str, ...], progress: Progress | None
) -> None:
    delays = backoff_delays(POLL_INTERVAL_SECONDS / 16, POLL_INTERVAL_SECONDS)
    while True:
        job = await _query_merge_job(guest) or {"error": "the block job was cancelled"}
        await _raise_if_failed(guest, job)
        if job["status"] in states:
            return
        if progress is not None and job["total-progress"]:
            progress(min(1.0, job["current-progress"] / job["total-progress"]))
        await trio.sleep(next(delays))
