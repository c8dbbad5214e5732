"""Tries the state's endpoints in turn until one responds.

Each attempt has its own deadline, since a request to a leader that has just died takes seven
seconds to fail, if it ever does.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeVar

import trio

from novacron.cluster.state.engine import Engine
from novacron.cluster.state.errors import StateAwayError, StateError, StateUnknownError
from novacron.observe import Counter

T = TypeVar("T")

_REPEATED: Final = Counter(
    "novacron_state_repeated_total",
    "Cluster state requests that were retried after a failure or timeout.",
)
FIRST_TRY: Final = 0.5
"""Doubles with each failed round, so that a slow host eventually succeeds."""
LONGEST_TRY: Final = 8.0
PAUSE: Final = 0.02
LONGEST_PAUSE: Final = 0.5


class Tries:
    """The outcome so far of one request's attempts."""

    __slots__ = ("doubt", "why")

    def __init__(self) -> None:
        self.doubt = False
        """Whether an attempt without a response may have been applied, or may still be."""
        self.why = "no endpoint available"


class Ways:
    """Retries a call across the engines that *engines* returns, preferred first."""

    def __init__(self, engines: Callable[[], Sequence[Engine]]) -> None:
        self._engines = engines
        self._preferred: Engine | None = None
        """The last engine that responded."""

    async def ask(
        self, call: Callable[[Engine], Awaitable[T]], give_up: float, what: str, tries: Tries
    ) -> T:
        """Return the result of *call* on the first engine that responds.

        Raises StateUnavailableError at *deadline*; *attempts* shows whether it may have been
        applied.
        """
        patience, pause = FIRST_TRY, PAUSE
        while True:
            for engine in self._in_order():
                deadline = min(give_up, trio.current_time() + patience)
                try:
                    with trio.CancelScope(deadline=deadline):
                        found = await call(engine)
                        self._preferred = engine
                        return found
                    tries.doubt = True
                    tries.why = f"{engine.name} timed out"
                except trio.Cancelled:
                    tries.doubt = True
                    raise
                except StateUnknownError as exc:
                    tries.doubt, tries.why = True, _reason(exc)
                except StateAwayError as exc:
                    tries.why = _reason(exc)
                if trio.current_time() >= give_up:
                    break
                _REPEATED.inc()
            if trio.current_time() + pause >= give_up:
                # Use up the deadline, or a caller that retries with no endpoint would spin.
                await trio.sleep_until(give_up)
                raise StateAwayError(what, why=tries.why, remedy=LOOK)
            await trio.sleep(pause)
            patience, pause = min(LONGEST_TRY, 2 * patience), min(LONGEST_PAUSE, 2 * pause)

    def _in_order(self) -> Sequence[Engine]:
        engines = self._engines()
        if len(engines) > 1 and self._preferred in engines[1:]:
            start = engines.index(self._preferred)
            return [*engines[start:], *engines[:start]]
        return engines


LOOK: Final = "check the voters with `novacron cluster status`"


def _reason(error: StateError) -> str:
    return f"{error.what}: {error.why}" if error.why else error.what
