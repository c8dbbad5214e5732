"""The one switch for all that a large cluster does differently.

Placement, forwarding and takeover are the same at every size. Size decides only how news travels:
late, through the voters, or by a watch instead of a poll. Each node decides that for itself, so
nodes that disagree work together. Every threshold counts through this module, so that a few
hosts can be made to run the code of a hundred.
"""

from __future__ import annotations

import os

VARIABLE = "NOVACRON_LARGE_CLUSTER"
VALUES = ("", "0", "1")
FORCED_NODES = 100
FORCED_OWNERS = 10_000

FORCED = os.environ.get(VARIABLE, "").strip() == "1"
"""The configuration reports an invalid value."""


def nodes(count: int) -> int:
    """Return the number to compare with a threshold, in a cluster of *count* nodes."""
    return max(count, FORCED_NODES) if FORCED else count


def owners(count: int) -> int:
    """Return the number to compare with a threshold, given *count* owner records."""
    return max(count, FORCED_OWNERS) if FORCED else count
