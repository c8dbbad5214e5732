"""Keeps both paths of every session connected, and decides how closely each is watched.

Data finds a dead path by itself. Idle paths need probes, whose number must not grow with the
cluster: a node watches its neighbours in the order of the ids, voters also watch each other, and
all other sessions share the probes of one. Losing one network towards two nodes suggests a fault
of this host's link or of a switch, so all sessions are then probed at once.
"""

from __future__ import annotations

import contextlib
import logging
import math
from bisect import bisect
from collections.abc import Awaitable, Callable, Collection
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.network.path_outages import PathOutages, is_open
from novacron.network.paths import Path, Paths
from novacron.network.registry import SessionRegistry
from novacron.network.session import PeerSession
from novacron.parsing.address import host_of
from novacron.protocol.multipath import PROBE_SECONDS
from novacron.protocol.states import Role

logger = logging.getLogger("novacron.network")

NEIGHBOURS: Final = 2
"""On each side."""
BATCH_SECONDS: Final = 0.1
REVIEW_SECONDS: Final = 5.0
"""Between reviews while all paths work, since nothing signals a change of the voters."""
SWEEP_SECONDS: Final = 5.0
"""The minimum between two probes of all sessions."""
REDIAL_SECONDS: Final = 1.0
MAX_UNWATCHED_DIALS: Final = 8
"""A failed one keeps its slot for the pause. Once the network is back, the queue empties at once."""
RENEW_SECONDS: Final = 10.0
"""The minimum between two attempts to replace a node's session that has only one path."""

Connect = Callable[[PeerSession, Path], Awaitable[object]]
"""Adds a path to a session, or replaces a session that cannot have two. Raises NovaCronError."""


def choose_watched(own_id: str, peers: Collection[str], voters: Collection[str]) -> set[str]:
    """Return the *peers* whose idle paths are probed at the full rate."""
    ring = sorted(peers)
    own = bisect(ring, own_id)
    near = {ring[(own + step) % len(ring)] for step in range(-NEIGHBOURS, NEIGHBOURS) if ring}
    return near | set(voters).intersection(ring)


class PathKeeper:
    """*fellow_voters* returns the other voters if this node is one."""

    def __init__(
        self,
        own_id: str,
        paths: Paths,
        registry: SessionRegistry,
        outages: PathOutages,
        connect: Connect,
        fellow_voters: Callable[[], Collection[str]],
    ) -> None:
        self._own_id = own_id
        self._paths = paths
        self._registry = registry
        self._outages = outages
        self._connect = connect
        self._fellow_voters = fellow_voters
        self._watched: set[str] = set()
        self._dialling: set[PeerSession] = set()
        self._renewed_at: dict[str, float] = {}
        self._dial_slots = trio.CapacityLimiter(MAX_UNWATCHED_DIALS)
        self._is_sweep_due = False
        self._swept_at = -math.inf

    async def run(self) -> None:
        """Review the sessions whenever an address or a path has changed."""
        try:
            async with trio.open_nursery() as nursery:
                while True:
                    version = self._paths.version
                    self._review(nursery)
                    await trio.sleep(BATCH_SECONDS)
                    is_calm = self._outages.is_calm and not self._is_sweep_due
                    with trio.move_on_after(REVIEW_SECONDS if is_calm else REDIAL_SECONDS):
                        await self._paths.wait_changed(version)
        finally:
            self._outages.withdraw()

    def _review(self, nursery: trio.Nursery) -> None:
        now = trio.current_time()
        sessions = list(filter(is_open, self._registry))
        streams = {one.node_id: one.multipath for one in sessions if one.multipath is not None}
        self._watched = choose_watched(self._own_id, streams, self._fellow_voters())
        self._renewed_at = {
            node: at for node, at in self._renewed_at.items() if now - at < RENEW_SECONDS
        }
        for session in sessions:
            if session.multipath is not None and self._is_second_outdated(session):
                session.multipath.drop("second")
            if session not in self._dialling and self._missing_path(session) is not None:
                self._dialling.add(session)
                nursery.start_soon(self._dial_missing_paths, session)
        self._is_sweep_due |= self._outages.review(sessions, now)
        sweeps = self._is_sweep_due and now - self._swept_at >= SWEEP_SECONDS
        if sweeps:
            self._is_sweep_due, self._swept_at = False, now
        sharing = len(streams) - len(self._watched)
        for node_id, stream in streams.items():
            stream.probe_every(PROBE_SECONDS * (1 if node_id in self._watched else sharing))
            if sweeps:
                stream.probe_soon()

    def _is_second_outdated(self, session: PeerSession) -> bool:
        """Return whether the second path's connection has an address that was changed since."""
        connection = session.multipath.connection("second") if session.multipath else None
        if connection is None:
            return False
        if connection.local_host != self._paths.own_second:
            return True
        # Only the dialler knows the far end: a router may translate the source address.
        return session.role is Role.INITIATOR and not any(
            path.name == "second" and path.remote_host == host_of(connection.peer_address)
            for path in self._paths.to(session.node_id)
        )

    def _missing_path(self, session: PeerSession) -> Path | None:
        """Return a path that this node must dial: the one that dialled the session dials all."""
        if session.role is not Role.INITIATOR or not is_open(session):
            return None
        paths = self._paths.to(session.node_id)
        if session.multipath is None:
            return None if len(paths) == 1 or session.node_id in self._renewed_at else paths[1]
        return next((one for one in paths if session.multipath.connection(one.name) is None), None)

    async def _dial_missing_paths(self, session: PeerSession) -> None:
        try:
            while (path := self._missing_path(session)) is not None:
                is_watched = session.node_id in self._watched
                async with contextlib.nullcontext() if is_watched else self._dial_slots:
                    if not await self._dial(session, path):
                        await trio.sleep(REDIAL_SECONDS)
                        continue
                # The peer may close the new connection at once.
                await trio.sleep(REDIAL_SECONDS)
        finally:
            self._dialling.discard(session)

    async def _dial(self, session: PeerSession, path: Path) -> bool:
        if not is_open(session):
            return False
        if session.multipath is None:
            self._renewed_at[session.node_id] = trio.current_time()
        try:
            await self._connect(session, path)
        except NovaCronError as exc:
            logger.debug("cannot connect the %s path to %s: %s", path.name, session.node_id, exc)
            if session.multipath is not None:
                session.multipath.problems[path.name] = str(exc)
                # If the other path is silent too, the node is down and not the network.
                session.multipath.probe_soon()
            return False
        except Exception:
            # As with sessions, one peer must not be able to crash the component.
            logger.exception("a peer connection failed", extra={"peer": session.node_id})
            return False
        return True
