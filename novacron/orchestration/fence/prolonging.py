"""Keeps a node's heartbeats going while it confirms its VMs, which can outlast a lease."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from novacron.cluster.fence.core import HEARTBEAT_SECONDS, SHUTDOWN_LEASE_SECONDS
from novacron.cluster.state.errors import StateError

log = logging.getLogger("novacron.failover")

MAX_CONFIRM_SECONDS: Final = SHUTDOWN_LEASE_SECONDS
"""For all attempts together. After that a node is silent during them, so that others take over.
It is long because all nodes read all records at once after a power cut."""


class LeaseProlonger:
    """Calls *send* for each heartbeat, and again after *retry_seconds* if it raises StateError."""

    def __init__(self, send: Callable[[], Awaitable[None]], retry_seconds: float) -> None:
        self._send = send
        self._retry_seconds = retry_seconds
        self._seconds_left = MAX_CONFIRM_SECONDS

    async def run_beside(self, confirm: Callable[[], Awaitable[None]], due: float) -> None:
        """Call *confirm*, and send heartbeats from the time *due* until it ends."""
        began, failure, ended = trio.current_time(), None, trio.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._send_heartbeats, due, began + self._seconds_left, ended)
            try:
                await confirm()
            except Exception as exc:
                failure = exc  # The nursery would wrap it.
            # A heartbeat that is cut off would cost the next one several round trips.
            ended.set()
        if failure is not None:
            self._seconds_left -= trio.current_time() - began
            raise failure
        self._seconds_left = MAX_CONFIRM_SECONDS

    async def _send_heartbeats(self, due: float, until: float, ended: trio.Event) -> None:
        while due < until:
            with trio.move_on_at(due):
                await ended.wait()
            if ended.is_set():
                return
            began = trio.current_time()
            try:
                await self._send()
                due = began + HEARTBEAT_SECONDS
            except StateError as exc:
                log.debug("cannot renew this node's lease while it reads the owners: %s", exc)
                due = began + self._retry_seconds
