from __future__ import annotations

import argparse
import time
from datetime import UTC, datetime

import pytest

from novacron.cli.times import format_relative, format_time, parse_time, parse_timestamp


@pytest.mark.parametrize(
    ("passed", "text"),
    [
        (0.4, "now"),
        (5, "5 seconds ago"),
        (119, "119 seconds ago"),
        (200, "3 minutes ago"),
        (3 * 3600, "3 hours ago"),
        (3 * 86400, "3 days ago"),
        (-12.5 * 86400, "in 12 days"),
        (-90, "in 90 seconds"),
    ],
)
def test_a_time_is_told_by_how_long_ago_it_was(passed: float, text: str) -> None:
    assert format_relative(1_000_000_000, 1_000_000_000 + passed) == text


def test_what_is_long_ago_has_a_date() -> None:
    assert format_relative(0.0, 1e9) == format_time(0.0)
    assert format_time(None) is None


def test_only_whole_times_are_taken_for_one() -> None:
    assert parse_timestamp("2026-05-04T10:00:01.5Z") == parse_timestamp(
        "2026-05-04T12:00:01.5+02:00"
    )
    for text in ("20260504", "2026-05-04", "2026-05-04T10:00:01", "web", "", None, 5):
        assert parse_timestamp(text) is None


def test_times_are_taken_as_people_type_them() -> None:
    assert (
        parse_time("2026-05-04 08:12", UTC) == datetime(2026, 5, 4, 8, 12, tzinfo=UTC).timestamp()
    )
    assert parse_time("2026-05-04", UTC) == datetime(2026, 5, 4, tzinfo=UTC).timestamp()
    assert parse_time("2026-05-04t08:12z") == parse_time("2026-05-04 08:12", UTC)
    assert parse_time("today") - parse_time("yesterday") in (23 * 3600, 24 * 3600, 25 * 3600)
    assert parse_time("00:00") == parse_time("today")
    assert parse_time("1h") <= parse_time("59m ago") < parse_time("now") <= time.time()
    for text in ("", "soon", "25:99", "2026-13-01", "5"):
        with pytest.raises(argparse.ArgumentTypeError, match="invalid time"):
            parse_time(text)
