"""Reads files in a thread, so that a hung mount cannot hold up a cancelled task."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from typing import BinaryIO, TypeVar, TypeVarTuple

import trio

Arguments = TypeVarTuple("Arguments")
Result = TypeVar("Result")

GRACE_SECONDS = 5.0
"""A cancelled caller waits that long for the read to close its files, which a rollback may delete."""


async def read_in_thread(
    function: Callable[[*Arguments], Result], *arguments: *Arguments
) -> Result:
    """Run a blocking *function* that changes no file, without a timeout.

    A call that writes must be waited for instead: it would still change the files of a VM that has
    left this host, when the mount returns.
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
    """Like :func:`read_in_thread`, and close a file that opens after the cancellation."""
    opened = Future[BinaryIO]()
    try:
        await read_in_thread(lambda: opened.set_result(open_file()))
    except trio.Cancelled:
        opened.add_done_callback(lambda done: done.result().close())
        raise
    return opened.result()
