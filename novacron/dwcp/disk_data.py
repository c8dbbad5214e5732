"""The C routines that move disk data, and the cancellable threads in which they run."""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Callable, Iterable
from typing import TypeVar

import trio

from novacron._native.disk import available, hash_file, receive_file, receive_replica, send_replica
from novacron._native.ffi import NativeClosedError, NativeProtocolError, NativeTimeoutError

__all__ = [
    "available",
    "hash_file",
    "receive_file",
    "receive_replica",
    "run_transfer",
    "send_replica",
]

Result = TypeVar("Result")


async def run_transfer(name: str, sockets: Iterable[int], work: Callable[[], Result]) -> Result:
    """Call *work* in the thread *name*. Cancelling shuts down *sockets* and waits for the thread.

    Raises trio.BrokenResourceError if a connection ends, and trio.TooSlowError if it stalls.
    """
    running = True

    async def shut_down_if_cancelled() -> None:
        try:
            await trio.sleep_forever()
        finally:
            for descriptor in sockets if running else ():
                with contextlib.suppress(OSError), socket.socket(fileno=os.dup(descriptor)) as one:
                    one.shutdown(socket.SHUT_RDWR)

    failure: Exception | None = None
    async with trio.open_nursery() as nursery:
        nursery.start_soon(shut_down_if_cancelled)
        try:
            # A limiter of its own: transfers that take hours must not use up the shared threads.
            limiter = trio.CapacityLimiter(1)
            result = await trio.to_thread.run_sync(work, thread_name=name, limiter=limiter)
        except Exception as exc:
            failure = exc
        running = False
        nursery.cancel_scope.cancel()
    await trio.lowlevel.checkpoint_if_cancelled()
    if isinstance(failure, NativeClosedError | NativeProtocolError):
        raise trio.BrokenResourceError(failure.why) from failure
    if isinstance(failure, BrokenPipeError | ConnectionResetError):
        raise trio.BrokenResourceError("the connection was closed") from failure
    if isinstance(failure, NativeTimeoutError):
        raise trio.TooSlowError from failure
    if failure is not None:
        raise failure
    return result
