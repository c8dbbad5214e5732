"""Timeouts count only the time in which the node runs. A jump of the clock is a stall."""

import math

import pytest
import trio

from novacron.pacing import stalls


@pytest.mark.parametrize("seconds", [0, 0.01, 5, 7.77])
async def test_without_a_stall_a_timeout_ends_like_trios(seconds, autojump_clock):
    with stalls.stopwatch(), pytest.raises(trio.TooSlowError), stalls.fail_after(seconds):
        await trio.sleep_forever()
    assert trio.current_time() == pytest.approx(seconds)


async def test_a_hang_is_found_after_a_stall(autojump_clock):
    with stalls.move_on_after(5) as timeout:
        autojump_clock.jump(60)
        assert timeout.elapsed_seconds == pytest.approx(stalls.TICK_SECONDS)
        await trio.sleep_forever()
    assert timeout.cancelled_caught
    assert trio.current_time() == pytest.approx(65 - stalls.TICK_SECONDS)


async def test_a_starved_node_gets_its_turns_and_still_finds_a_hang(mock_clock):
    turns = 0
    with stalls.move_on_after(5):
        while turns < 1000:
            mock_clock.jump(3)
            turns += 1
            await trio.lowlevel.checkpoint()
    assert 5 / stalls.TICK_SECONDS <= turns < 1000


async def test_a_timeout_that_begins_after_a_stall_gains_nothing_from_it(autojump_clock):
    with stalls.stopwatch():
        autojump_clock.jump(60)
        with stalls.move_on_after(5):
            await trio.sleep_forever()
    assert trio.current_time() == pytest.approx(65)


async def test_progress_restarts_a_timeout(autojump_clock):
    with stalls.move_on_after(5) as timeout:
        await trio.sleep(4)
        timeout.restart(5)
        await trio.sleep_forever()
    assert trio.current_time() == pytest.approx(9)


async def test_a_shielded_timeout_outlasts_a_cancellation(autojump_clock):
    with trio.move_on_after(1), stalls.move_on_after(5, shield=True):
        await trio.sleep_forever()
    assert trio.current_time() == pytest.approx(5)


async def test_an_idle_node_does_not_tick(autojump_clock):
    with stalls.move_on_after(5) as timeout:
        await trio.sleep(1)
    timeout.restart(5)
    await trio.sleep(1)
    assert trio.lowlevel.current_statistics().seconds_to_next_deadline == math.inf
