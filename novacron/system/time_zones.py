"""The names of time zones. Both functions block."""

from __future__ import annotations

import os
import zoneinfo


def find_time_zone(name: str) -> str | None:
    """Return the IANA spelling of *name*, or None if there is no such zone."""
    known = zoneinfo.available_timezones() - {"localtime"}
    return next((one for one in known if one.lower() == name.lower()), None)


def host_time_zone() -> str:
    configured = os.environ.get("TZ", "").lstrip(":") or os.path.realpath("/etc/localtime")
    return find_time_zone(configured.rpartition("zoneinfo/")[2]) or "UTC"
