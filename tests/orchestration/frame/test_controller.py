"""Controllers and loops, on a simulated clock."""

import contextlib
import random
from collections import Counter

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from novacron.orchestration.frame.containment import contained
from novacron.orchestration.frame.controller import WHOLE, Controller, Loop, loop_pass, report_error
from novacron.pacing.retry import RetryPolicy

NO_JITTER = RetryPolicy(delay=1, max_delay=4, jitter=0)


@contextlib.asynccontextmanager
async def running(work):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(work.run)
        await trio.sleep(0.001)
        yield work
        nursery.cancel_scope.cancel()


class Calls(list):
    """A reconcile function that notes its keys, takes *seconds*, and fails for *broken* keys."""

    def __init__(self, seconds=0, broken=()):
        self.seconds, self.broken = seconds, set(broken)

    async def __call__(self, key):
        self.append(key)
        await trio.sleep(self.seconds)
        if key in self.broken:
            raise OSError("the pool is absent")


async def test_everything_is_listed_at_the_start_on_request_and_at_the_interval(autojump_clock):
    calls, keys = Calls(), ["a", "b"]
    async with running(Controller("test", calls, keys=lambda: keys, resync=10)) as controller:
        assert calls == ["a", "b"]
        keys[:] = ["c"]
        controller.enqueue_all()
        await trio.sleep(1)
        assert calls == ["a", "b", "c"]
        await trio.sleep(20)
        assert calls == ["a", "b", "c", "c", "c"]


async def test_repeats_merge_and_a_key_enqueued_during_its_run_runs_again(autojump_clock):
    calls = Calls(seconds=1)
    async with running(Controller("test", calls, keys=lambda: ["a"])) as controller:
        controller.enqueue("a", "b", "a", "b")
        assert controller.pending() == {"a", "b"}
        await trio.sleep(10)
        assert calls == ["a", "b", "a"]
        assert controller.pending() == set()


async def test_a_failing_key_backs_off_alone_and_is_logged_once(autojump_clock, caplog):
    calls = Calls(broken={"a"})
    controller = Controller("test", calls, keys=lambda: "ab", retry=NO_JITTER)
    async with running(controller):
        await trio.sleep(1 + 2 + 4 + 4 + 0.5)
        assert Counter(calls) == {"a": 5, "b": 1}
        status = controller.status()
        assert (status["state"], status["errors"], status["retrying"]) == ("failing", 5, 1)
        assert [one.levelname for one in caplog.records].count("WARNING") == 1
        calls.broken.clear()
        controller.enqueue("a")
        await trio.sleep(0.1)
        status = controller.status()
        assert (status["state"], status["runs"], status["retrying"]) == ("idle", 7, 0)
        assert status["error"] == "a: the pool is absent"
        assert status["last_error_at"] <= status["last_run"]
        await trio.sleep(100)
        assert len(calls) == 7


async def test_an_expected_error_is_reported_but_not_logged(autojump_clock, caplog):
    controller = Controller("test", Calls(broken={WHOLE}), expected=(OSError,))
    async with running(controller):
        assert controller.status()["error"] == "the pool is absent"
    assert not [one for one in caplog.records if one.levelname != "DEBUG"]


async def test_a_returned_delay_runs_the_key_again(autojump_clock):
    delays = [None, 5, 5]

    async def reconcile(key):
        return delays.pop()

    async with running(Controller("test", reconcile)) as controller:
        await trio.sleep(6)
        assert delays == [None]
        await trio.sleep(100)
        assert (controller.status()["runs"], controller.status()["errors"]) == (3, 0)


async def test_a_hanging_key_leaves_the_other_workers_free(autojump_clock):
    done = []

    async def reconcile(key):
        await trio.sleep(1000 if key == "a" else 1)
        done.append(key)

    async with running(Controller("test", reconcile, keys=lambda: "a", workers=2)) as controller:
        controller.enqueue(*"abc")
        await trio.sleep(5)
        assert done == ["b", "c"]


async def test_a_failed_listing_is_retried(autojump_clock):
    calls, listings = Calls(), [["a"], None]
    async with running(Controller("test", calls, keys=lambda: listings.pop())) as controller:
        assert controller.status()["state"] == "failing"
        assert controller.status()["error"].startswith("TypeError")
        await trio.sleep(2)
        assert calls == ["a"]
        assert controller.status()["state"] == "idle"


async def test_a_broken_watch_is_restarted_and_everything_is_listed_again(autojump_clock):
    calls, keys, faults = Calls(), [], [KeyError("web")]

    async def watch(controller):
        if faults:
            raise faults.pop()
        await trio.sleep(10)
        controller.enqueue("watched")
        await trio.sleep_forever()

    async with running(Controller("test", calls, keys=lambda: keys, watches=[watch])):
        keys.append("missed")
        await trio.sleep(20)
        assert calls == ["missed", "watched"]


