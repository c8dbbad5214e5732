"""``--analyze blame``: each component's startup time, split into wait, work and retry sleep.

For each component, wait + work + sleep + fallback = its end - the start of its phase. Components
start in parallel, so their times do not add up; ``critical_path`` explains the total.
"""

from __future__ import annotations

from typing import Any, Final

from novacron.boot.analysis.text import duration, heading, table
from novacron.boot.report import BootReport, ComponentRecord, finish_time


class StartupBreakdown:
    """One component's startup time in seconds, broken down by activity."""

    __slots__ = ("attempts", "fallback", "name", "phase", "sleep", "state", "wait", "work")

    def __init__(self, record: ComponentRecord) -> None:
        attempts = record["attempts"]
        ended = [attempt["end"] or attempt["start"] for attempt in attempts]
        first = attempts[0]["start"]
        began = record["phase_started"]
        self.name: Final = record["name"]
        self.phase: Final = record["phase"]
        self.state: Final = record["state"]
        self.attempts: Final = len(attempts)
        self.wait: Final = first - (first if began is None else began)
        """From the start of the phase to the first attempt: dependencies, slots, the event loop."""
        self.work: Final = sum(
            end - attempt["start"] for end, attempt in zip(ended, attempts, strict=True)
        )
        self.sleep: Final = sum(  # between attempts
            max(0.0, later["start"] - end) for end, later in zip(ended, attempts[1:], strict=False)
        )
        rest = max(0.0, (finish_time(record) or ended[-1]) - ended[-1])
        self.fallback: Final = rest if record["fallback"] else 0.0
        """From the last failed attempt to serving on the fallback."""

    @property
    def total(self) -> float:
        """Seconds from the start of the phase to the end."""
        return self.wait + self.own

    @property
    def own(self) -> float:
        """Seconds that the component itself took."""
        return self.work + self.sleep + self.fallback

    def as_json(self) -> dict[str, Any]:
        """Return the component's startup times as a JSON-serializable dict."""
        return {
            "name": self.name,
            "phase": self.phase,
            "state": self.state,
            "attempts": self.attempts,
            "wait": round(self.wait, 6),
            "work": round(self.work, 6),
            "retry_sleep": round(self.sleep, 6),
            "fallback": round(self.fallback, 6),
            "total": round(self.total, 6),
        }


def blame(report: BootReport) -> list[StartupBreakdown]:
    """Return the startup time of each component that was started, slowest first."""
    entered = [StartupBreakdown(record) for record in report.components if record["attempts"]]
    return sorted(entered, key=lambda entry: (-entry.own, entry.name))


def as_json(report: BootReport) -> dict[str, Any]:
    """Return each component's startup time, slowest first, as a JSON-serializable dict."""
    return {
        "boot_id": report.boot_id,
        "seconds": report.seconds,
        "components": [entry.as_json() for entry in blame(report)],
        "loaded": report.load_times(),
        "all_loaded": report.all_loaded,
    }


def as_text(report: BootReport) -> str:
    """Format a table of each component's startup time, slowest first."""
    entries = blame(report)
    rows = [
        (
            duration(entry.own),
            duration(entry.work),
            duration(entry.sleep) if entry.attempts > 1 else "",
            duration(entry.wait),
            entry.phase,
            entry.name,
            _format_startup_remarks(entry),
        )
        for entry in entries
    ]
    lines = [heading(report), ""]
    if rows:
        header = ("own", "work", "retry sleep", "waited", "phase", "component", "")
        lines.append(table(header, rows, (">", ">", ">", ">", "<", "<", "<")))
    else:
        lines.append("no component was started")
    skipped = sorted(record["name"] for record in report.components if not record["attempts"])
    if skipped:
        lines += ["", f"never started: {', '.join(skipped)}"]
    lines += [
        "",
        "own = work + retry sleep + fallback startup; waited = time from the start of the phase.",
        "Components start in parallel, so their times do not add up; see critical-path.",
    ]
    if times := report.load_times():
        loads = [("not loaded" if at is None else duration(at), name) for name, at in times.items()]
        lines += ["", table(("loaded after", "feature"), loads, (">", "<"))]
    return "\n".join(lines)


def _format_startup_remarks(entry: StartupBreakdown) -> str:
    """Summarize a component's unusual state, retries and fallback time in one table cell."""
    remarks = []
    if entry.state not in ("ready", "stopped"):
        remarks.append(entry.state)
    if entry.attempts > 1:
        remarks.append(f"{entry.attempts} attempts")
    if entry.fallback:
        remarks.append(f"fallback took {duration(entry.fallback)}")
    return ", ".join(remarks)
