"""Chooses the path that carries etcd's connections to one member.

The second path is preferred, because it has a relay at both ends, and each can close its half of a
dead connection. The first leads straight to the member's etcd, which blocks for 5 s if it fills the
send buffer of a dead one. A path is left only for one that has just answered, so a late process or a
dead member closes nothing.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Awaitable, Callable
from typing import Final, Literal, Protocol

import trio

from novacron.pacing import stalls

PathName = Literal["first", "second"]

PING_INTERVAL_SECONDS: Final = 0.2
ANSWER_SECONDS: Final = 0.5
"""With the interval, less than the 0.9 s after which a follower may begin an election."""
HEAD_START_SECONDS: Final = PING_INTERVAL_SECONDS + ANSWER_SECONDS
DIAL_SECONDS: Final = 3.0
STEADY_SECONDS: Final = 15.0
"""How long the second path must answer before it replaces a first one that works."""


class Links(Protocol):
    async def open(self, path: PathName) -> trio.abc.Stream | None:
        """Connect to the member's etcd; return None on failure. The caller sets the deadline."""

    async def answers(self, path: PathName) -> bool:
        """Probe a path, and wait about :data:`ANSWER_SECONDS` for the answer."""


class PathChoice:
    """Dials one member, and closes the connections on a dead path, so that etcd dials again."""

    def __init__(self, links: Links) -> None:
        self.preferred: PathName = "second"
        self.second_answers = False
        self._links = links
        self._tunnels: dict[PathName, set[trio.CancelScope]] = {"first": set(), "second": set()}
        self._steady_at = math.inf
        self._used_at = trio.current_time()

    @property
    def idle_seconds(self) -> float:
        """How long etcd has neither had nor asked for a connection."""
        return 0.0 if any(self._tunnels.values()) else trio.current_time() - self._used_at

    async def follow_paths(self) -> None:
        """Probe once, and move the connections if that is due."""
        self.second_answers = await self._links.answers("second")
        if not self.second_answers:
            self._steady_at = math.inf
            is_in_use = self.preferred == "second" or self._tunnels["second"]
            if is_in_use and await self._links.answers("first"):
                self._move_to("first")
        elif self.preferred == "first":
            self._steady_at = min(self._steady_at, trio.current_time() + STEADY_SECONDS)
            if trio.current_time() >= self._steady_at or not await self._links.answers("first"):
                await self._try_second()

    async def _try_second(self) -> None:
        """A relay that answers pings may still fail to reach its etcd."""
        stream = None
        with stalls.move_on_after(HEAD_START_SECONDS):
            stream = await self._links.open("second")
        if stream is not None:
            self._move_to("second")
            await trio.aclose_forcefully(stream)

    def _move_to(self, path: PathName) -> None:
        self.preferred = path
        for tunnel in self._tunnels[_other(path)]:
            tunnel.cancel()

    async def carry(self, use: Callable[[trio.abc.Stream], Awaitable[None]]) -> bool:
        """Connect, and *use* the stream until its path is left; return whether one answered."""
        self._used_at = trio.current_time()
        opened: dict[PathName, trio.abc.Stream] = {}
        try:
            await self._dial(opened)
            if not opened:
                return False
            path = self.preferred if self.preferred in opened else _other(self.preferred)
            if _other(path) in opened:
                await opened.pop(_other(path)).aclose()
            if path == "first" and self.preferred == "second":
                # Otherwise nothing would watch this connection.
                self.preferred, self._steady_at = "first", math.inf
            with trio.CancelScope() as tunnel:
                self._tunnels[path].add(tunnel)
                try:
                    await use(opened[path])
                finally:
                    self._tunnels[path].discard(tunnel)
                    self._used_at = trio.current_time()
            return True
        finally:
            for stream in opened.values():
                with contextlib.suppress(OSError):
                    await trio.aclose_forcefully(stream)

    async def _dial(self, opened: dict[PathName, trio.abc.Stream]) -> None:
        """Dial the preferred path, and the other too if that fails or is slow."""
        failed = trio.Event()

        async def attempt(path: PathName) -> None:
            stream = await self._links.open(path)
            if stream is None:
                failed.set()
            else:
                opened[path] = stream
                nursery.cancel_scope.cancel()

        with stalls.move_on_after(DIAL_SECONDS):
            async with trio.open_nursery() as nursery:
                preferred = self.preferred
                nursery.start_soon(attempt, preferred)
                with stalls.move_on_after(HEAD_START_SECONDS):
                    await failed.wait()
                await attempt(_other(preferred))


def _other(path: PathName) -> PathName:
    return "second" if path == "first" else "first"
