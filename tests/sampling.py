"""Long loops over every way in which something can be cut short or damaged, and a share of them.

What one place to die shows, its neighbours nearly always show as well. An ordinary run of the tests
therefore takes every so many of them; one with ``KILLS`` in its environment takes them all.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import TypeVar

import pytest

T = TypeVar("T")

EVERY = "KILLS" in os.environ

soak_only = pytest.mark.skipif(
    not EVERY, reason="takes minutes: `make test-release` runs it, and so does KILLS=50"
)


def share(cases: Sequence[T], one_in: int, first: int = 0) -> Sequence[T]:
    """One *one_in*-th of *cases*, from number *first* on. Where these come in a pattern (eight bits of
    each byte), a step that shares no factor with its length meets each part of it."""
    return cases if EVERY else cases[first % one_in :: one_in]


def stride(one_in: int) -> int:
    """The step of a loop over cases whose number is known only at its end."""
    return 1 if EVERY else one_in


def examples(most: int) -> int:
    """How many examples a property is tried with: a tenth of *most*, but no less than a hundred."""
    return most if EVERY else max(most // 10, 100)
