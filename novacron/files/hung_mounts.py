"""Makes file calls in a thread, so that a hung mount cannot hold up a cancelled task."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Future
from typing import BinaryIO, TypeVar, TypeVarTuple

import trio

Arguments = TypeVarTuple("Arguments")
Result = TypeVar("Result")

GRACE_SECONDS = 5.0
"""A cancelled caller waits that long for the call to close its files, which a rollback may delete."""


async def run_or_abandon(
    function: Callable[[*Arguments], Result], *arguments: *Arguments
) -> Result:
    """Run a blocking *function* that does no harm however late it ends, without a timeout.

    It may read, fsync, or work on a temporary file. A call that writes, renames or deletes a VM's
    file must be waited for instead: when the mount returns, the VM may have left this host.
    """
    own_thread = trio.CapacityLimiter(1)
    # The caller counts towards the node's limit on threads, and an abandoned thread does not.
    async with trio.to_thread.current_default_thread_limiter():
        try:
            return await trio.to_thread.run_sync(
                function, *arguments, abandon_on_cancel=True, limiter=own_thread
            )
        except trio.Cancelled:
            with trio.move_on_after(GRACE_SECONDS, shield=True):
                await own_thread.acquire()
            raise


async def open_in_thread(open_file: Callable[[], BinaryIO]) -> BinaryIO:
    """Like :func:`run_or_abandon`, and close a file that opens after the cancellation."""
    opened = Future[BinaryIO]()
    try:
        await run_or_abandon(lambda: opened.set_result(open_file()))
    except trio.Cancelled:
        if opened.done():
            await _close(opened.result())
        else:
            opened.add_done_callback(lambda done: done.result().close())
        raise
    return opened.result()


@contextlib.asynccontextmanager
async def closing_in_thread(file: BinaryIO) -> AsyncIterator[None]:
    """Close a *file* that was not written to after the block. On NFS even that asks the server."""
    try:
        yield
    finally:
        await _close(file)


async def _close(file: BinaryIO) -> None:
    # In a thread of its own, because those of the node may all be waiting for the mount.
    own_thread = trio.CapacityLimiter(1)
    with trio.move_on_after(GRACE_SECONDS, shield=True):
        await trio.to_thread.run_sync(file.close, abandon_on_cancel=True, limiter=own_thread)
