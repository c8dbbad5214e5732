"""The sessions of this node, at most one with each other node.

Two nodes that name each other as seeds dial at the same time. Both must keep the same one of the
two connections without talking about it: the one dialled by the node with the smaller id. When
both were dialled by the same node the newer stays, because a node does not dial again while its
own session is well.

A copy of a node's data directory makes a second node of the same id. Each start of a node has a boot
id, by which the two are told apart: their sessions are kept side by side, and as long as both live
neither is "the" session of that id. :mod:`novacron.network.id_conflicts` finds out whether they do.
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
    """Whether the newer of two sessions with one process stays."""
    return new_initiator <= old_initiator


class SessionRegistry:
    """Counts every session that runs; finds the one to keep by node."""

    def __init__(self) -> None:
        self._by_node: dict[str, dict[str, PeerSession]] = {}
        """By node id and boot id."""
        self.disputed: set[str] = set()
        """Ids under which several nodes are known to run. Call :meth:`wake` after a change."""
        self._all: set[PeerSession] = set()
        self._changed = trio.lowlevel.ParkingLot()

    def __len__(self) -> int:
        return len(self._all)

    def __iter__(self) -> Iterator[PeerSession]:
        found = map(self.find, tuple(self._by_node))
        return iter([session for session in found if session is not None])

    def all(self) -> list[PeerSession]:
        """Every session, also duplicates that are about to end."""
        return list(self._all)

    def find(self, node_id: str) -> PeerSession | None:
        """The session with that node; none while several run under its id, or may."""
        holders = self.holders(node_id)
        return holders[0] if len(holders) == 1 else None

    def holders(self, node_id: str) -> list[PeerSession]:
        """A session with each process that runs under that id, as far as is known."""
        sessions = list(self._by_node.get(node_id, {}).values())
        going_on = [each for each in sessions if each.machine.state is State.OPEN]
        return going_on or sessions[-1:]

    def everyone(self) -> list[PeerSession]:
        """The holders of every id."""
        return [session for node_id in self._by_node for session in self.holders(node_id)]

    async def check(self, node_id: str) -> None:
        """Return once at most one process is known to run under *node_id*.

        Raises:
          NodeIdInUseError: two nodes run under that id.
        """
        while len(self.holders(node_id)) > 1:
            if node_id in self.disputed:
                raise NodeIdInUseError(node_id, self.places(node_id))
            await self._changed.park()

    def places(self, node_id: str) -> str:
        """The addresses of the nodes that run under that id, for a message."""
        return " and at ".join(session.reached_at for session in self.holders(node_id))

    def wake(self) -> None:
        """Wake the tasks that wait for a change."""
        self._changed.unpark_all()

    def add(self, session: PeerSession) -> None:
        """Take *session*, which is established; the one too many is told Goodbye."""
        self._all.add(session)
        SESSIONS_TOTAL.inc(session.role)
        SESSIONS.add(1, session.role)
        processes = self._by_node.setdefault(session.node_id, {})
        old = processes.get(session.boot_id)
        if old is not None:
            duplicate = "the two nodes have another session"
            if not keeps_newer(old.initiator_id, session.initiator_id):
                session.leave(GoodbyeReason.DUPLICATE, duplicate)
                return
            old.leave(GoodbyeReason.DUPLICATE, duplicate)
        processes[session.boot_id] = session
        self._changed.unpark_all()

    def remove(self, session: PeerSession) -> None:
        """*session* ended. Harmless when repeated."""
        if session in self._all:
            self._all.discard(session)
            SESSIONS.add(-1, session.role)
        processes = self._by_node.get(session.node_id, {})
        if processes.get(session.boot_id) is session:
            del processes[session.boot_id]
            if not processes:
                del self._by_node[session.node_id]
        self._changed.unpark_all()

    async def wait_changed(self) -> None:
        """Return when a session came or went."""
        await self._changed.park()

    async def wait_empty(self) -> None:
        while self._all:
            await self._changed.park()
