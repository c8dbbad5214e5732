"""The live display of a slow boot. A thread imports rich and draws; Trio's only queues events."""

from __future__ import annotations

import threading
import time
from typing import TYPE_CHECKING, Final, TextIO

from novacron.boot import events
from novacron.boot.summary import Style, sanitize
from novacron.pacing.timeouts import hang_timeout
from novacron.parsing.text import format_count

if TYPE_CHECKING:
    from rich.text import Text

_FRAME_SECONDS: Final = 0.1
# for the thread to clear the view: a frame, or importing rich
_STOP_TIMEOUT_SECONDS: Final = hang_timeout(1.0)

_STATE_STYLES: Final = {
    "failed": ("red", "✗", "x"),
    "retrying": ("yellow", "↻", "~"),
    "starting": ("cyan", "●", "*"),
    "degraded": ("yellow", "!", "!"),
    "skipped": ("dim", "-", "-"),
    "pending": ("dim", "·", "."),
    "ready": ("green", "✓", "+"),
    "stopped": ("dim", "■", "#"),
}
"""Style, glyph and ASCII glyph by state, in display priority for a short terminal."""


class ComponentRow:
    """One component's row in the live view."""

    def __init__(self, name: str) -> None:
        self.name: Final = name
        self.state = "pending"
        self.note = ""
        self.since = 0.0  # when the component entered this state, on the view's clock
        self.seconds: float | None = None


class BootProgress:
    """The boot's progress, built from its events. Uses no clock or I/O."""

    def __init__(self) -> None:
        self.phases: dict[str, list[ComponentRow]] = {}
        self.outcomes: dict[str, tuple[str, float]] = {}
        self.started: dict[str, float] = {}
        self.rows: dict[str, ComponentRow] = {}
        self.headline = "Booting"

    def apply(self, event: events.Event) -> None:
        """Update the displayed state of phases and components from one boot event."""
        match event:
            case events.BootStarted():
                for phase, names in event.components.items():
                    rows = [ComponentRow(name) for name in names]
                    self.phases[str(phase)] = rows
                    self.rows.update((row.name, row) for row in rows)
            case events.PhaseStarted():
                self.started[str(event.phase)] = event.at
            case events.PhaseFinished():
                took = event.at - self.started.get(str(event.phase), event.at)
                self.outcomes[str(event.phase)] = (event.outcome, took)
            case events.ComponentEntered():
                self._update_component_row(event.name, "starting", event.at)
                if event.attempt > 1:
                    self.rows[event.name].note = f"attempt {event.attempt}"
            case events.ComponentProgress():
                if event.name in self.rows:
                    self.rows[event.name].note = sanitize(event.message)
            case events.ComponentRetry():
                what = sanitize(events.as_novacron_error(event.error).what)
                note = f"attempt {event.attempt} failed: {what}"
                self._update_component_row(event.name, "retrying", event.at, note, event.delay)
            case events.ComponentReady():
                state, note = (
                    ("degraded", "using its fallback") if event.fallback else ("ready", "")
                )
                self._update_component_row(event.name, state, event.at, note, event.seconds)
            case events.ComponentFailed():
                what = sanitize(events.as_novacron_error(event.error).what)
                self._update_component_row(event.name, "failed", event.at, what)
            case events.ComponentSkipped():
                self._update_component_row(event.name, "skipped", event.at, sanitize(event.because))
            case events.ComponentStopped():
                self._update_component_row(event.name, "stopped", event.at)
            case events.RollbackStarted():
                self.headline = f"Rolling back: {sanitize(event.reason)}"

    def _update_component_row(
        self, name: str, state: str, at: float, note: str = "", seconds: float | None = None
    ) -> None:
        row = self.rows.get(name)
        if row is not None:
            row.state, row.note, row.since, row.seconds = state, note, at, seconds

    def lines(self, now: float, height: int) -> list[tuple[str, str, str]]:
        """Return the (style, state, text) lines to display, at most *height* (at least 6).

        All phases are shown, then the current phase's components, active ones first.
        """
        lines = [("bold", "", f"{self.headline}, {now:.1f} s")]
        room = max(height - 1 - len(self.phases), 1)
        for phase, rows in self.phases.items():
            done = sum(1 for row in rows if row.state in ("ready", "degraded"))
            if phase in self.outcomes:
                outcome, took = self.outcomes[phase]
                state = "ready" if outcome == "ready" else "failed"
                words = f"{phase}: {done} of {len(rows)} ready, {took:.1f} s"
                lines.append((_STATE_STYLES[state][0], state, words))
            elif phase not in self.started:
                lines.append(("dim", "pending", f"{phase}: {format_count(len(rows), 'component')}"))
            else:
                took = now - self.started[phase]
                words = f"{phase}: {done} of {len(rows)} ready, {took:.1f} s"
                lines.append(("bold", "starting", words))
                lines += self._format_component_lines(rows, now, room)
        return lines

    def _format_component_lines(
        self, rows: list[ComponentRow], now: float, room: int
    ) -> list[tuple[str, str, str]]:
        shown = rows
        if len(rows) > room:
            shown = sorted(rows, key=lambda row: list(_STATE_STYLES).index(row.state))[: room - 1]
        lines = [self._format_component_line(row, now) for row in shown]
        if len(shown) < len(rows):
            lines.append(("dim", "", f"    and {len(rows) - len(shown)} more"))
        return lines

    def _format_component_line(self, row: ComponentRow, now: float) -> tuple[str, str, str]:
        words = f"  {row.name}"
        if row.state == "starting":
            words += f"  {max(0.0, now - row.since):.1f} s"
        elif row.state == "retrying" and row.seconds is not None:
            words += f"  retry in {max(0.0, row.since + row.seconds - now):.1f} s"
        elif row.seconds is not None:
            words += f"  {row.seconds:.3f} s"
        if row.note:
            words += f"  {row.note}"
        return _STATE_STYLES[row.state][0], row.state, words


