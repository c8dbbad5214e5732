"""This node's sessions, at most one per peer.

Two nodes that list each other as seeds dial simultaneously. Without negotiating, both keep the
connection dialled by the smaller node id. If one node dialled both, the newer is kept, because a
node does not redial while its session is healthy.

A copied data directory yields a second node with the same id. The two are distinguished by boot id:
both sessions are kept, and neither is used while both are alive.
:mod:`novacron.network.id_conflicts` checks whether they are.
"""

from __future__ import annotations

from collections.abc import Iterator

import trio

from novacron.network.errors import NodeIdInUseError
from novacron.network.metrics import SESSIONS, SESSIONS_TOTAL
from novacron.network.session import PeerSession
from novacron.protocol.codes import GoodbyeReason
from novacron.protocol.states import State


def keeps_newer(old_initiator: str, new_initiator: str) -> bool:
    """Return whether to keep the newer of two sessions with the same process."""
    return new_initiator <= old_initiator


def replaces(new: PeerSession, old: PeerSession) -> bool:
    """Return whether *new* takes the place of *old*, a session with the same process."""
    # After a Goodbye, a session takes no requests, yet lasts as long as its slowest one.
    is_ending = old.outcome is not None or old.protocol.state is not State.OPEN
    return is_ending or keeps_newer(old.initiator_id, new.initiator_id)


class SessionRegistry:
    """Tracks all running sessions and selects one per node."""

    def __init__(self) -> None:
        self._by_node: dict[str, dict[str, PeerSession]] = {}
        """By node id and boot id."""
        self.duplicate_ids: set[str] = set()
        """Ids that several nodes are known to use. Call :meth:`wake` after a change."""
        self.version = 0
        """Increases whenever a session is added or removed."""
        self._all: set[PeerSession] = set()
        self._changed = trio.lowlevel.ParkingLot()

    def __len__(self) -> int:
        return len(self._all)

    def __iter__(self) -> Iterator[PeerSession]:
        found = map(self.find, self._by_node)
        return iter([session for session in found if session is not None])

    def all(self) -> list[PeerSession]:
        """Return all sessions, including duplicates that are closing."""
        return list(self._all)

    def find(self, node_id: str) -> PeerSession | None:
        """Return the session with a node, or None if several processes may use its id."""
        processes = self._by_node.get(node_id)
        if processes is not None and len(processes) == 1:
            [session] = processes.values()
            return session
        holders = self.sessions_with(node_id)
        return holders[0] if len(holders) == 1 else None

    def sessions_with(self, node_id: str) -> list[PeerSession]:
        """Return one session for each process known to use *node_id*."""
        sessions = list(self._by_node.get(node_id, {}).values())
        open_sessions = [each for each in sessions if each.protocol.state is State.OPEN]
        return open_sessions or sessions[-1:]

    def all_peers(self) -> list[PeerSession]:
        """Return one session per peer process, including those with duplicate ids."""
        return [session for node_id in self._by_node for session in self.sessions_with(node_id)]

    async def wait_id_unique(self, node_id: str) -> None:
        """Wait until at most one process uses *node_id*, or raise NodeIdInUseError."""
        while len(self.sessions_with(node_id)) > 1:
            if node_id in self.duplicate_ids:
                raise NodeIdInUseError(node_id, self.format_addresses(node_id))
            await self._changed.park()

    def format_addresses(self, node_id: str) -> str:
        """Format the addresses of the nodes that use *node_id*, for a message."""
        return " and at ".join(session.best_address for session in self.sessions_with(node_id))

    def wake(self) -> None:
        self._changed.unpark_all()

    def add(self, session: PeerSession) -> None:
        """Register an established session, closing one of the two if it is a duplicate."""
        self._all.add(session)
        self.version += 1
        SESSIONS_TOTAL.inc(session.role)
        SESSIONS.add(1, session.role)
        processes = self._by_node.setdefault(session.node_id, {})
        old = processes.get(session.boot_id)
        if old is not None:
            duplicate = "duplicate session between the two nodes"
            if not replaces(session, old):
                session.leave(GoodbyeReason.DUPLICATE, duplicate)
                return
            old.leave(GoodbyeReason.DUPLICATE, duplicate)
        processes[session.boot_id] = session
        self._changed.unpark_all()

    def remove(self, session: PeerSession) -> None:
        """Unregister a session that has ended. Idempotent."""
        if session in self._all:
            self._all.discard(session)
            self.version += 1
            SESSIONS.add(-1, session.role)
        processes = self._by_node.get(session.node_id, {})
        if processes.get(session.boot_id) is session:
            del processes[session.boot_id]
            if not processes:
                del self._by_node[session.node_id]
        self._changed.unpark_all()

    async def wait_changed(self) -> None:
        """Wait until a session opens or closes, or :meth:`wake` is called."""
        await self._changed.park()

    async def wait_all_sessions_closed(self) -> None:
        while self._all:
            await self._changed.park()
