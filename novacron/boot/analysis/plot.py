"""``--analyze plot``: a boot as an SVG waterfall chart with its critical path.

The SVG is written directly, because a drawing library would be the node's heaviest import. For
colour-blind readers, states also differ in brightness and shape (thin, full, hatched, crossed).
"""

from __future__ import annotations

import math
import textwrap
import time
from typing import Final

from novacron.boot.analysis.critical_path import efficiency, names, steps
from novacron.boot.analysis.svg import SvgCanvas
from novacron.boot.analysis.text import describe_boot_outcome, describe_loading, duration
from novacron.boot.report import BootReport, ComponentRecord, PhaseRecord, finish_time

_ROW_PX: Final = 20.0
_BAR_PX: Final = 12.0
_PLOT_WIDTH_PX: Final = 860.0
_CHAR_PX: Final = 6.7  # mean width in the 12 px font, rounded up so names never overlap bars
_BOLD_CHAR_PX: Final = 7.9

_INK: Final = "#1c2430"
_MUTED: Final = "#66717f"
_GRID: Final = "#dde2e8"
_WORK: Final = "#2f6fab"
_WAIT: Final = "#b9c3ce"
_FAILED: Final = "#b3261e"
_FALLBACK: Final = "#d9822b"
_READY: Final = "#1b7f4b"
_PRELUDE: Final = "#7c8796"
_BANDS: Final = {
    "pre_init": "#e3eef8",
    "core": "#e6f3ea",
    "services": "#f6efdf",
    "post_init": "#efe8f5",
}


