"""Formats what a node says of a task: who and where, its steps and its report."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, cast

from novacron.cli.output.progress import format_seconds
from novacron.cli.output.tables import cell, table
from novacron.cli.output.wrapping import wrap_with_hanging_indent
from novacron.cli.times import format_time

if TYPE_CHECKING:
    from novacron import responses

_LABELS = {"ok": "ok", "left out": "-", "warning": "WARN", "failed": "FAIL"}
_LABEL_CHARACTERS = 6
_MAX_NAME_CHARACTERS = 36


def worded(task: responses.Task) -> responses.Task:
    """Return *task* with its title, outcome and report, which release 290191266 does not state."""
    if "outcome" in task:
        return task
    from novacron.tasks.wording import words_of

    return cast("responses.Task", {**task, **words_of(task)})


def format_report(report: responses.TaskReport, width: int | None) -> Iterator[str]:
    """Yield the items first, because the end is what stays on the screen."""
    items = report["items"]
    name_width = min(_MAX_NAME_CHARACTERS, max((len(one["name"]) for one in items), default=0))
    for one in items:
        label = _LABELS.get(one["status"], "?")
        start = f"{label:<{_LABEL_CHARACTERS}}{cell(one['name']):<{name_width}}  "
        yield from wrap_with_hanging_indent(start, cell(_text_of(one)), width)
        if one["remedy"]:
            start = " " * _LABEL_CHARACTERS + ("" if one["status"] == "ok" else "do: ")
            yield from wrap_with_hanging_indent(start, cell(one["remedy"]), width)
    if report["summary"]:
        yield from [""] if items else []
        yield from wrap_with_hanging_indent("", cell(report["summary"]), width)
    for text in report["warnings"]:
        yield from wrap_with_hanging_indent("warning: ", cell(text), width)
    for remark in report["remarks"]:
        yield ""
        yield f"{cell(remark['title'])}:"
        for text in remark["lines"]:
            yield from wrap_with_hanging_indent("  * ", cell(text), width)


def _text_of(item: responses.ReportItem) -> str:
    text = ": ".join(filter(None, (item["state"], item["text"])))
    if item["time"] is None:
        return text
    return f"{text} ({item['time_label']} {format_time(item['time'])})"


def format_steps(steps: list[responses.TaskStep]) -> str:
    rows: list[list[object]] = []
    for step in steps:
        if omitted := step["omitted_before"]:
            rows.append([None, None, f"({omitted} more)"])
        began = step["started_at"]
        took = format_duration(began, step["finished_at"])
        rows.append([format_time(began, precise=True), took, step["text"]])
    return table(("began", "duration", "step"), rows, wrap_last=True)


def format_duration(began: float | None, ended: float | None) -> str | None:
    return format_seconds(max(0.0, ended - began)) if began and ended else None