async def test_a_controller_waits_for_its_precondition_and_keeps_no_keys_meanwhile(autojump_clock):
    calls, started = Calls(), trio.Event()
    controller = Controller("test", calls, keys=lambda: "a", after=started.wait)
    async with running(controller):
        controller.enqueue("b")
        assert (controller.status()["state"], controller.status()["last_run"]) == ("waiting", None)
        assert not controller.is_active
        started.set()
        await trio.sleep(1)
        assert calls == ["a"]
        assert controller.is_active


async def test_a_second_run_reconciles_everything_and_what_the_first_left(autojump_clock):
    calls = Calls(seconds=1, broken={"failed"})
    controller = Controller("test", calls, keys=lambda: ["listed"], retry=RetryPolicy(delay=30))
    async with running(controller):
        controller.enqueue("failed", "interrupted", "queued")
        await trio.sleep(2.5)
    assert controller.status()["state"] == "stopped"
    controller.enqueue("meanwhile")
    calls.clear()
    async with running(controller):
        await trio.sleep(10)
    assert sorted(calls) == ["failed", "interrupted", "listed", "meanwhile", "queued"]


@pytest.mark.parametrize("seed", range(20))
async def test_no_change_is_lost_among_failures_and_restarts(autojump_clock, seed):
    chance = random.Random(seed)
    wanted, applied, busy = Counter(), Counter(), set()

    async def reconcile(key):
        assert key not in busy
        busy.add(key)
        try:
            value = wanted[key]
            await trio.sleep(chance.choice([0, 0, 1]))
            if chance.random() < 0.3:
                raise OSError("injected")
            applied[key] = value
        finally:
            busy.remove(key)

    controller = Controller("test", reconcile, keys=tuple, workers=3, expected=(OSError,))
    for last in (False, False, True):
        async with running(controller):
            for _ in range(50):
                wanted[key := chance.choice("abcde")] += 1
                controller.enqueue(key)
                await trio.sleep(chance.choice([0, 0, 0.5, 1]))
                assert "AssertionError" not in (controller.status()["error"] or "")
            await trio.sleep(3600 if last else 0)
    assert applied == wanted


@pytest.mark.parametrize("kind", [Controller, Loop])
async def test_an_exception_during_cancellation_does_not_escape(autojump_clock, kind):
    async def fail_when_cancelled():
        try:
            await trio.sleep_forever()
        finally:
            raise OSError("cannot close")

    async def work(*key):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fail_when_cancelled)
            await trio.sleep_forever()

    async with running(kind("test", work)) as stopped:
        await wait_all_tasks_blocked()
    assert stopped.status()["state"] == "stopped"


async def test_a_loop_is_restarted_until_it_returns(autojump_clock, caplog):
    faults = [KeyError("web"), ExceptionGroup("nursery", [OSError("no space")])]

    async def function():
        if faults:
            raise faults.pop()

    async with running(Loop("test", function)) as loop:
        assert (loop.status()["state"], loop.status()["error"]) == ("failing", "no space")
        await trio.sleep(10)
    status = loop.status()
    assert (status["state"], status["runs"], status["errors"]) == ("finished", 1, 2)
    assert status["error"] == "KeyError: 'web'"
    assert [record.levelname for record in caplog.records] == ["ERROR", "ERROR"]


async def test_a_loop_reports_its_passes_and_the_errors_that_it_handles(autojump_clock):
    async def function():
        with loop_pass(), contained("renew the lease", "web"):
            raise OSError("no quorum")
        await trio.sleep(1)
        with contained("renew the lease"), loop_pass():
            raise OSError("no route")
        await trio.sleep(1)
        with loop_pass():
            report_error("no answer")
        await trio.sleep(1)
        with loop_pass():
            pass
        await trio.sleep_forever()

    seen = []
    async with running(Loop("test", function)) as loop:
        for _ in range(4):
            seen.append(tuple(loop.status()[key] for key in ("state", "runs", "errors", "error")))
            await trio.sleep(1)
    assert seen == [
        ("failing", 1, 1, "cannot renew the lease (web): no quorum"),
        ("failing", 2, 2, "cannot renew the lease: no route"),
        ("failing", 3, 3, "no answer"),
        ("running", 4, 3, "no answer"),
    ]


async def test_work_inside_a_loop_is_listed_after_it(autojump_clock):
    inner = Controller("inner", Calls(broken={WHOLE}))
    async with running(Loop("outer", inner.run)) as outer:
        listed = [(one["name"], one["error"]) for one in outer.statuses()]
        assert listed == [("outer", None), ("inner", "the pool is absent")]


def test_passes_and_errors_outside_a_loop_are_ignored():
    with pytest.raises(KeyError), loop_pass():
        report_error("no answer")
        raise KeyError
