"""Entries expire by the time that has passed, whatever the host's clock says."""

import pytest

from novacron.orchestration.storage.trash_countdown import Countdown

DAY = 86400.0
WEEK = 7 * DAY


@pytest.mark.parametrize("clock_seconds", [60.0, 3650 * DAY, -3650 * DAY])
def test_a_counted_entry_ages_by_the_elapsed_time_alone(clock_seconds):
    before = Countdown(seconds_left={"kept": WEEK, "purged": 5.0})
    after = before.advanced({"kept": WEEK - clock_seconds}, 60.0, clock_seconds, WEEK)
    assert after.seconds_left == {"kept": WEEK - 60}


@pytest.mark.parametrize(
    ("stated", "clock_seconds", "left"),
    [
        (3 * DAY, 60.0, 3 * DAY),  # it came with a migration
        (-30 * DAY, 60.0, DAY),  # from a node whose clock is behind
        (30 * DAY, 60.0, WEEK),  # or ahead
        (-30 * DAY, 37 * DAY, WEEK),  # this clock has just jumped
        (-30 * DAY, None, WEEK),  # or may have while the node was down
    ],
)
def test_a_new_entry_is_never_due_at_once(stated, clock_seconds, left):
    after = Countdown().advanced({"new": stated}, 60.0, clock_seconds, WEEK)
    assert after.seconds_left == {"new": left}