class BootChart:
    """Draws one boot report as a waterfall chart: one row per component, time on the x axis."""

    def __init__(self, report: BootReport) -> None:
        self.report: Final = report
        self.path: Final = frozenset(names(report))
        labels = [_BOLD_CHAR_PX * len(record["name"]) for record in report.components]
        labels += [_CHAR_PX * len(record["name"]) for record in report.prelude]
        self.left: Final = 30.0 + max([*labels, _CHAR_PX * len("checkpoints")])
        self.end: Final = max(report.end_time, 0.001)
        # Leave a margin, so that the READY line is clear of the edge.
        self.scale: Final = _PLOT_WIDTH_PX / (self.end * 1.02)
        rights = [
            self._time_to_x(finish_time(record) or self.end)
            + 24
            + _CHAR_PX * len(_bar_label(record, self.end))
            for record in report.components
            if record["attempts"]
        ]
        self.canvas: Final = SvgCanvas(max([*rights, self.left + _PLOT_WIDTH_PX + 80]))
        self.anchors: Final[dict[str, float]] = {}  # centre line of each component's row

    def draw(self) -> str:
        """Draw the whole waterfall chart of the boot, and return it as SVG."""
        self._draw_title()
        top = self.canvas.height
        self.canvas.height += 22.0
        self._draw_pre_engine_steps()
        for phase in self.report.phases:
            self._draw_phase_band(phase)
        self._draw_never_started_list()
        self._draw_checkpoint_markers()
        bottom = self.canvas.height
        self._draw_time_axis(top, bottom)
        self._draw_critical_path()
        self._draw_legend()
        return self.canvas.document(self._accessible_description())

    def _time_to_x(self, moment: float) -> float:
        return self.left + moment * self.scale

    def _accessible_description(self) -> str:
        """Return the boot chart's one-line description for screen readers."""
        return f"NovaCron boot {self.report.boot_id}: {describe_boot_outcome(self.report)}"

    def _draw_title(self) -> None:
        report, canvas = self.report, self.canvas
        when = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(report.started))
        colour = _FAILED if report.failure is not None else _INK
        canvas.draw_text(
            16,
            30,
            f"Boot {report.boot_id[:8]}: {describe_boot_outcome(report)}",
            size=19,
            fill=colour,
            bold=True,
        )
        entered = sum(1 for record in report.components if record["attempts"])
        details = f"{when}, {entered} of {len(report.components)} components started, schedule {report.data['schedule']}"
        found = efficiency(report)
        if found is not None:
            details += f", parallel efficiency {found:.3f}"
        canvas.draw_text(16, 50, details, fill=_MUTED)
        canvas.height = 62.0
        if loading := describe_loading(report):
            self._draw_note_under_title(loading, _MUTED)
        failure = report.failure
        if failure is not None:
            why = f": {failure['why']}" if failure["why"] else ""
            self._draw_note_under_title(f"{failure['what']}{why}", _FAILED)
        degraded = report.data["degraded"]
        for entry in degraded[:5]:
            self._draw_note_under_title(f"{entry['name']} is degraded: {entry['why']}", _FALLBACK)
        if len(degraded) > 5:
            self._draw_note_under_title(f"and {len(degraded) - 5} more are degraded", _FALLBACK)

    def _draw_note_under_title(self, text: str, colour: str) -> None:
        room = int((self.canvas.width - 32) / _CHAR_PX)
        text = text if len(text) <= room else text[: room - 1] + "…"
        self.canvas.draw_text(16, self.canvas.height + 8, text, fill=colour)
        self.canvas.height += 18.0

    def _add_row(self, label: str, *, bold: bool = False, fill: str = _INK) -> float:
        """Add a labelled row to the chart, and return the y coordinate of its bar."""
        top = self.canvas.height
        self.canvas.height += _ROW_PX
        self.canvas.draw_text(self.left - 10, top + 14.5, label, anchor="end", bold=bold, fill=fill)
        return top + (_ROW_PX - _BAR_PX) / 2

    def _draw_bar(self, start: float, end: float, y: float, style: str, hint: str) -> None:
        x, width = self._time_to_x(start), max((end - start) * self.scale, 1.2)
        canvas = self.canvas
        if style == "wait":
            canvas.draw_rect(x, y + _BAR_PX / 2 - 1.5, width, 3, _WAIT, hint=hint)
        elif style == "sleep":
            canvas.draw_rect(x, y, width, _BAR_PX, "url(#sleep)", hint=hint, stroke="#a9771b")
        elif style == "failed":
            canvas.draw_rect(x, y, width, _BAR_PX, "#f3d3d0", hint=hint, stroke=_FAILED)
            reach = min(width / 2, 4.0)
            middle = x + width / 2
            canvas.draw_line(middle - reach, y + 2, middle + reach, y + _BAR_PX - 2, _FAILED, 1.6)
            canvas.draw_line(middle - reach, y + _BAR_PX - 2, middle + reach, y + 2, _FAILED, 1.6)
        else:
            colour = {"work": _WORK, "fallback": _FALLBACK, "prelude": _PRELUDE}[style]
            canvas.draw_rect(x, y, width, _BAR_PX, colour, hint=hint)

    def _draw_bar_label(self, end: float, y: float, words: str, fill: str = _MUTED) -> None:
        self.canvas.draw_text(
            self._time_to_x(end) + 6, y + 10, words, size=11, fill=fill, halo=True
        )

    def _draw_pre_engine_steps(self) -> None:
        """Draw the steps before the boot engine ran, such as imports, as chart rows."""
        for record in self.report.prelude:
            y = self._add_row(record["name"], fill=_MUTED)
            took = duration(record["end"] - record["start"])
            self._draw_bar(record["start"], record["end"], y, "prelude", f"{record['name']} {took}")
            self._draw_bar_label(record["end"], y, took)

    def _draw_phase_band(self, phase: PhaseRecord) -> None:
        members = sorted(
            (
                record
                for record in self.report.components
                if record["phase"] == phase["name"] and record["attempts"]
            ),
            key=lambda record: (record["attempts"][0]["start"], finish_time(record) or self.end),
        )
        end = phase["end"] if phase["end"] is not None else self.end
        top = self.canvas.height + 4
        height = 22.0 + _ROW_PX * len(members)
        colour = _BANDS.get(phase["name"], "#eceff3")
        self.canvas.draw_rect(8, top, self.canvas.width - 16, height, colour, opacity=0.45)
        width = max((end - phase["start"]) * self.scale, 2.0)
        self.canvas.draw_rect(
            self._time_to_x(phase["start"]), top, width, height, colour, stroke="#c5ced8"
        )
        words = f"{phase['name']}, {duration(end - phase['start'])}"
        if phase["outcome"] not in ("ready", None):
            words += f", {phase['outcome']}"
        bad = phase["outcome"] in ("failed", "timeout")
        self.canvas.draw_text(16, top + 15, words, bold=True, fill=_FAILED if bad else _INK)
        self.canvas.height = top + 20.0
        for record in members:
            self._draw_component_row(record)
        self.canvas.height = top + height

    def _draw_component_row(self, record: ComponentRecord) -> None:
        critical = record["name"] in self.path
        y = self._add_row(record["name"], bold=critical)
        self.anchors[record["name"]] = y + _BAR_PX / 2
        attempts = record["attempts"]
        began = record["phase_started"]
        first = attempts[0]["start"]
        name = record["name"]
        if began is not None and first > began:
            self._draw_bar(began, first, y, "wait", f"{name} waited {duration(first - began)}")
        previous = first
        for attempt in attempts:
            start = attempt["start"]
            end = attempt["end"] if attempt["end"] is not None else self.end
            if start > previous:
                hint = (
                    f"{name} slept {duration(start - previous)} before attempt {attempt['number']}"
                )
                self._draw_bar(previous, start, y, "sleep", hint)
            hint = f"{name}, attempt {attempt['number']}: {attempt['outcome']} after {duration(end - start)}"
            if attempt["error"] is not None:
                hint += f", {attempt['error']['what']}"
            self._draw_bar(
                start, end, y, "work" if attempt["outcome"] == "ready" else "failed", hint
            )
            previous = end
        end = finish_time(record) or previous
        if end > previous and record["fallback"]:
            hint = f"{name} started its fallback in {duration(end - previous)}"
            self._draw_bar(previous, end, y, "fallback", hint)
        if critical:
            self.canvas.draw_rect(
                self._time_to_x(first), y + _BAR_PX, max((end - first) * self.scale, 1.2), 3, _INK
            )
        fill = _MUTED if record["ready"] is not None else _FAILED
        self._draw_bar_label(
            end, y, _bar_label(record, self.end), "#9a5510" if record["fallback"] else fill
        )

    def _draw_never_started_list(self) -> None:
        skipped = [record["name"] for record in self.report.components if not record["attempts"]]
        if not skipped:
            return
        self.canvas.height += 6.0
        room = max(20, int((self.canvas.width - 140) / _CHAR_PX))
        for index, words in enumerate(textwrap.wrap(", ".join(skipped), room)):
            self.canvas.height += 17.0
            if index == 0:
                self.canvas.draw_text(16, self.canvas.height - 4, "never started:", fill=_MUTED)
            self.canvas.draw_text(112, self.canvas.height - 4, words, fill=_MUTED)

    def _draw_checkpoint_markers(self) -> None:
        if not self.report.checkpoints:
            return
        self.canvas.height += 6.0
        y = self._add_row("checkpoints", fill=_MUTED) + _BAR_PX / 2
        first = 1
        records = self.report.checkpoints
        for number, record in enumerate(records, 1):
            x = self._time_to_x(record["at"])
            hint = f"{record['name']} at {duration(record['at'])}, took {duration(record['took'])}"
            self.canvas.draw_diamond(x, y, 4.5, _INK, hint)
            # Overlapping checkpoints share a label: "1-2".
            if number < len(records) and self._time_to_x(records[number]["at"]) - x < 18:
                continue
            words = str(number) if first == number else f"{first}-{number}"
            self.canvas.draw_text(x + 6, y + 4, words, size=11, fill=_MUTED, halo=True)
            first = number + 1

    def _draw_time_axis(self, top: float, bottom: float) -> None:
        step = tick_step(self.end)
        unit, factor, digits = ("ms", 1000.0, 0) if self.end < 2.0 else ("s", 1.0, 1)
        if step * factor < 1.0 and unit == "ms":
            digits = 1
        count = int(self.end / step) + 1
        seconds = self.report.seconds
        marked = self._time_to_x(seconds) if seconds is not None else -math.inf
        for index in range(count):
            moment = index * step
            x = self._time_to_x(moment)
            self.canvas.draw_grid_line(x, top + 20, x, bottom, _GRID)
            if abs(x - marked) < 20:
                continue
            words = f"{moment * factor:.{digits}f}"
            for y in (top + 14, bottom + 14):
                self.canvas.draw_text(
                    x,
                    y,
                    words + (f" {unit}" if index == 0 else ""),
                    size=11,
                    fill=_MUTED,
                    anchor="middle",
                )
        if seconds is not None:
            failed = self.report.failure is not None
            colour = _FAILED if failed else _READY
            x = self._time_to_x(seconds)
            self.canvas.draw_line(x, top + 4, x, bottom, colour, 1.5)
            word = "FAILED" if failed else "READY"
            self.canvas.draw_text(x + 5, top + 4, word, size=11, fill=colour, bold=True, halo=True)
        self.canvas.height = bottom + 22.0

    def _draw_critical_path(self) -> None:
        previous: tuple[float, float] | None = None
        for step in steps(self.report):
            if step.kind != "component":
                continue
            y = self.anchors[step.name] + _BAR_PX / 2 + 1.5
            if previous is not None:
                x, before = previous
                corner_x = self._time_to_x(step.start)
                self.canvas.draw_polyline([(x, before), (corner_x, before), (corner_x, y)], _INK)
            previous = (self._time_to_x(step.end), y)

    def _draw_legend(self) -> None:
        canvas = self.canvas
        y = canvas.height + 6
        x = 16.0
        entries = (
            ("wait", "waiting"),
            ("work", "working"),
            ("failed", "failed attempt"),
            ("sleep", "sleep before a retry"),
            ("fallback", "starting its fallback"),
        )
        for style, words in entries:
            start = (x - self.left) / self.scale
            self._draw_bar(start, start + 26 / self.scale, y, style, words)
            canvas.draw_text(x + 32, y + 10, words)
            x += 32 + _CHAR_PX * len(words) + 22
        canvas.draw_rect(x, y + 5, 26, 3, _INK)
        canvas.draw_text(x + 32, y + 10, "critical path (bold names)")
        canvas.height = y + 26
        if self.report.checkpoints:
            words = "checkpoints: " + ", ".join(
                f"{number} {record['name']} ({duration(record['took'])})"
                for number, record in enumerate(self.report.checkpoints, 1)
            )
            canvas.draw_text(16, canvas.height + 4, words, size=11, fill=_MUTED)
            canvas.height += 16
        canvas.height += 6


def _bar_label(record: ComponentRecord, now: float) -> str:
    """Return the label for a component's bar: duration, attempts and outcome."""
    attempts = record["attempts"]
    words = duration((finish_time(record) or now) - attempts[0]["start"])
    if len(attempts) > 1:
        words += f", {len(attempts)} attempts"
    if record["fallback"]:
        words += ", using its fallback"
    elif record["ready"] is None:
        words += f", {attempts[-1]['outcome']}"
    elif "loaded" in record:
        at = record["loaded"]
        words += ", not loaded" if at is None else f", loaded after {duration(at)}"
    return words


def tick_step(span: float) -> float:
    """Return an axis tick interval (1, 2 or 5 times 10^n) giving about ten ticks."""
    rough = max(span, 1e-6) / 10
    magnitude = 10.0 ** math.floor(math.log10(rough))
    for factor in (1.0, 2.0, 5.0):
        if rough <= factor * magnitude * 1.0001:
            return factor * magnitude
    return 10.0 * magnitude


def as_svg(report: BootReport) -> str:
    """Render a boot report as a self-contained SVG waterfall chart."""
    return BootChart(report).draw()
