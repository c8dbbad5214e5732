"""Carries a snapshot's memory between a fake QEMU and its file, in place of a blocking thread."""

from __future__ import annotations

import contextlib
import errno
import os

import trio

from novacron.vm.live import memory_file
from tests.simulation.qemu.migration import descriptor_of
from tests.simulation.qemu.relay import socket_pair


@contextlib.asynccontextmanager
async def copying(storage, guest, name, copier, file):
    """Takes the place of :func:`novacron.vm.live.memory_file.copying`."""
    copy, (ours, qemus) = memory_file.StreamCopy(), socket_pair()
    mount = storage.mount_of(storage.current_host(), file.name)

    async def save():
        while data := await ours.receive_some():
            await mount.wait_reachable()
            if mount.server.is_full:
                copy.error = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
                return
            file.write(data)

    async def load():
        await mount.wait_reachable()
        await ours.send_all(file.read())

    async def carry():
        # The real thread cannot be cancelled either.
        with (
            trio.CancelScope(shield=True),
            contextlib.suppress(trio.BrokenResourceError, trio.ClosedResourceError),
        ):
            await (save if copier is memory_file.to_file else load)()
        ours.close()
        copy.done.set()

    failure = None
    await guest.execute("getfd", {"fdname": name}, descriptor=descriptor_of(qemus))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(carry)
        try:
            yield copy
        except Exception as exc:  # Raised below, so that callers see no exception group.
            failure = exc
        finally:
            ours.close()
    if failure is not None:
        raise failure
