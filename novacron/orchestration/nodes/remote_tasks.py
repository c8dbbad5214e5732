"""Follows a task on another node, which may restart or be unreachable for a while."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio

from novacron.errors import NovaCronError
from novacron.record import Record

State = TypeVar("State")


class Patience(Record):
    """How long a node may not answer, counted from its last response."""

    silence_seconds: float
    retry_seconds: float
    errors: tuple[type[NovaCronError], ...] = (NovaCronError,)
    """The errors that count as silence. Any other is raised at once."""


async def follow_task(
    read: Callable[[State | None], Awaitable[State]],
    is_final: Callable[[State], bool],
    patience: Patience,
    *,
    lost: Callable[[NovaCronError], NovaCronError] | None = None,
    on_silence: Callable[[], None] | None = None,
) -> State:
    """Repeat the long poll *read*, which gets the previous state, and return the final state.

    When *patience* runs out, it raises the last error, or what *lost* makes of that. The task may
    then still be running.
    """
    state: State | None = None
    heard_at = trio.current_time()
    while True:
        try:
            state = await read(state)
        except patience.errors as exc:
            if trio.current_time() > heard_at + patience.silence_seconds:
                if lost is None:
                    raise
                raise lost(exc) from exc
            if on_silence is not None:
                on_silence()
            await trio.sleep(patience.retry_seconds)
            continue
        if is_final(state):
            return state
        heard_at = trio.current_time()
