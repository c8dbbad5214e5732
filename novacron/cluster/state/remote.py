"""The state engine that forwards requests to a voter over a peer session."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final, Protocol

import trio

from novacron.cluster.collections.collection import PREFIX
from novacron.cluster.collections.patience import Patience
from novacron.cluster.state.admission import MAX_PATIENCE_SECONDS, Kind, kind_of_read, kind_of_write
from novacron.cluster.state.engine import Commit, Outcome, Page, Ticket
from novacron.cluster.state.errors import StateUnavailableError, StateUnknownError
from novacron.cluster.state.messages import (
    READ,
    WATCH,
    WRITE,
    decode_revision,
    decode_state_change,
    decode_state_entry,
    encode_message_body,
    encode_state_commit,
    raise_for_error,
    unpack,
)
from novacron.cluster.state.store import VM_OWNER_PREFIX, Change, Entry, Revision
from novacron.errors import NetworkError, NovaCronError
from novacron.network.errors import RequestFailedError
from novacron.network.session import PeerSession

LONG_POLL_SECONDS: Final = 5.0
"""Short, because a stopping node waits for its outstanding requests."""
LONG_POLL_GRACE_SECONDS: Final = 5.0
MAX_ABANDONED: Final = 6
"""A voter that owes this many responses to timed-out requests of a method gets no more of them.
Leases count separately, and so do eventual reads, which must pass those that wait for a leader."""
MAX_ABANDONED_LEASES: Final = 16
MAX_CONCURRENT: Final = 16
"""Counted likewise. A burst must leave some of the session's 64 slots to the leases."""


class Sessions(Protocol):
    def session(self, node_id: str) -> PeerSession | None:
        """Return the open session with a node, or None."""

    async def reach(self, node: str) -> PeerSession:
        """Return a session with a node, connecting if necessary."""


