"""Lets a node of a large cluster hear of other nodes' VMs in batches, unless it needs them now.

Every node keeps every record. If each change woke each node, a command would cost as much as the
cluster is large. So a *patient* poll lets the voter hold changes back until the poll ends, if all
are in the collections named here. The order of changes stays, and any other change releases them.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import trio

from novacron.cluster.state.store import Change, Revision

BATCHED_PREFIXES: Final = (
    "c/vms/",
    "c/vm-names/",
    "c/image-uses/",
    "c/project-reservations/",
    "c/vm-deleted-ids/",
)
"""What commands on VMs change. A node that acts on another's change there must ask for it."""

Polled = tuple[Sequence[Change], Revision]


class _Poll:
    def __init__(self) -> None:
        self.scope = trio.CancelScope()
        self.done = trio.Event()
        self.last_change: Revision | None = None


class Patience:
    """Decides for one watch whether its polls are patient, which *is_allowed* must permit."""

    def __init__(self, is_allowed: Callable[[], bool] = lambda: False) -> None:
        self._is_allowed = is_allowed
        self._suspended_until = -math.inf
        self._poll: _Poll | None = None

    def suspend(self, seconds: float) -> None:
        """Have the changes that are held back fetched, and none held back for *seconds*."""
        self._suspended_until = max(self._suspended_until, trio.current_time() + seconds)
        if self._poll is not None:
            self._poll.scope.cancel()

    @property
    def is_waiting(self) -> bool:
        """Whether the voter may be holding changes back."""
        return self._poll is not None

    async def wait_fetched(self) -> Revision | None:
        """After :meth:`suspend`, return the revision of the last change that was held back."""
        if (poll := self._poll) is None:
            return None
        await poll.done.wait()
        return poll.last_change

    async def poll(
        self, fetch: Callable[[Sequence[str], float], Awaitable[Polled]], seconds: float
    ) -> Polled:
        """Wait up to *seconds* for changes. *fetch* takes the prefixes to batch, and a timeout."""
        if trio.current_time() < self._suspended_until or not self._is_allowed():
            return await fetch((), seconds)
        poll = self._poll = _Poll()
        try:
            with poll.scope:
                found, position = await fetch(BATCHED_PREFIXES, seconds)
            if poll.scope.cancelled_caught:
                found, position = await fetch((), 0.0)
            poll.last_change = found[-1].revision if found else None
            return found, position
        finally:
            self._poll = None
            poll.done.set()
