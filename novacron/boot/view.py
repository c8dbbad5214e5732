"""Boot output on stdout. It never slows or fails a boot: rich (35 ms) loads only in a slow one."""

from __future__ import annotations

import json
import logging
import os
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import Final, TextIO

from novacron.boot import events, summary
from novacron.boot.live import LiveView
from novacron.boot.summary import Style, sanitize

_log = logging.getLogger("novacron.boot")


class View(ABC):
    """The base class of boot views: writes to one stream and tolerates its closing."""

    def __init__(self, stream: TextIO, style: Style) -> None:
        self._stream: TextIO | None = stream
        self.style: Final = style

    @abstractmethod
    def listen(self, event: events.Event) -> None:
        """Handle one boot event. Called from the Trio thread."""

    def close(self) -> None:
        """Restore the terminal (idempotent)."""
        return

    def write(self, text: str) -> None:
        """Write text and a newline to the stream, ignoring a closed stream."""
        stream = self._stream
        if stream is None:
            return
        encoding = getattr(stream, "encoding", None) or "utf-8"
        try:
            stream.write(text.encode(encoding, "replace").decode(encoding) + "\n")
            stream.flush()
        except (OSError, ValueError):
            # Broken pipe (`| head`) or closed stream: the node keeps running.
            self._stream = None


class JsonView(View):
    """Prints each event as a JSON line with a wall-clock ``time``."""

    def listen(self, event: events.Event) -> None:
        """Print a boot event as one JSON line."""
        now = time.time()
        stamp = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(now))
        record = {"time": f"{stamp}.{int(now % 1 * 1000):03d}Z", **event.as_json()}
        self.write(json.dumps(record, default=str))


class PlainView(View):
    """Prints events as plain timestamped lines, suitable for the journal."""

    def listen(self, event: events.Event) -> None:
        """Print a boot event as a plain line, or the summary when the boot ends."""
        words = describe(event, self.style)
        if isinstance(event, events.NodeReady):
            self.write(summary.format_ready(event, self.style))
        elif isinstance(event, events.BootFailed):
            self.write(summary.format_failure(event, self.style))
        elif words:
            self.write(f"[{event.at:8.3f}] {words}")


class TerminalView(View):
    """Shows the live display during the boot, and only important events afterwards."""

    def __init__(
        self, stream: TextIO, style: Style, *, delay_seconds: float = 0.3, live: bool = True
    ) -> None:
        super().__init__(stream, style)
        self._delay = delay_seconds
        self._live_enabled = live
        self._live: LiveView | None = None
        self._booting = True

    def listen(self, event: events.Event) -> None:
        """Pass a boot event to the live display, or print it once the display has ended."""
        if (
            isinstance(event, events.BootStarted)
            and self._live_enabled
            and self._stream is not None
        ):
            self._live = LiveView(self._stream, self.style, self._delay)
            self._live.start()
        if self._live is not None:
            self._live.listen(event)
        if isinstance(event, events.NodeReady):
            self._stop_live_display()
            self._booting = False
            self.write(summary.format_ready(event, self.style))
        elif isinstance(event, events.BootFailed):
            self._stop_live_display()
            self.write(summary.format_failure(event, self.style))
        elif isinstance(event, events.NodeStopping):
            self._stop_live_display()
            self._booting = False
            reason = sanitize(event.reason)
            self.write(f"Stopping ({reason}). Press Ctrl-C again to force the stop.")
        elif self._live is None or not self._booting:
            self._print_event_line(event)

    def close(self) -> None:
        """Stop the live boot display, if it is showing."""
        self._stop_live_display()

    def _print_event_line(self, event: events.Event) -> None:
        # A quick boot needs only the summary; without cursor control, print each event.
        quiet = isinstance(event, events.BootStarted | events.ComponentStopping)
        if quiet or (self._booting and self._live_enabled):
            return
        words = describe(event, self.style)
        if words:
            self.write(f"  {words}")

    def _stop_live_display(self) -> None:
        live, self._live = self._live, None
        if live is not None:
            live.stop()


def open_view(
    format: str,
    stream: TextIO | None = None,
    environment: Mapping[str, str] | None = None,
    *,
    delay: float = 0.3,
) -> View:
    """Create the boot view for a ``system.log_format`` value: auto, console, plain or json."""
    output = sys.stdout if stream is None else stream
    variables = os.environ if environment is None else environment
    try:
        terminal = output.isatty()
    except ValueError:
        terminal = False
    style = detect_style(output, variables, terminal=terminal)
    if format == "json":
        return JsonView(output, style)
    if format == "console" or (format == "auto" and terminal):
        live = terminal and variables.get("TERM", "dumb") not in ("dumb", "unknown", "")
        return TerminalView(output, style, delay_seconds=delay, live=live)
    return PlainView(output, style)


