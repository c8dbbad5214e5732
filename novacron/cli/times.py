"""Parses and formats times in the local time zone."""

from __future__ import annotations

import argparse
import time
from datetime import datetime, timedelta, timezone

from novacron.parsing.text import parse_duration

_MINUTE_SECONDS, _HOUR_SECONDS, _DAY_SECONDS = 60, 3600, 86400


def format_time(at: float | None, *, precise: bool = False) -> str | None:
    """Format a timestamp in local time, to the minute or, if *precise*, to the second."""
    if at is None:
        return None
    return time.strftime(f"%Y-%m-%d %H:%M{':%S' if precise else ''}", time.localtime(at))


def format_relative(at: float, now: float | None = None) -> str:
    """Format a timestamp as ``3 minutes ago`` or ``in 12 days``; beyond 60 days as a date."""
    passed = (time.time() if now is None else now) - at
    size = abs(passed)
    if size > 60 * _DAY_SECONDS:
        return format_time(at) or ""
    for unit, name in (
        (_DAY_SECONDS, "day"),
        (_HOUR_SECONDS, "hour"),
        (_MINUTE_SECONDS, "minute"),
        (1, "second"),
    ):
        if size >= 2 * unit:
            # Round down: 179 minutes is not yet 3 hours.
            text = f"{int(size // unit)} {name}s"
            return f"{text} ago" if passed > 0 else f"in {text}"
    return "now"


def format_last_seen(at: float) -> str:
    """Format when something was last seen, as a relative time that is never "now"."""
    return format_relative(at).replace("now", "a moment ago")


def parse_future_time(text: str) -> float:
    """Parse a future time (``18:00``, ``2026-12-24 18:00``, ``2h``) into a Unix timestamp."""
    now = time.time()
    later = parse_duration(text.strip())
    found = now + later if later is not None else parse_time(text)
    if text.strip()[2:3] == ":" and found <= now:
        # The next occurrence, by the calendar: not every day has 24 hours.
        found = (datetime.fromtimestamp(found) + timedelta(days=1)).timestamp()
    if found <= now:
        raise argparse.ArgumentTypeError(
            f"{text!r} is in the past; use 18:00, 2h or 2026-12-24 18:00"
        )
    return found


def parse_timestamp(text: object) -> float | None:
    """Parse an ISO 8601 time with a zone into a Unix timestamp; return None for anything else."""
    # Check the shape first: fromisoformat() also accepts "20261221", which may not be a date.
    if not isinstance(text, str) or text[4:5] != "-" or text[10:11] != "T":
        return None
    try:
        found = datetime.fromisoformat(text)
    except ValueError:
        return None
    return found.timestamp() if found.tzinfo else None


def parse_time(text: str, zone: timezone | None = None) -> float:
    """Parse ``2026-12-21 08:12``, ``08:12``, ``yesterday`` or ``2h`` (ago); local without *zone*."""
    typed = text.strip().lower().removesuffix(" ago")
    before = parse_duration(typed)
    if before is not None:
        return time.time() - before
    now = datetime.now(zone)
    today = now.replace(hour=0, minute=0, second=0, microsecond=0)
    days = {"today": 0, "yesterday": 1}
    if typed == "now":
        return now.timestamp()
    if typed in days:
        return (today - timedelta(days=days[typed])).timestamp()
    try:
        if typed[2:3] == ":":
            typed = f"{today:%Y-%m-%d} {typed}"
        found = datetime.fromisoformat(typed.upper())
    except ValueError:
        raise argparse.ArgumentTypeError(
            f"invalid time {text!r}: use 10m, 2h, 08:12, yesterday, 2026-01-31 or 2026-01-31 08:12"
        ) from None
    return (found if found.tzinfo else found.replace(tzinfo=zone)).timestamp()
