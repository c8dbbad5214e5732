"""Serves the cluster state to non-voters.

A watch stays open between requests, each of which continues from the previous response.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

import trio

from novacron.cluster.collections.collection import VOTERS_ONLY_PREFIX
from novacron.cluster.state.engine import Engine, EngineWatch, Ticket
from novacron.cluster.state.errors import StateAwayError, StateInvalidError, voter_required
from novacron.cluster.state.messages import (
    FULL,
    change_row,
    entry_row,
    failed,
    pack,
    read_commit,
    read_revision,
    unpack,
)
from novacron.cluster.state.store import (
    CLUSTER_PREFIX,
    Change,
    Entry,
    Revision,
    check_commit,
    check_key,
)
from novacron.errors import NovaCronError
from novacron.network.session import PeerSession

LONGEST_POLL: Final = 60.0
IDLE: Final = 30.0
MOST_WATCHES: Final = 4096


class StateServer:
    """Handles peers' read, write and watch requests.

    Args:
      engine: Returns this node's engine, or None if it does not store the state.
      is_voter: Whether a node may change the records that grant access.
      is_learner: Whether a node is a learner. Once promoted it may lead and publish the voter list.
    """

    def __init__(
        self,
        engine: Callable[[], Engine | None],
        is_voter: Callable[[str], bool],
        has_copy: Callable[[str], bool] = lambda node_id: False,
    ) -> None:
        self._engine = engine
        self._is_voter = is_voter
        self._has_copy = has_copy
        self._polls: set[trio.CancelScope] = set()
        self._leaving = self._closed = False
        self._watches: dict[tuple[PeerSession, str, Revision], tuple[EngineWatch, float]] = {}

    async def read(self, session: PeerSession, body: bytes) -> bytes:
        return await self._answered(body, self._read)

    async def write(self, session: PeerSession, body: bytes) -> bytes:
        return await self._answered(body, partial(self._write, session.node_id))

    async def watch(self, session: PeerSession, body: bytes) -> bytes:
        async def changes(engine: Engine, asked: Mapping[str, Any]) -> dict[str, Any]:
            return await self._changes(session, engine, asked)

        return await self._answered(body, changes)

    async def _answered(self, body: bytes, handler: Any) -> bytes:
        try:
            engine = self._engine()
            if engine is None:
                raise StateAwayError("this node does not store the cluster state")
            try:
                answer = await handler(engine, unpack(body))
            except (KeyError, TypeError, ValueError) as exc:
                raise StateInvalidError(
                    "a peer sent an invalid cluster state message", why=repr(exc)
                ) from exc
        except NovaCronError as exc:
            answer = failed(exc)
        return pack(answer)

    async def _read(self, engine: Engine, asked: Mapping[str, Any]) -> dict[str, Any]:
        eventual = bool(asked["eventual"])
        if "key" in asked:
            check_key(asked["key"])
            entry, revision = await engine.get(asked["key"], eventual=eventual)
            return {"entry": entry and entry_row(entry), "revision": list(revision)}
        at = asked["at"] and read_revision(asked["at"])
        page = await engine.page(str(asked["prefix"]), str(asked["after"]), at, eventual=eventual)
        if page is None:
            return {"entries": None}
        kept = _fitting(page.entries)
        return {
            "entries": [entry_row(entry) for entry in page.entries[:kept]],
            "revision": list(page.revision),
            "more": page.more or kept < len(page.entries),
        }

    async def _write(self, sender: str, engine: Engine, asked: Mapping[str, Any]) -> dict[str, Any]:
        commits = [read_commit(row) for row in asked["commits"]]
        for commit in commits:
            check_commit(commit.expected, commit.changes)
            if not all(self._may_change(sender, one.key) for one in commit.changes):
                raise voter_required()
        check_key(asked["writer"])
        ticket = Ticket(asked["writer"], str(asked["request"]), read_revision(asked["seen"]))
        outcome = await engine.apply(ticket, commits)
        made = None if outcome.made is None else list(outcome.made)
        return {"made": made, "revision": list(outcome.revision)}

    def _may_change(self, sender: str, key: str) -> bool:
        if key.startswith(CLUSTER_PREFIX) and self._has_copy(sender):
            return True
        return not key.startswith((VOTERS_ONLY_PREFIX, CLUSTER_PREFIX)) or self._is_voter(sender)

    # --- Watches -----------------------------------------------------------------------------------

    async def _changes(
        self, session: PeerSession, engine: Engine, asked: Mapping[str, Any]
    ) -> dict[str, Any]:
        if self._leaving:
            raise StateAwayError("this node is stopping")
        prefix, after = str(asked["prefix"]), read_revision(asked["after"])
        await self._forget_idle()
        kept = self._watches.pop((session, prefix, after), None)
        watch = kept[0] if kept else await engine.watch(prefix, after)
        found: Sequence[Change] = ()
        position = after
        try:
            with trio.move_on_after(min(float(asked["within"]), LONGEST_POLL)) as poll:
                self._polls.add(poll)
                try:
                    while not found:
                        found, position = await watch.next()
                finally:
                    self._polls.discard(poll)
            fitting = _whole_commits(found)
        except BaseException:
            with trio.CancelScope(shield=True):
                await watch.aclose()
            raise
        if self._closed:
            await watch.aclose()
            raise StateAwayError("this node is stopping")
        if fitting < len(found):
            # The next request opens a new watch for the remainder.
            await watch.aclose()
            found, position = found[:fitting], found[fitting - 1].revision
        else:
            place = (session, prefix, position)
            twin = self._watches.get(place)
            self._watches[place] = (watch, trio.current_time() + IDLE)
            if twin is not None:
                await twin[0].aclose()
        return {"changes": [change_row(change) for change in found], "position": list(position)}

    def drain(self) -> None:
        """End all long polls, since a session closes only when nothing is in flight."""
        self._leaving = True
        for poll in self._polls:
            poll.cancel()

    async def _forget_idle(self) -> None:
        now = trio.current_time()
        for place, (watch, until) in list(self._watches.items()):
            if self._watches.get(place) != (watch, until):
                continue  # Another request took it while this one was closing the previous watch.
            if until < now or len(self._watches) > MOST_WATCHES:
                del self._watches[place]
                await watch.aclose()

    async def aclose(self) -> None:
        self._closed = True
        watches, self._watches = self._watches, {}
        for watch, _ in watches.values():
            await watch.aclose()


def _fitting(entries: Sequence[Entry | Change]) -> int:
    """Return how many of *entries* fit in one response."""
    total = 0
    for number, entry in enumerate(entries):
        total += len(entry.value or b"") + len(entry.key)
        if number and total > FULL:
            return number
    return len(entries)


def _whole_commits(changes: Sequence[Change]) -> int:
    """Return how many *changes* fit in one response without splitting a commit."""
    fitting = min(_fitting(changes), 800)
    while 0 < fitting < len(changes) and changes[fitting - 1].revision == changes[fitting].revision:
        fitting -= 1
    if fitting or not changes:
        return fitting
    first = changes[0].revision
    return sum(change.revision == first for change in changes)