class RemoteEngine:
    """*patience* applies to the watch on all collections."""

    def __init__(self, node: str, sessions: Sessions, patience: Patience | None = None) -> None:
        self._patience = patience or Patience()
        self.node = node
        self._sessions = sessions
        self._slots: dict[str, trio.Semaphore] = defaultdict(lambda: trio.Semaphore(MAX_CONCURRENT))

    @property
    def name(self) -> str:
        """The voter's short node id, for messages."""
        return f"node {self.node[:8]}"

    async def get(self, key: str, *, eventual: bool) -> tuple[Entry | None, Revision]:
        """Read the entry for *key* and the current revision through the voter."""
        response = await self._send_request_to_voter(
            READ, {"key": key, "eventual": eventual}, kind_of_read(key, eventual=eventual)
        )
        entry = response["entry"]
        revision = decode_revision(response["revision"])
        return (None if entry is None else decode_state_entry(entry)), revision

    async def page(
        self,
        prefix: str,
        after: str,
        at: Revision | None,
        *,
        eventual: bool,
        unchanged: Revision | None = None,
    ) -> Page | None:
        """Read a page of entries under *prefix* through the voter; None if *at* was compacted."""
        body = {"prefix": prefix, "after": after, "at": at and list(at), "eventual": eventual}
        if unchanged is not None:
            body["unchanged"] = list(unchanged)
        kind = kind_of_read(prefix, eventual=eventual, after=after)
        response = await self._send_request_to_voter(READ, body, kind)
        if response["entries"] is None:
            return None
        entries = tuple(map(decode_state_entry, response["entries"]))
        return Page(entries, decode_revision(response["revision"]), response["more"])

    async def apply(self, ticket: Ticket, commits: Sequence[Commit]) -> Outcome:
        """Send the commits to the voter, which applies them at most once per ticket."""
        response = await self._send_request_to_voter(
            WRITE,
            {
                "writer": ticket.writer,
                "request": ticket.request,
                "seen": list(ticket.seen),
                "commits": [encode_state_commit(commit) for commit in commits],
            },
            kind_of_write(commits),
        )
        made = response["made"]
        return Outcome(decode_revision(response["revision"]), None if made is None else tuple(made))

    async def watch(self, prefix: str, after: Revision) -> _RemoteWatch:
        """Open a long-polling watch on the keys under *prefix* through the voter."""
        # A node that no longer holds the state must fail here, so that the next one is tried.
        await self._send_request_to_voter(
            WATCH, {"prefix": prefix, "after": list(after), "within": 0}, "read"
        )
        return _RemoteWatch(self, prefix, after)

    async def changes(self, prefix: str, after: Revision) -> tuple[Sequence[Change], Revision]:
        """Long-poll the voter for changes; the result is empty if the poll times out."""
        fetch = partial(self._fetch_changes, prefix, after)
        if prefix == PREFIX:
            return await self._patience.poll(fetch, LONG_POLL_SECONDS)
        # Or each claim of a VM would wake every node. They matter only once a lease has ended.
        return await fetch((prefix,) if prefix == VM_OWNER_PREFIX else (), LONG_POLL_SECONDS)

    async def _fetch_changes(
        self, prefix: str, after: Revision, batched: Sequence[str], seconds: float
    ) -> tuple[Sequence[Change], Revision]:
        body = {"prefix": prefix, "after": list(after), "within": seconds, "batched": list(batched)}
        session = await self._get_session()
        response = await self._exchange(
            session, WATCH, body, seconds + LONG_POLL_GRACE_SECONDS, WATCH
        )
        return [decode_state_change(row) for row in response["changes"]], decode_revision(
            response["position"]
        )

    async def _get_session(self) -> PeerSession:
        """Return a session with the voter, dialling if needed. Raises StateUnavailableError."""
        session = self._sessions.session(self.node)
        if session is not None:
            return session
        try:
            return await self._sessions.reach(self.node)
        except NovaCronError as exc:
            raise StateUnavailableError(self.name, why=str(exc)) from exc

    async def _send_request_to_voter(
        self, method: str, body: Mapping[str, Any], kind: Kind
    ) -> dict[str, Any]:
        label = f"{method} {kind}" if kind in ("lease", "eventual") else method
        limit = MAX_ABANDONED_LEASES if kind == "lease" else MAX_ABANDONED
        async with self._slots[label]:
            session = await self._get_session()
            if session.abandoned_requests(label) >= limit:
                raise StateUnavailableError(
                    f"{self.name} timed out", why="earlier requests are still open"
                )
            return await self._exchange(session, method, body, MAX_PATIENCE_SECONDS, label)

    async def _exchange(
        self,
        session: PeerSession,
        method: str,
        body: Mapping[str, Any],
        timeout_seconds: float,
        label: str,
    ) -> dict[str, Any]:
        left = trio.current_effective_deadline() - trio.current_time()
        body = {**body, "patience": max(0.0, min(left, timeout_seconds))}
        try:
            response = unpack(
                await session.request(
                    method, encode_message_body(body), within=timeout_seconds, label=label
                )
            )
        except RequestFailedError as exc:
            # Rejected without effect: the peer runs an older release or is still starting.
            raise StateUnavailableError(self.name, why=str(exc)) from exc
        except NetworkError as exc:
            raise StateUnknownError(self.name, why=str(exc)) from exc
        raise_for_error(response)
        return response


class _RemoteWatch:
    def __init__(self, engine: RemoteEngine, prefix: str, after: Revision) -> None:
        self._engine = engine
        self._prefix = prefix
        self._position = after

    async def next(self) -> tuple[Sequence[Change], Revision]:
        """Long-poll the voter for the next changes under the watched prefix."""
        try:
            found, self._position = await self._engine.changes(self._prefix, self._position)
        except StateUnknownError as exc:
            raise StateUnavailableError(self._engine.name, why=exc.why) from exc
        return found, self._position

    async def aclose(self) -> None:
        """Do nothing: the voter expires idle watches itself."""
