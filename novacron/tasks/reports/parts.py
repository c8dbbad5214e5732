"""Builds the parts of a report."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final

from novacron.parsing.text import format_span

if TYPE_CHECKING:
    from novacron import responses

MAX_NAMED: Final = 5


def new_report(
    summary: str,
    items: Iterable[responses.ReportItem] = (),
    warnings: Iterable[str] = (),
    remarks: Iterable[responses.ReportRemark] = (),
) -> responses.TaskReport:
    return {
        "summary": summary,
        "failures": [],
        "warnings": [*warnings],
        "items": [*items],
        "remarks": [*remarks],
    }


def new_item(
    status: responses.ReportStatus,
    name: str,
    state: str,
    *texts: str,
    remedy: str = "",
    vm_id: str | None = None,
    time_label: str = "",
    time: float | None = None,
) -> responses.ReportItem:
    return {
        "status": status,
        "name": name,
        "state": state,
        "text": "; ".join(filter(None, texts)),
        "remedy": remedy,
        "vm_id": vm_id,
        "time_label": "" if time is None else time_label,
        "time": time,
    }


def remark(title: str, lines: Iterable[str] | None) -> list[responses.ReportRemark]:
    """Return the remark, or none if it has no *lines*."""
    found = list(lines or ())
    return [{"title": title, "lines": found}] if found else []


def format_seconds(seconds: float) -> str:
    if seconds < 1:
        return f"{seconds * 1000:.0f} ms"
    return f"{seconds:.1f} s" if seconds < 10 else format_span(seconds)


def some_of(names: Sequence[str]) -> str:
    more = len(names) - MAX_NAMED
    return ", ".join(names[:MAX_NAMED]) + (f" and {more} more" if more > 0 else "")
