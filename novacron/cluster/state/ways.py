"""Asks one way to the state after the other, until one answers.

Each try has a deadline of its own, since a request to a leader that has just died is answered after seven
seconds, if at all.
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
    "Requests about the shared state that were not answered and asked again.",
)
FIRST_TRY: Final = 0.5
"""Seconds for one attempt. It doubles with each round in which nobody answers, or a slow machine would never
be heard."""
LONGEST_TRY: Final = 8.0
PAUSE: Final = 0.02
"""Seconds after a round in which all failed at once; it doubles as well."""
LONGEST_PAUSE: Final = 0.5


class Tries:
    """How the attempts of one request went."""

    __slots__ = ("doubt", "why")

    def __init__(self) -> None:
        self.doubt = False
        """Whether one that was not answered may have been done, or may still be."""
        self.why = "there is no way to it"


class Ways:
    """
    Args:
      engines: Those there are now, best first.
    """

    def __init__(self, engines: Callable[[], Sequence[Engine]]) -> None:
        self._engines = engines
        self._preferred: Engine | None = None
        """The last that has answered."""

    async def ask(
        self, call: Callable[[Engine], Awaitable[T]], give_up: float, what: str, tries: Tries
    ) -> T:
        """The result of *call* on the first engine that answers.

        Raises:
          StateAwayError: none did until *give_up*; see *tries* for whether it may have been done.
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
                    tries.why = f"{engine.name} did not answer in time"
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
                # Whoever asks again before its time is up, and finds no way at all, would never let go.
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


LOOK: Final = "`novacron cluster status` says who votes"


def _reason(error: StateError) -> str:
    return f"{error.what}: {error.why}" if error.why else error.what