def detect_style(stream: TextIO, environment: Mapping[str, str], *, terminal: bool) -> Style:
    """Detect the output style from ``NO_COLOR``, ``TERM``, the encoding and the terminal width."""
    capable = environment.get("TERM", "dumb") not in ("dumb", "unknown", "")
    # A pipe has no width; 100 columns keeps messages compact.
    width = 100
    if terminal:
        try:
            width = os.get_terminal_size(stream.fileno()).columns or 80
        except (OSError, ValueError):
            width = 80
    encoding = (getattr(stream, "encoding", None) or "ascii").lower().replace("-", "")
    return Style(
        width=width,
        colour=terminal and capable and not environment.get("NO_COLOR"),
        unicode=encoding.startswith("utf"),
        terminal=terminal,
    )


def describe(event: events.Event, style: Style) -> str:
    """Format a boot event as one line, with any error in full; return "" for minor events."""
    match event:
        case events.BootStarted():
            count = sum(len(names) for names in event.components.values())
            return f"boot {event.boot_id}: starting {count} components"
        case events.PhaseStarted():
            return f"phase {event.phase}"
        case events.PhaseFinished():
            if event.outcome == "ready":
                return ""
            return style.paint(f"phase {event.phase}: {event.outcome}", "red")
        case events.ComponentReady():
            how = " using its fallback" if event.fallback else ""
            colour = ("yellow",) if event.fallback else ()
            return style.paint(f"{event.name} ready{how} in {event.seconds * 1000:.1f} ms", *colour)
        case events.ComponentRetry():
            return style.paint(
                f"{event.name}: attempt {event.attempt} failed, next in {event.delay:.1f} s: "
                f"{_format_error_on_one_line(event.error)}",
                "yellow",
            )
        case events.ComponentFailed():
            return style.paint(
                f"{event.name} failed: {_format_error_on_one_line(event.error)}", "red"
            )
        case events.ComponentSkipped():
            return f"{event.name} not started: {sanitize(event.because)}"
        case events.ComponentProgress():
            return f"{event.name}: {sanitize(event.message)}"
        case events.ComponentLost():
            return style.paint(
                f"{event.name} is down: {_format_error_on_one_line(event.error)}", "red"
            )
        case events.ComponentRestored():
            return style.paint(f"{event.name} recovered after {event.seconds:.1f} s", "green")
        case events.RollbackStarted():
            return f"rolling back: {sanitize(event.reason)}"
        case events.UndoRan():
            if event.error is None:
                return f"undone: {event.component} {event.step_kind}"
            return style.paint(
                f"not undone: {event.component} {event.step_kind}: {_format_error_on_one_line(event.error)}",
                "red",
            )
        case events.NodeStopping():
            return f"stopping: {sanitize(event.reason)}"
        case events.ComponentStopping():
            return f"stopping {event.name}"
        case events.ComponentStopped():
            if event.error is None:
                return f"{event.name} stopped"
            return style.paint(
                f"{event.name} did not stop cleanly: {_format_error_on_one_line(event.error)}",
                "red",
            )
        case events.NodeStopped():
            return f"stopped, exit code {event.code}"
        case _:
            return ""


def _format_error_on_one_line(error: BaseException) -> str:
    return sanitize(str(events.as_novacron_error(error)))


def log_event(event: events.Event) -> None:
    """Write a boot event to the log; ``shown`` prevents a duplicate on the terminal."""
    match event:
        case events.ComponentRetry():
            _log.warning(
                "component failed to start, retrying in %.1f s: %s",
                event.delay,
                event.error,
                extra={"component": event.name, "attempt": event.attempt, "shown": True},
            )
        case events.ComponentFailed():
            _log.warning(
                "component failed to start: %s",
                event.error,
                extra={"component": event.name, "shown": True},
            )
        case events.ComponentSkipped():
            _log.warning(
                "component not started: %s",
                event.because,
                extra={"component": event.name, "shown": True},
            )
        case events.RollbackStarted():
            _log.warning("rolling back: %s", event.reason, extra={"shown": True})
        case events.NodeStopping():
            _log.info("stopping the node: %s", event.reason, extra={"shown": True})
        case events.NodeStopped():
            _log.info("node stopped", extra={"exit_code": event.code, "shown": True})
