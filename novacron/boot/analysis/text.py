"""Text formatting of durations and tables for boot analysis."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Literal

from novacron.boot.report import BootReport


def duration(seconds: float | None) -> str:
    """Format a duration, such as ``0.4 ms``, ``251.0 ms`` or ``3.420 s``."""
    if seconds is None:
        return "-"
    if abs(seconds) < 0.99995:
        return f"{seconds * 1000:.1f} ms"
    if abs(seconds) < 99.9995:
        return f"{seconds:.3f} s"
    return f"{seconds:.1f} s"


def heading(report: BootReport) -> str:
    """Return a one-line heading with the boot's id, start time and outcome."""
    when = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(report.started))
    outcome = "; ".join(filter(None, (describe_boot_outcome(report), describe_loading(report))))
    return f"boot {report.boot_id[:8]} at {when}: {outcome}"


def describe_loading(report: BootReport) -> str:
    """Say when all features had loaded; nothing for a failed boot or an earlier release's."""
    times = list(report.load_times().values())
    if not times or report.failure is not None:
        return ""
    if None in times:
        return f"{times.count(None)} of {len(times)} features not loaded"
    return f"all features loaded after {duration(report.all_loaded)}"


def describe_boot_outcome(report: BootReport) -> str:
    if report.seconds is None:
        return f"{report.state}, still in progress"
    if report.failure is not None:
        where = report.failure.get("component") or report.failure["error"]
        return f"failed after {duration(report.seconds)} ({where})"
    if report.state in ("ready", "stopped", "stopping"):
        return f"ready after {duration(report.seconds)}"
    return f"{report.state} after {duration(report.seconds)}"


def table(
    header: Sequence[str], rows: Sequence[Sequence[str]], align: Sequence[Literal["<", ">"]]
) -> str:
    """Format rows as a text table with columns two spaces apart."""
    widths = [max(len(row[column]) for row in (header, *rows)) for column in range(len(header))]
    lines = []
    for row in (header, *rows):
        cells = (
            f"{cell:{side}{width}}" for cell, side, width in zip(row, align, widths, strict=True)
        )
        lines.append("  ".join(cells).rstrip())
    return "\n".join(lines)