class LiveView:
    """Draws the :class:`BootProgress` on a terminal until :meth:`stop`."""

    def __init__(self, stream: TextIO, style: Style, delay_seconds: float) -> None:
        self._stream: Final = stream
        self._style: Final = style
        self._delay: Final = delay_seconds
        self._events: list[events.Event] = []
        self._stopped: Final = threading.Event()
        self._thread: Final = threading.Thread(
            target=self._draw_after_delay, name="boot view", daemon=True
        )
        self._offset = 0.0

    def start(self) -> None:
        """Start the thread that draws the boot's progress after the delay."""
        self._thread.start()

    def listen(self, event: events.Event) -> None:
        """Queue a boot event for the drawing thread."""
        if not self._events:
            self._offset = time.monotonic() - event.at
        self._events.append(event)

    def stop(self) -> None:
        """Stop drawing and clear the view, releasing the terminal."""
        self._stopped.set()
        self._thread.join(_STOP_TIMEOUT_SECONDS)

    def _draw_after_delay(self) -> None:
        """Wait for the delay, then draw the live boot display unless the boot has ended."""
        if self._stopped.wait(self._delay):
            return
        try:
            self._redraw_until_stopped()
        except (OSError, ValueError):
            # The terminal is gone; the view in the Trio thread detects that itself.
            return

    def _redraw_until_stopped(self) -> None:
        from rich.console import Console
        from rich.live import Live

        console = Console(
            file=self._stream, no_color=not self._style.colour, highlight=False, emoji=False
        )
        if self._stopped.is_set():
            return
        progress = BootProgress()
        seen = 0
        with Live(
            console=console, auto_refresh=False, transient=True, vertical_overflow="crop"
        ) as live:
            while True:
                for event in self._events[seen:]:
                    progress.apply(event)
                    seen += 1
                live.update(self._render_frame(progress, console.height), refresh=True)
                if self._stopped.wait(_FRAME_SECONDS):
                    return

    def _render_frame(self, progress: BootProgress, height: int) -> Text:
        from rich.text import Text

        text = Text(no_wrap=True, overflow="ellipsis" if self._style.unicode else "crop")
        lines = progress.lines(time.monotonic() - self._offset, max(6, height - 1))
        for index, (style, state, words) in enumerate(lines):
            glyph = _STATE_STYLES[state][1 if self._style.unicode else 2] + " " if state else ""
            indent = "  " if words.startswith("  ") else ""
            end = "" if index == len(lines) - 1 else "\n"
            text.append(f"{indent}{glyph}{words.strip()}{end}", style=style)
        return text
