"""Follows the pairings: a channel for each that is in use, and the listener while it is needed."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import trio

from novacron.environment.ports import Listener
from novacron.errors import NetworkError, NovaCronError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.controller import loop_pass
from novacron.orchestration.frame.records.pairings import PAIRINGS, Pairing
from novacron.orchestration.sites.pairing.channel import Arrivals, Channel, Locality
from novacron.orchestration.sites.pairing.listener import SiteListener
from novacron.pacing.retry import seconds_to_tick
from novacron.protocol.states import Role
from novacron.vm.errors import VmUnavailableError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from novacron.dwcp.amst.site_transport import SiteLinks

log = logging.getLogger("novacron.sites")

POLL_SECONDS = 5.0
"""Also notices this node's own revocation and rotations, and retries a port that was taken."""
REVOKED_NOTICE_SECONDS: Final = 7 * 86_400
"""How long the listener stays open to tell a partner that its pairing is revoked."""
_START_SECONDS: Final = 10.0


class Connections:
    def __init__(self, cluster: ClusterRecords, local: Locality, wanted: Listener) -> None:
        self._cluster = cluster
        self._local = local
        self._listening = trio.Lock()
        self._running: tuple[trio.Nursery, Arrivals] | None = None
        self._started = trio.Event()
        self._changed = trio.Event()
        self.channels: dict[str, Channel] = {}
        """By the site's name."""
        self.listener = SiteListener(wanted, self._accept, self._links)
        self.listener_problem = ""

    async def run(self, arrivals: Arrivals) -> None:
        try:
            async with trio.open_nursery() as nursery:
                self._running = nursery, arrivals
                self._started.set()
                subscriptions = [(PAIRINGS, lambda key: self._follow_records())]
                await nursery.start(self._cluster.follow, subscriptions, self._follow_records)
                while True:
                    with loop_pass():
                        await self._reconcile(nursery)
                    with trio.move_on_after(seconds_to_tick(trio.current_time(), POLL_SECONDS)):
                        await self._changed.wait()
        finally:
            self._running, self._started = None, trio.Event()
            self.channels.clear()
            self.listener.close()

    @contextlib.asynccontextmanager
    async def listening(self) -> AsyncIterator[str]:
        """Yield the listener's address, and keep it open until a record asks for it."""
        with trio.move_on_after(_START_SECONDS):
            await self._started.wait()
        if self._running is None:
            raise VmUnavailableError(
                "cannot listen for another site", remedy="run `novacron components site_pairing`"
            )
        nursery, _ = self._running
        async with self._listening:
            yield await self.listener.open(nursery)

    def _follow_records(self) -> None:
        """Open and close channels. Not async, so that no call is served after a revocation."""
        paired = {one.name: one for one in self._local.store.all() if one.state == "paired"}
        for name, channel in list(self.channels.items()):
            if name not in paired or paired[name].wire_id != channel.pairing.wire_id:
                self.channels.pop(name).close(self._local.store.find(name))
        for name, pairing in paired.items():
            if name in self.channels:
                self.channels[name].update(pairing)
            elif self._running is not None:
                nursery, arrivals = self._running
                self.channels[name] = Channel(pairing, self._local, arrivals)
                nursery.start_soon(self.channels[name].run)
        self._changed.set()

    async def _reconcile(self, nursery: trio.Nursery) -> None:
        self._follow_records()
        self._changed = trio.Event()
        await self._local.store.audit_changes()
        if self.channels:
            self._local.credentials.remember_authorities()
        async with self._listening:
            now, problem = self._local.credentials.now(), ""
            try:
                if any(_needs_listener(one, now) for one in self._local.store.all()):
                    await self.listener.open(nursery)
                else:
                    self.listener.close()
            except NovaCronError as exc:
                problem = str(exc)
            if problem and problem != self.listener_problem:
                log.warning("cannot listen for other sites: %s", problem)
            self.listener_problem = problem

    def _links(self) -> Iterator[SiteLinks]:
        return (one.transport.links for one in self.channels.values() if one.transport)

    async def _accept(self, connection: trio.socket.SocketType, host: str, port: int) -> None:
        if (accepted := await self._local.handshakes.accept(connection, host, port)) is None:
            return
        pairing, contact = accepted
        channel = self.channels.get(pairing.name)
        if channel is None or channel.pairing.wire_id != pairing.wire_id or not pairing.listens:
            await contact.stream.aclose()
            return
        try:
            await channel.adopt(contact, Role.ACCEPTOR)
        except NetworkError as exc:
            log.info("site handshake with %s failed: %s", host, exc)


def _needs_listener(pairing: Pairing, now: float) -> bool:
    ends = {
        "invited": pairing.token_expires_at + REVOKED_NOTICE_SECONDS,
        "paired": float("inf"),
        "revoked": pairing.revoked_at + REVOKED_NOTICE_SECONDS,
    }
    return pairing.listens and now < ends[pairing.state]
