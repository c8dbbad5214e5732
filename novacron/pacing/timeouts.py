"""Timeouts that only guard against a hang, and the one factor that stretches them all.

On a starved or emulated host, work that is merely slow would run into them. Leases, freezes and
heartbeats never stretch: other nodes rely on their timing to keep a VM from running twice.
"""

from __future__ import annotations

import os

VARIABLE = "NOVACRON_TIMEOUT_FACTOR"
MAX_FACTOR = 100.0


def parse_factor(text: str) -> float | None:
    """Return the factor that *text* names, or None unless it is from 1 to ``MAX_FACTOR``."""
    try:
        factor = float(text.strip() or 1)
    except ValueError:
        return None
    return factor if 1 <= factor <= MAX_FACTOR else None


FACTOR = parse_factor(os.environ.get(VARIABLE, "")) or 1.0
"""Read once, because most timeouts are constants. The configuration reports an invalid value."""


def hang_timeout(seconds: float) -> float:
    """Stretch a timeout that nothing reaches unless it hangs."""
    return seconds * FACTOR
