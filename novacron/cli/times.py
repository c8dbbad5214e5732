"""Times as people type and read them: in the time zone of this terminal."""

from __future__ import annotations

import argparse
import time
from datetime import datetime, timedelta, timezone

from novacron.text import seconds

_MINUTE, _HOUR, _DAY = 60, 3600, 86400


def clock(at: float | None, *, precise: bool = False) -> str | None:
    """A time as this machine's clock shows it, to the minute; *precise* to the second."""
    if at is None:
        return None
    return time.strftime(f"%Y-%m-%d %H:%M{':%S' if precise else ''}", time.localtime(at))


def ago(at: float, now: float | None = None) -> str:
    """``3 minutes ago`` and ``in 12 days``; the clock's time once that says more."""
    passed = (time.time() if now is None else now) - at
    size = abs(passed)
    if size > 60 * _DAY:
        return clock(at) or ""
    for unit, name in ((_DAY, "day"), (_HOUR, "hour"), (_MINUTE, "minute"), (1, "second")):
        if size >= 2 * unit:
            # Rounded down: what happened 179 minutes ago did not happen 3 hours ago.
            text = f"{int(size // unit)} {name}s"
            return f"{text} ago" if passed > 0 else f"in {text}"
    return "now"


def latest(at: float) -> str:
    """:func:`ago` for the last time something was seen, which is never "now"."""
    return ago(at).replace("now", "a moment ago")


def coming(text: str) -> float:
    """Seconds since the epoch of a time that is still to come: ``18:00``, ``2026-12-24 18:00``, or ``2h`` for
    so long from now; for argparse."""
    now = time.time()
    later = seconds(text.strip())
    found = now + later if later is not None else moment(text)
    if text.strip()[2:3] == ":" and found <= now:
        # The next one. By the calendar: not every day has 24 hours.
        found = (datetime.fromtimestamp(found) + timedelta(days=1)).timestamp()
    if found <= now:
        raise argparse.ArgumentTypeError(f"{text!r} is over; write 18:00, 2h or 2026-12-24 18:00")
    return found


def instant(text: object) -> float | None:
    """Seconds since the epoch of a time with its zone, as nodes and logs write it; None of others."""
    # The shape first: fromisoformat() takes "20261221" as well, which may be anything.
    if not isinstance(text, str) or text[4:5] != "-" or text[10:11] != "T":
        return None
    try:
        found = datetime.fromisoformat(text)
    except ValueError:
        return None
    return found.timestamp() if found.tzinfo else None


def moment(text: str, zone: timezone | None = None) -> float:
    """Seconds since the epoch of what was typed: ``2026-12-21 08:12``, ``08:12`` or ``yesterday``, in
    *zone* or else in this machine's, or ``90s`` and ``2h`` for so long ago; for argparse."""
    typed = text.strip().lower().removesuffix(" ago")
    before = seconds(typed)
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
            f"{text!r} is no time: write 10m, 2h, 08:12, yesterday, 2026-01-31 or 2026-01-31 08:12"
        ) from None
    return (found if found.tzinfo else found.replace(tzinfo=zone)).timestamp()
