"""Tries the state's endpoints in turn until one responds.

Each attempt has its own timeout: a request to a just-dead leader fails after 7 s, if ever.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeVar

import trio

from novacron.cluster.state.engine import StateEngine
from novacron.cluster.state.errors import StateError, StateUnavailableError, StateUnknownError
from novacron.observe import Counter
from novacron.pacing.retry import backoff_delays

T = TypeVar("T")

_RETRIES: Final = Counter(
    "novacron_state_repeated_total",
    "Cluster state requests that were retried after a failure or timeout.",
)
FIRST_ATTEMPT_SECONDS: Final = 0.5
"""Doubles with each failed round, so that a slow host eventually succeeds."""
MAX_ATTEMPT_SECONDS: Final = 8.0
MAX_FIRST_ATTEMPT_SECONDS: Final = 2.0
"""While the voters are slow."""
MAX_FIRST_ATTEMPT_SHARE: Final = 0.8
"""Of a short call's time, so that it can try a second voter."""
LATENCY_MARGIN: Final = 3.0
"""The first timeout is at least this many times the last response's latency."""
PATIENCE_DECAY: Final = 0.75
"""A quick response multiplies the first timeout by this, and a timeout divides it."""
MIN_BACKOFF_SECONDS: Final = 0.02
MAX_BACKOFF_SECONDS: Final = 0.5
_NO_ENDPOINT: Final = "no endpoint available"


class Attempts:
    __slots__ = ("_deadline", "_scope", "_seconds", "doubt", "progress_at", "why")

    def __init__(self) -> None:
        self.doubt = False
        """Whether an attempt without a response may have been applied, or may still be."""
        self.why = _NO_ENDPOINT

    def begin(self, seconds: float, deadline: float) -> trio.CancelScope:
        """Return the scope of an attempt that may go *seconds* without progress."""
        now = trio.current_time()
        # However it progresses, a slow endpoint must leave time for the next.
        self._deadline = min(deadline, now + max(seconds, (deadline - now) / 2))
        self._scope, self._seconds = trio.CancelScope(), seconds
        self.note_progress()
        return self._scope

    def note_progress(self) -> None:
        """Restart the attempt's timeout: an endpoint that sends a long listing is not dead."""
        self.progress_at = trio.current_time()
        self._scope.deadline = min(self._deadline, self.progress_at + self._seconds)


class Endpoints:
    """Retries a call across the engines that *engines* returns, preferred first."""

    def __init__(self, engines: Callable[[], Sequence[StateEngine]]) -> None:
        self._engines = engines
        self._preferred: StateEngine | None = None
        """The last engine that responded, or the next one after it has failed."""
        self._first_seconds = FIRST_ATTEMPT_SECONDS
        """Follows the latency: repeating what busy voters answer late would keep them behind."""

    async def call_with_retry(
        self,
        call: Callable[[StateEngine], Awaitable[T]],
        deadline: float,
        what: str,
        attempts: Attempts,
    ) -> T:
        """Return *call*'s result from the first engine that responds, or raise at *deadline*.

        On StateUnavailableError, *attempts* shows whether the call may have been applied.
        """
        seconds = deadline - trio.current_time()
        share = MAX_FIRST_ATTEMPT_SHARE * seconds
        timeout = max(FIRST_ATTEMPT_SECONDS, min(self._first_seconds, share))
        # Rounds that fail at once double it too, and one dead voter must not then take all the time.
        longest = MAX_ATTEMPT_SECONDS
        if len(self._engines()) > 1:
            longest = min(longest, max(MAX_FIRST_ATTEMPT_SECONDS, seconds / 2))
        pauses = backoff_delays(MIN_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)
        while True:
            for engine in self._engines_preferred_first():
                try:
                    with attempts.begin(timeout, deadline):
                        found = await call(engine)
                        self._preferred = engine
                        latency = trio.current_time() - attempts.progress_at
                        self._adapt(LATENCY_MARGIN * latency, PATIENCE_DECAY * self._first_seconds)
                        return found
                    attempts.doubt = True
                    # An attempt that the caller's deadline cut off must not hide the real cause.
                    if trio.current_time() < deadline or attempts.why == _NO_ENDPOINT:
                        attempts.why = f"{engine.name} timed out"
                    self._adapt(self._first_seconds / PATIENCE_DECAY)
                except trio.Cancelled:
                    attempts.doubt = True
                    raise
                except StateUnknownError as exc:
                    attempts.doubt, attempts.why = True, _format_state_error(exc)
                except StateUnavailableError as exc:
                    attempts.why = _format_state_error(exc)
                if trio.current_time() >= deadline:
                    break  # This engine was cut off, and may be well.
                self._prefer_next_after(engine)
                _RETRIES.inc()
            pause = next(pauses)
            if trio.current_time() + pause >= deadline:
                # Use up the deadline, or a caller that retries with no endpoint would spin.
                await trio.sleep_until(deadline)
                raise StateUnavailableError(what, why=attempts.why, remedy=STATUS_REMEDY)
            # Nodes that failed together must not retry together.
            await trio.sleep(random.uniform(pause / 2, pause))
            timeout = min(longest, 2 * timeout)

    def _prefer_next_after(self, failed: StateEngine) -> None:
        """Otherwise each short call might spend all its time on the same dead voters."""
        engines = self._engines_preferred_first()
        if len(engines) > 1 and engines[0] is failed:
            self._preferred = engines[1]

    def _adapt(self, *seconds: float) -> None:
        self._first_seconds = min(MAX_FIRST_ATTEMPT_SECONDS, max(FIRST_ATTEMPT_SECONDS, *seconds))

    def _engines_preferred_first(self) -> Sequence[StateEngine]:
        """Return the cluster state backends in the order to try, the preferred one first."""
        engines = self._engines()
        if len(engines) > 1 and self._preferred in engines[1:]:
            start = engines.index(self._preferred)
            return [*engines[start:], *engines[:start]]
        return engines


STATUS_REMEDY: Final = "check the voters with `novacron cluster status`"


def _format_state_error(error: StateError) -> str:
    return f"{error.what}: {error.why}" if error.why else error.what
