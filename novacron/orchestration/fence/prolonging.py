"""Keeps a node's heartbeats going while it confirms its VMs, which can outlast a lease."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from novacron.cluster.fence.core import HEARTBEAT_SECONDS, SHUTDOWN_LEASE_SECONDS
from novacron.cluster.state.errors import StateError

log = logging.getLogger("novacron.failover")

MAX_CONFIRM_SECONDS: Final = 60.0
"""For all attempts together. After that a node is silent during them, so that others take over."""
MAX_LISTING_SECONDS: Final = SHUTDOWN_LEASE_SECONDS
"""The limit while the listing progresses: all nodes read all records at once after a power cut."""


class LeaseProlonger:
    """Calls *send* for each heartbeat, and again after *retry_seconds* if it raises StateError."""

    def __init__(self, send: Callable[[], Awaitable[None]], retry_seconds: float) -> None:
        self._send = send
        self._retry_seconds = retry_seconds
        self._began: float | None = None
        """Of the current attempt, less the time that the failed ones took."""
        self._start_over()

    def _start_over(self) -> None:
        self._spent_seconds = 0.0
        self._allowed_seconds = MAX_CONFIRM_SECONDS
        self._has_listed = False

    def note_progress(self) -> None:
        """Allow more time, because the listing of the owners gets on or waits for its turn."""
        if self._began is not None and not self._has_listed:
            spent = trio.current_time() - self._began
            self._allowed_seconds = min(MAX_LISTING_SECONDS, spent + MAX_CONFIRM_SECONDS)

    def note_listed(self) -> None:
        """Allow no more time: a node that fails at a later step repeats the listing for ever."""
        self._has_listed = True

    async def run_beside(self, confirm: Callable[[], Awaitable[None]], due: float) -> None:
        """Call *confirm*, and send heartbeats from the time *due* until it ends."""
        began = self._began = trio.current_time() - self._spent_seconds
        failure, ended = None, trio.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._send_heartbeats, due, began, ended)
            try:
                await confirm()
            except Exception as exc:
                failure = exc  # The nursery would wrap it.
            finally:
                self._began = None
            # A heartbeat that is cut off would cost the next one several round trips.
            ended.set()
        if failure is not None:
            self._spent_seconds = trio.current_time() - began
            raise failure
        self._start_over()

    async def _send_heartbeats(self, due: float, since: float, ended: trio.Event) -> None:
        while True:
            with trio.move_on_at(due):
                await ended.wait()
            if ended.is_set():
                return
            began = trio.current_time()
            try:
                if began - since < self._allowed_seconds:
                    await self._send()
                due = began + HEARTBEAT_SECONDS
            except StateError as exc:
                log.debug("cannot renew this node's lease while it reads the owners: %s", exc)
                due = began + self._retry_seconds
