"""``--analyze diff``: timing and state changes between two boots."""

from __future__ import annotations

from typing import Any, Final

from novacron.boot.analysis.blame import blame
from novacron.boot.analysis.text import duration, heading, table
from novacron.boot.report import BootReport, ComponentRecord
from novacron.record import Record

SLOWER_BY_SHARE: Final = 0.20
SLOWER_BY_SECONDS: Final = 0.020
"""Both must be exceeded: either alone would flag noise in very fast or very slow components."""


class BootTimingChange(Record):
    """One boot part compared. *before* and *after* are seconds, or None if that boot lacks it."""

    kind: str
    name: str
    before: float | None
    after: float | None
    before_state: str = ""
    after_state: str = ""

    @property
    def delta_seconds(self) -> float:
        return (self.after or 0.0) - (self.before or 0.0)

    @property
    def flags(self) -> list[str]:
        """``slower``, ``faster``, ``appeared``, ``disappeared``, ``state``."""
        found = []
        if self.before_state != self.after_state:
            if not self.before_state:
                return ["appeared"]
            if not self.after_state:
                return ["disappeared"]
            found.append("state")
        if self.before is None or self.after is None:
            return found
        if _is_significantly_slower(self.before, self.after):
            found.append("slower")
        elif _is_significantly_slower(self.after, self.before):
            found.append("faster")
        return found

    def as_json(self) -> dict[str, Any]:
        return {
            **self._asdict(),
            "delta": round(self.delta_seconds, 6),
            "before_state": self.before_state or None,
            "after_state": self.after_state or None,
            "flags": self.flags,
        }


def changes(before: BootReport, after: BootReport) -> list[BootTimingChange]:
    """Compare two boots by total time, prelude steps, phases and components."""
    found: list[BootTimingChange] = []
    for (kind, old), new in zip(_timings(before).items(), _timings(after).values(), strict=True):
        compared = []
        for name in old | new:
            took, state = old.get(name, (None, ""))
            takes, new_state = new.get(name, (None, ""))
            compared.append(BootTimingChange(kind, name, took, takes, state, new_state))
        if kind == "component":
            compared.sort(key=lambda change: (-abs(change.delta_seconds), change.name))
        found += compared
    return found


def _timings(report: BootReport) -> dict[str, dict[str, tuple[float | None, str]]]:
    """Return the duration in seconds and state of each part of a boot, by kind and name."""
    own = {entry.name: entry.own for entry in blame(report)}
    return {
        "boot": {"total": (report.seconds, _boot_outcome(report))},
        "prelude": {one["name"]: (one["end"] - one["start"], "present") for one in report.prelude},
        "phase": {
            one["name"]: (one["end"] and one["end"] - one["start"], one["outcome"] or "unfinished")
            for one in report.phases
        },
        "component": {
            one["name"]: (own.get(one["name"]), _startup_outcome(one)) for one in report.components
        },
    }


def as_json(before: BootReport, after: BootReport) -> dict[str, Any]:
    """Return the differences between two boots as a JSON-serializable dict."""
    compared = changes(before, after)
    return {
        "before": before.boot_id,
        "after": after.boot_id,
        "flagged": [change.name for change in compared if change.flags],
        "changes": [change.as_json() for change in compared],
    }


def as_text(before: BootReport, after: BootReport) -> str:
    """Format a table of the timing and state differences between two boots."""
    compared = changes(before, after)
    lines = [f"before: {heading(before)}", f"after:  {heading(after)}", ""]
    shown = [change for change in compared if change.kind != "component" or change.flags]
    rows = [
        (
            "!" if change.flags else "",
            change.kind,
            change.name,
            duration(change.before),
            duration(change.after),
            _format_duration_change(change),
            ", ".join(_describe_flag(change, flag) for flag in change.flags),
        )
        for change in shown
    ]
    header = ("", "", "", "before", "after", "change", "")
    lines.append(table(header, rows, ("<", "<", "<", ">", ">", ">", "<")))
    quiet = len(compared) - len(shown)
    lines += [
        "",
        f"{quiet} component{'s' if quiet != 1 else ''} not shown: unchanged within {SLOWER_BY_SHARE:.0%} or {duration(SLOWER_BY_SECONDS)}.",
    ]
    return "\n".join(lines)


def _is_significantly_slower(reference: float, value: float) -> bool:
    """Return whether a startup duration exceeds *reference* by both thresholds."""
    # Round to the reports' microsecond precision, so that the threshold is exact.
    delta = round(value - reference, 6)
    return delta >= SLOWER_BY_SECONDS and delta >= round(SLOWER_BY_SHARE * reference, 6)


def _boot_outcome(report: BootReport) -> str:
    """Return whether the boot ended ``failed``, ``degraded`` or ``ready``."""
    if report.failure is not None:
        return "failed"
    return "degraded" if report.data["degraded"] else "ready"


def _startup_outcome(component: ComponentRecord) -> str:
    """Return the outcome of a component's startup, even if it has since stopped."""
    if component["state"] not in ("stopping", "stopped"):
        return component["state"]
    if component["ready"] is None:
        return "failed"
    return "degraded" if component["fallback"] else "ready"


def _format_duration_change(change: BootTimingChange) -> str:
    if change.before is None or change.after is None:
        return ""
    share = f" ({change.delta_seconds / change.before:+.0%})" if change.before > 0.0005 else ""
    sign = "+" if change.delta_seconds >= 0 else "-"
    return f"{sign}{duration(abs(change.delta_seconds))}{share}"


def _describe_flag(change: BootTimingChange, flag: str) -> str:
    """Format a flag of a boot comparison, showing a state change as ``old -> new``."""
    if flag == "state":
        return f"{change.before_state} -> {change.after_state}"
    return flag
