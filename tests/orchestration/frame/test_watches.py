"""Watches of local changes wake a controller."""

import trio

from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.frame.watches import watch_events, watch_signal
from novacron.tasks.events import MAX_EVENTS, Events
from tests.orchestration.frame.test_controller import Calls, running


async def test_events_enqueue_their_subjects_and_lost_ones_everything(autojump_clock):
    calls, events = Calls(), Events()
    watch = watch_events(events, "vm", gather_seconds=1)
    async with running(Controller("test", calls, keys=lambda: ["listed"], watches=[watch])):
        for kind, subject in (("vm", "web"), ("task", "other"), ("vm", "web"), ("vm", "db")):
            events.publish(kind, subject, "")
            await trio.sleep(0.1)
        await trio.sleep(2)
        assert calls == ["listed", "web", "db"]
        for _ in range(MAX_EVENTS + 1):
            events.publish("task", "other", "")
        await trio.sleep(2)
        assert calls[3:] == ["listed"]


async def test_each_signal_has_everything_listed(autojump_clock):
    calls, signals = Calls(), trio.Semaphore(0)
    watch = watch_signal(signals.acquire)
    async with running(Controller("test", calls, keys=lambda: "a", watches=[watch])):
        for _ in range(2):
            signals.release()
            await trio.sleep(1)
    assert calls == ["a"] * 3
