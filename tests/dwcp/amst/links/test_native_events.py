"""A task that waits for an event of the engine gets it, whichever task polled."""

from __future__ import annotations

import os
from collections.abc import Iterator
from types import SimpleNamespace as Event

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from novacron.dwcp.amst.links.native_objects import EventDispatcher
from tests.waiting import DEADLINE


class Spoken:
    """An engine that says what a test wants it to, about objects 1 to 9."""

    def __init__(self) -> None:
        self.event_fd = os.eventfd(0, os.EFD_NONBLOCK)
        self._events: list[Event] = []

    def notify(self, *objects: int) -> None:
        self._events += [Event(object=tag) for tag in objects]
        os.eventfd_write(self.event_fd, 1)

    def poll(self) -> list[Event]:
        os.eventfd_read(self.event_fd)
        events, self._events = self._events, []
        return events


class Listener:
    def __init__(self) -> None:
        self.said = trio.Event()

    def handle(self, event: Event) -> None:
        self.said.set()


async def poll_within(scope: trio.CancelScope, events: EventDispatcher) -> None:
    with scope:
        await events.dispatch_until(trio.Event())


@pytest.fixture
def spoken() -> Iterator[Spoken]:
    engine = Spoken()
    yield engine
    os.close(engine.event_fd)


async def test_two_that_wait_are_both_told_though_a_third_listens_next(spoken: Spoken) -> None:
    events, polling = EventDispatcher(spoken.event_fd, spoken.poll), trio.CancelScope()
    objects = {tag: Listener() for tag in range(1, 10)}
    events.handlers = {tag: one.handle for tag, one in objects.items()}
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(poll_within, polling, events)
            await wait_all_tasks_blocked()
            nursery.start_soon(events.dispatch_until, objects[1].said)
            await wait_all_tasks_blocked()
            spoken.notify(9)
            await wait_all_tasks_blocked()

            async def wait_for_both() -> None:
                await events.dispatch_until(objects[2].said)
                polling.cancel()

            nursery.start_soon(wait_for_both)
            await wait_all_tasks_blocked()
            spoken.notify(1, 2)


async def test_somebody_listens_when_the_one_who_did_is_cancelled(spoken: Spoken) -> None:
    events, polling = EventDispatcher(spoken.event_fd, spoken.poll), trio.CancelScope()
    objects = {tag: Listener() for tag in range(1, 10)}
    events.handlers = {tag: one.handle for tag, one in objects.items()}
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(poll_within, polling, events)
            await wait_all_tasks_blocked()
            nursery.start_soon(events.dispatch_until, objects[1].said)
            await wait_all_tasks_blocked()
            polling.cancel()
            await wait_all_tasks_blocked()
            spoken.notify(1)
