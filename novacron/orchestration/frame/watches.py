"""Watches of local changes for a controller. ``ClusterRecords.watch`` follows the cluster's."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING

import trio

from novacron.orchestration.frame.controller import WHOLE, Controller, Watch

if TYPE_CHECKING:
    from novacron.tasks.events import Event, Events


def whole(change: object) -> tuple[str]:
    """Map any change to the only key of a controller that reconciles everything in one pass."""
    return (WHOLE,)


def watch_events(
    events: Events,
    kinds: str,
    keys_of: Callable[[Event], Iterable[str]] = lambda event: (event.subject,),
    *,
    gather_seconds: float = 0.0,
) -> Watch:
    """Enqueue ``keys_of(event)`` for events of comma-separated *kinds*; everything if any are lost.

    Events are read *gather_seconds* after the first of a burst.
    """

    async def watch(controller: Controller) -> None:
        while True:
            position = events.number - 1
            await events.wait_after(position)
            if gather_seconds:
                await trio.sleep(gather_seconds)
            if events.lost(position):
                controller.enqueue_all()
            else:
                for event in events.since(position, kinds, None, with_repeats=True):
                    controller.enqueue(*keys_of(event))

    return watch


def watch_signal(wait: Callable[[], Awaitable[object]]) -> Watch:
    """Have everything listed each time that *wait* returns."""

    async def watch(controller: Controller) -> None:
        while True:
            await wait()
            controller.enqueue_all()

    return watch
