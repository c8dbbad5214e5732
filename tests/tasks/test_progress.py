"""What is said of a task's speed and end is what its steps showed."""

import pytest

from novacron.tasks.progress import UNKNOWN, PrecopyEstimator, SpeedEstimator


def test_steady_work_ends_when_it_was_said_to():
    pace = SpeedEstimator()
    assert pace.update(0.0, "copying", 0, 1000) == UNKNOWN
    for now in range(1, 10):
        speed = pace.update(now, "copying", now * 100, 1000)
        assert speed == (pytest.approx(100), pytest.approx(10 - now))


def test_other_work_begins_anew_and_slower_work_is_seen():
    pace = SpeedEstimator()
    for now in range(20):
        pace.update(now, "copying", now * 100, 10000)
    for now in range(20, 60):
        speed = pace.update(now, "copying", 2000 + (now - 20) * 10, 10000)
    assert speed.per_second == pytest.approx(10)
    assert pace.update(60, "checking", 0, 10000) == UNKNOWN
    assert pace.update(61, "", 5, 0) == UNKNOWN


def test_memory_that_is_written_meanwhile_takes_longer():
    pace = PrecopyEstimator()
    assert pace.update(1, 1000, 0.0) == UNKNOWN
    assert pace.update(1, 500, 100.0) == (100.0, 5.0)
    # Half of what was sent was written again, and so it will go on: 500 + 250 + 125 + …
    assert pace.update(2, 500, 100.0) == (100.0, 10.0)
    assert pace.update(3, 500, 100.0).seconds_left is None
