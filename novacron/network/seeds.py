"""Maintains sessions with the configured seeds, redialling with back-off."""

from __future__ import annotations

import enum
import logging
from collections.abc import Awaitable, Callable
from random import random
from typing import TYPE_CHECKING, Final

import trio

from novacron.errors import NovaCronError
from novacron.network.metrics import SEED_CONNECTED, SEED_ROUND_TRIP
from novacron.network.registry import SessionRegistry
from novacron.network.session import PeerSession
from novacron.pacing.retry import Backoff, RetryPolicy
from novacron.parsing.address import join_address

if TYPE_CHECKING:
    from novacron import responses

logger = logging.getLogger("novacron.network")

SEED_RETRY: Final = RetryPolicy(
    delay=1.0, factor=2.0, max_delay=60.0, jitter=0.25, reset_after=60.0
)
"""Jitter spreads out the reconnects after a switch failure; the cap keeps recovery prompt."""

Dial = Callable[[str, int], Awaitable[PeerSession]]
"""Connects to a host and port, and does both handshakes."""


class SeedState(enum.StrEnum):
    WAITING = "waiting"
    """Before the first attempt, or until the next."""
    CONNECTING = "connecting"
    CONNECTED = "connected"
    SELF = "self"
    """The seed is this node; it is not dialled again."""


class SelfDialledError(Exception):
    """Raised by :data:`Dial` when the other end turned out to be this node."""


class SeedDialer:
    """Maintains a session with one configured address, whichever side dialled it.

    *dial* has another task serve the session: a node that stops ends its dialling before its
    sessions.
    """

    def __init__(
        self,
        host: str,
        port: int,
        name: str,
        *,
        dial: Dial,
        registry: SessionRegistry,
        random: Callable[[], float] = random,
    ) -> None:
        self.name = name
        self.state = SeedState.WAITING
        self.node_id: str | None = None
        self.attempts = 0
        self.last_error: str | None = None
        self.address = join_address(host, port)
        self._host = host
        self._port = port
        self._dial = dial
        self._registry = registry
        self._backoff = Backoff(SEED_RETRY, random)
        self._next_attempt: float | None = None

    @property
    def failed(self) -> bool:
        return self.last_error is not None and self.state in (
            SeedState.WAITING,
            SeedState.CONNECTING,
        )

    async def run(self) -> None:
        """Keep redialling the seed until cancelled, or until it turns out to be this node."""
        while True:
            await self._wait_while_connected()
            self.state = SeedState.CONNECTING
            self.attempts += 1
            self._next_attempt = None
            try:
                session = await self._dial(self._host, self._port)
            except SelfDialledError:
                self.state = SeedState.SELF
                # No warning: all nodes may share one list of seeds.
                logger.info("skipping seed %s, which is this node", self.name)
                return
            except NovaCronError as exc:
                self._record_dial_failure(exc)
            else:
                self.last_error = None
                self.node_id = session.node_id
                self._mark_connected(session)
                await session.ended.wait()
                if session.node_id in self._registry.duplicate_ids:
                    # The other node with that id is not the one at this address.
                    self.node_id = None
                # A duplicate session ends at once, while the other one continues.
            await self._wait_while_connected()
            await self._wait_backoff()

    def _mark_connected(self, session: PeerSession) -> None:
        self.state = SeedState.CONNECTED
        session.seed_name = self.name
        self._backoff.note_ready(trio.current_time())
        SEED_CONNECTED.set(1, self.name)

    def _record_dial_failure(self, exc: NovaCronError) -> None:
        text = str(exc)
        # Warn only once about a repeating failure.
        level = logging.DEBUG if text == self.last_error else logging.WARNING
        logger.log(
            level, "cannot connect to seed %s: %s", self.name, text, extra={"seed": self.name}
        )
        self.last_error = text

    async def _wait_while_connected(self) -> None:
        while session := self._current_session():
            if session.seed_name != self.name:
                self._mark_connected(session)
                self.last_error = None
            await self._registry.wait_changed()
        SEED_CONNECTED.set(0, self.name)
        SEED_ROUND_TRIP.remove(self.name)

    def _current_session(self) -> PeerSession | None:
        return self._registry.find(self.node_id) if self.node_id is not None else None

    async def _wait_backoff(self) -> None:
        delay = self._backoff.next_delay(trio.current_time())
        self.state = SeedState.WAITING
        self._next_attempt = trio.current_time() + delay
        with trio.move_on_at(self._next_attempt):
            while self._current_session() is None:
                await self._registry.wait_changed()

    def statistics(self) -> responses.SeedView:
        """Return the seed's connection state, attempts, last error and time until the next dial."""
        return {
            "seed": self.name,
            "state": str(self.state),
            "node_id": self.node_id,
            "attempts": self.attempts,
            "error": self.last_error,
            "next_attempt_seconds": None
            if self._next_attempt is None
            else max(0.0, self._next_attempt - trio.current_time()),
        }
