"""Carries a migration between a fake QEMU and a peer's stream, in place of the C engine for pages.

``MemorySource`` and ``IncomingMemory`` stay real. As in :mod:`novacron.dwcp.guest_memory`, the
stream passes through both nodes, so it stalls while one is frozen and ends when one dies.
"""

from __future__ import annotations

import contextlib
from unittest import mock

import trio

from novacron.dwcp import guest_memory
from novacron.dwcp.guest_memory import PageCounts
from tests.simulation.qemu.migration import descriptor_of
from tests.simulation.qemu.monitor import UnixStream
from tests.simulation.scheduler import current_process


def installed():
    return mock.patch.multiple(guest_memory, send_memory=_relay, receive_memory=_relay)


def socket_pair():
    """Return two connected ends, which the calling process has."""
    return [end.give_to(current_process()) for end in UnixStream.pair()]


class _Transfer:
    def __init__(self, qemus_end):
        self._descriptor = descriptor_of(qemus_end)
        self.ended = trio.Event()
        self.carried_bytes = 0

    def fileno(self):
        return self._descriptor

    def close_qemu_socket(self):
        """``getfd`` has moved it."""

    def set_backlog(self, seconds):
        """The links have no bandwidth, so nothing queues up."""

    def page_counts(self):
        return PageCounts(*[0] * len(PageCounts._fields))._replace(wire_bytes=self.carried_bytes)


@contextlib.asynccontextmanager
async def _relay(wire, lanes, *unused):
    assert not lanes, "the simulated links have no lanes"
    ours, qemus = socket_pair()
    transfer = _Transfer(qemus)

    async def carry(source, target):
        with contextlib.suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            while data := await source.receive_some():
                transfer.carried_bytes += len(data)
                await target.send_all(data)
        if source is wire:
            ours.close()
            transfer.ended.set()
        else:
            await wire.send_eof()

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(carry, ours, wire)
            nursery.start_soon(carry, wire, ours)
            yield transfer
            nursery.cancel_scope.cancel()
    finally:
        ours.close()
