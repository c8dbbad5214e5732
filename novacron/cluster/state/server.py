"""Serves the cluster state to non-voters; a watch stays open between their requests."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

import trio

from novacron.cluster.collections.collection import VOTERS_ONLY_PREFIX
from novacron.cluster.state.admission import (
    MAX_PATIENCE_SECONDS,
    Admission,
    kind_of_read,
    kind_of_write,
)
from novacron.cluster.state.engine import EngineWatch, StateEngine, Ticket
from novacron.cluster.state.errors import (
    StateInvalidError,
    StateUnavailableError,
    voter_required_error,
)
from novacron.cluster.state.feed import ChangeFeed
from novacron.cluster.state.messages import (
    build_error_response,
    count_fitting,
    decode_revision,
    decode_state_commit,
    encode_message_body,
    encode_state_change,
    encode_state_entry,
    unpack,
)
from novacron.cluster.state.page_cache import PageCache, encode_page
from novacron.cluster.state.shared_listing import SharedListing
from novacron.cluster.state.store import (
    CLUSTER_PREFIX,
    HEARTBEAT_PREFIX,
    LEASE_PREFIXES,
    PROBE_KEY,
    Change,
    Revision,
    check_commit,
    check_key,
)
from novacron.errors import NovaCronError
from novacron.network.session import PeerSession

MAX_POLL_SECONDS: Final = 60.0
WATCH_IDLE_SECONDS: Final = 30.0
MAX_WATCHES: Final = 4096
MAX_FEEDS: Final = 16


class StateServer:
    """Handles peers' read, write and watch requests on *engine*, which is None on a non-voter.

    Only voters may change records that grant access; learners, as future leaders, the voter list.
    """

    def __init__(
        self,
        engine: Callable[[], StateEngine | None],
        is_voter: Callable[[str], bool],
        is_learner: Callable[[str], bool] = lambda node_id: False,
    ) -> None:
        self.on_commit: Callable[[Revision], None] = lambda revision: None
        """Called with the revision of each change that this node has made for another."""
        self._engine = engine
        self._is_voter = is_voter
        self._is_learner = is_learner
        self._polls: set[trio.CancelScope] = set()
        self._draining = self._closed = False
        self._watches: dict[tuple[PeerSession, str, Revision], tuple[EngineWatch, float]] = {}
        self._feeds: dict[str, ChangeFeed] = {}
        """By prefix. They serve the clients that have caught up, while :meth:`run` runs."""
        self._heartbeats = SharedListing(HEARTBEAT_PREFIX)
        self._pages = PageCache()
        self._admission = Admission()
        self._nursery: trio.Nursery | None = None

    async def run(self) -> None:
        """Run the watches that clients share, until cancelled."""
        try:
            async with trio.open_nursery() as self._nursery:
                await trio.sleep_forever()
        finally:
            self._nursery = None

    async def handle_read_request(self, session: PeerSession, body: bytes) -> bytes:
        return await self._decode_and_run_request(body, self._read_in_turn)

    async def handle_write_request(self, session: PeerSession, body: bytes) -> bytes:
        return await self._decode_and_run_request(
            body, partial(self._apply_peer_commits, session.node_id)
        )

    async def handle_watch_request(self, session: PeerSession, body: bytes) -> bytes:
        async def poll_session_watch(
            engine: StateEngine, request: Mapping[str, Any]
        ) -> dict[str, Any]:
            """Wait for cluster state changes on a watch that the peer has open."""
            return await self._long_poll_changes(session, engine, request)

        return await self._decode_and_run_request(body, poll_session_watch)

    async def _decode_and_run_request(self, body: bytes, handler: Any) -> bytes:
        try:
            engine = self._engine()
            if engine is None:
                raise StateUnavailableError("this node does not store the cluster state")
            try:
                response = await handler(engine, unpack(body))
            except (KeyError, TypeError, ValueError) as exc:
                raise StateInvalidError(
                    "a peer sent an invalid cluster state message", why=repr(exc)
                ) from exc
        except NovaCronError as exc:
            response = build_error_response(exc)
        return response if isinstance(response, bytes) else encode_message_body(response)

    async def _read_in_turn(
        self, engine: StateEngine, request: Mapping[str, Any]
    ) -> dict[str, Any] | bytes:
        kind = kind_of_read(
            str(request["key" if "key" in request else "prefix"]),
            eventual=bool(request["eventual"]),
            after=request.get("after"),
        )
        read = partial(self._read_key_or_page, engine, request)
        return await self._admission.run(kind, _patience_seconds(request), read)

    async def _read_key_or_page(
        self, engine: StateEngine, request: Mapping[str, Any]
    ) -> dict[str, Any] | bytes:
        eventual = bool(request["eventual"])
        # All nodes probe while the voters are behind, and any linearizable read shows a leader.
        is_probe = request.get("key") == PROBE_KEY and not eventual
        if is_probe and (confirmed := await self._heartbeats.revision(engine)) is not None:
            return {"entry": None, "revision": list(confirmed)}
        if "key" in request:
            check_key(request["key"])
            entry, revision = await engine.get(request["key"], eventual=eventual)
            return {"entry": entry and encode_state_entry(entry), "revision": list(revision)}
        at = request["at"] and decode_revision(request["at"])
        unchanged = decode_revision(request["unchanged"]) if "unchanged" in request else None
        prefix, after = str(request["prefix"]), str(request["after"])
        if prefix == self._heartbeats.prefix and not (after or at or eventual):
            page = await self._heartbeats.first_page(engine, unchanged)
        elif eventual or unchanged or prefix.startswith(LEASE_PREFIXES):
            page = await engine.page(prefix, after, at, eventual=eventual, unchanged=unchanged)
        else:
            return await self._pages.read(engine, prefix, after, at)
        return encode_page(page)

    async def _apply_peer_commits(
        self, sender: str, engine: StateEngine, request: Mapping[str, Any]
    ) -> dict[str, Any]:
        commits = [decode_state_commit(row) for row in request["commits"]]
        for commit in commits:
            check_commit(commit.expected, commit.changes)
            if not all(self._sender_may_change_key(sender, one.key) for one in commit.changes):
                raise voter_required_error()
        check_key(request["writer"])
        ticket = Ticket(
            request["writer"], str(request["request"]), decode_revision(request["seen"])
        )
        outcome = await self._admission.run(
            kind_of_write(commits),
            _patience_seconds(request),
            partial(engine.apply, ticket, commits),
        )
        self.on_commit(outcome.revision)
        made = None if outcome.made is None else list(outcome.made)
        return {"made": made, "revision": list(outcome.revision)}

    def _sender_may_change_key(self, sender: str, key: str) -> bool:
        if key.startswith(CLUSTER_PREFIX) and self._is_learner(sender):
            return True
        return not key.startswith((VOTERS_ONLY_PREFIX, CLUSTER_PREFIX)) or self._is_voter(sender)

    async def _long_poll_changes(
        self, session: PeerSession, engine: StateEngine, request: Mapping[str, Any]
    ) -> dict[str, Any]:
        if self._draining:
            raise StateUnavailableError("this node is stopping")
        prefix, after = str(request["prefix"]), decode_revision(request["after"])
        self._pages.expire()
        await self._close_idle_watches()
        opens = request["within"] == 0 and "batched" not in request
        if opens and await self._can_open_from_feed(engine, prefix, after):
            return _encode_changes((), after)
        # Only the engine can tell whether any other revision is still valid to open a watch from.
        feed = None if opens else self._feeds.get(prefix)
        deadline = trio.current_time() + min(float(request["within"]), MAX_POLL_SECONDS)
        if feed is not None and feed.covers(engine, after):
            batched = tuple(map(str, request.get("batched", ())))
            with self._poll_until(deadline):
                await feed.wait(after, batched)
            if feed.covers(engine, after):
                return _encode_changes(*_fitting_changes(*feed.read(after)))
        existing = self._watches.pop((session, prefix, after), None)
        watch = existing[0] if existing else await engine.watch(prefix, after)
        found: Sequence[Change] = ()
        position = after
        try:
            with self._poll_until(deadline):
                while not found:
                    found, position = await watch.next()
        except BaseException:
            with trio.CancelScope(shield=True):
                await watch.aclose()
            raise
        if self._closed:
            await watch.aclose()
            raise StateUnavailableError("this node is stopping")
        fitting, position = _fitting_changes(found, position)
        if len(fitting) < len(found):
            # The next request opens a new watch for the remainder.
            await watch.aclose()
        elif not await self._share_watch(engine, prefix, watch, position):
            place = (session, prefix, position)
            twin = self._watches.get(place)
            self._watches[place] = (watch, trio.current_time() + WATCH_IDLE_SECONDS)
            if twin is not None:
                await twin[0].aclose()
        return _encode_changes(fitting, position)

    async def _can_open_from_feed(self, engine: StateEngine, prefix: str, after: Revision) -> bool:
        """After a stall all nodes open their watches again, and each would cost a TLS handshake."""
        feed = self._feeds.get(prefix)
        if feed is None or not feed.covers(engine, after):
            return False
        # The feed may not have noticed a restore or a lost quorum yet. All callers share this read.
        now = await self._heartbeats.revision(engine)
        is_known = now is not None and now.epoch == after.epoch and after <= now
        return is_known and feed.covers(engine, after)

    @contextlib.contextmanager
    def _poll_until(self, deadline: float) -> Iterator[None]:
        with trio.move_on_at(-math.inf if self._draining else deadline) as poll:
            self._polls.add(poll)
            try:
                yield
            finally:
                self._polls.discard(poll)

    async def _share_watch(
        self, engine: StateEngine, prefix: str, watch: EngineWatch, position: Revision
    ) -> bool:
        """Close *watch*, or make it the prefix's feed; return False if its client still needs it."""
        if self._nursery is None:
            return False
        feed = self._feeds.get(prefix)
        if feed is not None and feed.is_current(engine, position):
            if is_covered := feed.covers(engine, position):
                await watch.aclose()
            return is_covered
        if feed is not None:
            feed.stop()
        elif len(self._feeds) >= MAX_FEEDS:
            return False
        self._feeds[prefix] = ChangeFeed(engine, watch, position)
        self._nursery.start_soon(self._run_feed, prefix, self._feeds[prefix])
        return True

    async def _run_feed(self, prefix: str, feed: ChangeFeed) -> None:
        try:
            await feed.run()
        finally:
            if self._feeds.get(prefix) is feed:
                del self._feeds[prefix]

    def drain(self) -> None:
        """End all long polls, since a session closes only when nothing is in flight."""
        self._draining = True
        for poll in self._polls:
            poll.cancel()

    async def _close_idle_watches(self) -> None:
        now = trio.current_time()
        for place, (watch, until) in list(self._watches.items()):
            if self._watches.get(place) != (watch, until):
                continue  # Another request took it while this one was closing the previous watch.
            if until < now or len(self._watches) > MAX_WATCHES:
                del self._watches[place]
                await watch.aclose()

    async def aclose(self) -> None:
        self._closed = True
        for feed in self._feeds.values():
            feed.stop()
        watches, self._watches = self._watches, {}
        for watch, _ in watches.values():
            await watch.aclose()


def _patience_seconds(request: Mapping[str, Any]) -> float:
    return float(request.get("patience", MAX_PATIENCE_SECONDS))


def _encode_changes(found: Sequence[Change], position: Revision) -> dict[str, Any]:
    return {"changes": [encode_state_change(one) for one in found], "position": list(position)}


def _fitting_changes(
    changes: Sequence[Change], position: Revision
) -> tuple[Sequence[Change], Revision]:
    """Return the changes that fit in one response, and up to which they are complete."""
    fitting = _count_fitting_changes(changes)
    if fitting == len(changes):
        return changes, position
    return changes[:fitting], changes[fitting - 1].revision


def _count_fitting_changes(changes: Sequence[Change]) -> int:
    """Return how many *changes* fit in one response without splitting a commit."""
    fitting = min(count_fitting(changes), 800)
    while 0 < fitting < len(changes) and changes[fitting - 1].revision == changes[fitting].revision:
        fitting -= 1
    if fitting or not changes:
        return fitting
    first = changes[0].revision
    return sum(change.revision == first for change in changes)
