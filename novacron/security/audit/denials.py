"""Rate limiting of access denials in the audit log.

Anyone who can reach a port can cause denials at network speed, each costing about 500 bytes and a
disk write. Each window therefore has a per-source and a total budget; the excess becomes one
summary record with counts, sources and duration.
"""

from __future__ import annotations

from typing import Any

from novacron.parsing.address import host_of

WINDOW_SECONDS = 60.0
"""The maximum delay of a summary, and the interval at which budgets reset."""
MAX_PER_SOURCE = 10
"""Denials per source and window that are recorded in full; enough for human typos."""
MAX_PER_WINDOW = 60
"""Across all sources. At 500 bytes each, this caps an attacker at 45 MB a day."""
MAX_NAMED_SOURCES = 20
"""Sources listed individually in a summary; the rest share one count."""


class DenialBudget:
    """The denials recorded in this window, and those that were only counted."""

    def __init__(self) -> None:
        self._started = float("-inf")
        self._recorded = 0
        self._by_source: dict[str, int] = {}
        self._suppressed: dict[str, int] = {}
        self._others = 0
        self._first = self._last = 0.0

    @property
    def suppressed(self) -> int:
        """The number of suppressed denials not yet reported in a summary."""
        return sum(self._suppressed.values()) + self._others

    def admit(self, source: str, now: float) -> bool:
        """Return whether a denial may be recorded in full; otherwise count it as suppressed.

        *source* is an address with an optional port; *now* is monotonic time in seconds.
        """
        if now - self._started >= WINDOW_SECONDS:
            self._started, self._recorded = now, 0
            self._by_source = {}
        host = host_of(source)  # each connection has another port
        used = self._by_source.get(host, 0)
        if used < MAX_PER_SOURCE and self._recorded < MAX_PER_WINDOW:
            self._by_source[host] = used + 1
            self._recorded += 1
            return True
        if not self.suppressed:
            self._first = now
        self._last = now
        if host in self._suppressed or len(self._suppressed) < MAX_NAMED_SOURCES:
            self._suppressed[host] = self._suppressed.get(host, 0) + 1
        else:
            self._others += 1
        return False

    def is_summary_due(self, now: float) -> bool:
        """Return whether suppressed denials have waited a full window."""
        return self.suppressed > 0 and now - self._first >= WINDOW_SECONDS

    def pop_summary(self) -> dict[str, Any]:
        """Return the summary of suppressed denials and reset the counts."""
        summary = {
            "denials": self.suppressed,
            "seconds": round(self._last - self._first, 3),
            "sources": dict(self._suppressed),
            "other_sources": self._others,
        }
        self._suppressed, self._others = {}, 0
        return summary

    def requeue_summary(self, summary: dict[str, Any], now: float) -> None:
        """Carry the denials of a summary that could not be written over to the next one."""
        if not self.suppressed:
            self._first = self._last = now
        self._others += int(summary["denials"])
