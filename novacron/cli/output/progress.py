"""Formats sizes, times and the progress of transfers, as text and as bars."""

from __future__ import annotations

import math
import os
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, TextIO

from novacron.cli.output.tables import cell

if TYPE_CHECKING:
    from rich.console import RenderableType

    from novacron import responses


ENDED = frozenset({"done", "failed", "cancelled"})
SHORT_ID_LENGTH = 8
MIN_RATIO = 1.05  # A lower compression ratio is not shown.
_BAR_COLUMNS = 24
_MAX_FIGURES_COLUMNS = 50


def format_size(count: float) -> str:
    """Format a byte count in binary units: ``1.5 GiB``."""
    value = float(count)
    for unit in ("B", "KiB", "MiB", "GiB", "TiB"):
        if value < 1024 or unit == "TiB":
            break
        value /= 1024
    return f"{value:.0f} {unit}" if unit == "B" or value >= 100 else f"{value:.1f} {unit}"


def format_seconds(count: float) -> str:
    """Format a duration: ``850 ms``, ``12 s``, ``3 min 20 s``, ``2 h 5 min``."""
    if count < 1:
        return f"{count * 1000:.0f} ms"
    if count < 10:
        return f"{count:.1f} s"
    whole = round(count)
    if whole < 60:
        return f"{whole} s"
    if whole < 3600:
        return f"{whole // 60} min {whole % 60} s"
    return f"{whole // 3600} h {whole % 3600 // 60} min"


def format_range(low: str, high: str) -> str:
    """Join two formatted amounts into a range: ``8 to 11 s``, ``50 s to 1 min 5 s``."""
    number, _, unit = low.partition(" ")
    if low == high:
        return low
    return f"{number if unit == high.partition(' ')[2] and ' ' not in unit else low} to {high}"


def format_estimate(low: float, high: float | None) -> str:
    """Format a time estimate as a range of whole seconds; *high* is None if unknown."""
    first = f"{int(low)} s" if low < 60 else format_seconds(low)
    if high is None:
        return f"{first} or more" if low >= 1 else "an unknown time"
    last = f"{math.ceil(high)} s" if high < 59 else format_seconds(math.ceil(high))
    return format_range(first, last) if low >= 1 else f"up to {last}"


def fraction_done(view: responses.Transfer) -> float:
    """Return a transfer's progress from 0.0 to 1.0; an empty one is 0.0 until it is done."""
    total, done = view["bytes_total"], view["bytes_done"]
    if view["state"] == "done":
        return 1.0
    return min(1.0, done / total) if total else 0.0


def format_figures(view: responses.Transfer) -> str:
    """Format a transfer's percentage, bytes, rate and ETA, shown beside its bar."""
    parts = [
        f"{fraction_done(view):4.0%}",
        f"{format_size(view['bytes_done'])} of {format_size(view['bytes_total'])}",
    ]
    if view["state"] in ("moving", "finishing"):
        parts.append(f"{format_size(view['rate_bps'])}/s")
        if view["eta_seconds"] is not None:
            parts.append(f"{format_seconds(view['eta_seconds'])} left")
    return "  ".join(parts)


def format_details(view: responses.Transfer) -> str:
    """Format a transfer's state, streams, wire bytes and files, shown below its bar."""
    parts = [view["state"] + (f" ({cell(view['why'])})" if view["why"] else "")]
    if view["streams"]:
        streams = f"{view['streams']} {'stream' if view['streams'] == 1 else 'streams'}"
        crypt = "encrypted" if view["encrypted"] else "not encrypted"
        parts.append(f"{streams} ({cell(view['mover'])}, {crypt})")
    parts.append(_format_wire_bytes(view))
    if view.get("floor_bps"):
        parts.append(f"floor {format_size(view['floor_bps'])}/s")
    if view["limit_bps"]:
        parts.append(f"limit {format_size(view['limit_bps'])}/s")
    if view["files_total"] > 1:
        parts.append(f"{view['files_done']} of {view['files_total']} files")
    if view["current"]:
        parts.append(cell(view["current"]))
    return ", ".join(parts)


def _format_wire_bytes(view: responses.Transfer) -> str:
    """Format the bytes sent over the network: ``12 MiB on the wire at 4.0 MiB/s (3.4:1)``."""
    rate = f" at {format_size(view['wire_rate_bps'])}/s" if view["wire_rate_bps"] else ""
    found = view["coding"]["ratio"]
    shown = f" ({format_ratio(found)})" if found is not None and found >= MIN_RATIO else ""
    return f"{format_size(view['wire_bytes'])} on the wire{rate}{shown}"


def format_ratio(value: float) -> str:
    """Format a compression ratio: ``3.4:1``, ``118:1``."""
    return f"{value:.0f}:1" if value >= 100 else f"{value:.1f}:1"


def format_line(view: responses.Transfer) -> str:
    """Format a transfer's progress on one line, for output that is not a terminal."""
    return f"{view['id'][:SHORT_ID_LENGTH]}  {format_figures(view)}  {format_details(view)}"


def is_complete(view: responses.Transfer) -> bool:
    """Return whether a transfer finished without skipping any file."""
    return view["state"] == "done" and not view["files_skipped"]


def sent_or_received(view: responses.Transfer) -> str:
    """Return "sent" or "received", according to this node's role in a file transfer."""
    return "sent" if view["role"] == "sender" else "received"


def format_summary(view: responses.Transfer) -> str:
    """Format the final line of a completed transfer."""
    files = f"{view['files_done']} {'file' if view['files_done'] == 1 else 'files'}"
    start = view["started_at"] or view["created_at"]
    took = max(0.0, (view["finished_at"] or start) - start)
    speed = f" ({format_size(view['bytes_done'] / took)}/s)" if took > 0 else ""
    present = view["bytes_done"] - view["bytes_moved"] - view["bytes_zero"]
    notes = []
    if present > 0:
        notes += [
            f"{format_size(present)} already present",
            f"{format_size(view['bytes_moved'])} moved",
        ]
    notes.append(_format_wire_bytes(view))
    if view["bytes_zero"]:
        notes.append(f"{format_size(view['bytes_zero'])} of holes")
    if view["bytes_resent"]:
        notes.append(f"{format_size(view['bytes_resent'])} resent")
    if view["files_skipped"]:
        notes.append(f"{view['files_skipped']} skipped")
    return f"{sent_or_received(view)} {files}, {format_size(view['bytes_done'])} in {format_seconds(took)}{speed}; {', '.join(notes)}"


class ProgressBars:
    """Transfer progress bars on a terminal, each with a line of details, redrawn in place.

    Imports rich lazily. The cursor stays hidden until :meth:`close`.
    """

    def __init__(self, stream: TextIO) -> None:
        from rich.console import Console
        from rich.live import Live

        self._console = Console(file=stream, highlight=False)
        self._live = Live(
            console=self._console,
            auto_refresh=False,
            transient=True,
            redirect_stdout=False,
            redirect_stderr=False,
        )
        self._live.start()

    def show(self, views: Sequence[responses.Transfer]) -> None:
        """Redraw the bars of the transfers *views*, as many as fit the terminal."""
        from rich.console import Group

        rows = max(1, self._console.height // 2 - 1)
        lines: list[RenderableType] = []
        for view in views[:rows]:
            lines += self._render_transfer_bar(view)
        self._live.update(Group(*lines), refresh=True)

    def notify(self, text: str) -> None:
        """Print *text* above the bars."""
        self._console.print(cell(text), markup=False, highlight=False)

    def close(self) -> None:
        """Remove the bars and restore the cursor. Idempotent."""
        self._live.stop()

    def _render_transfer_bar(self, view: responses.Transfer) -> list[RenderableType]:
        from rich.progress_bar import ProgressBar
        from rich.table import Table
        from rich.text import Text

        room = self._console.width - _MAX_FIGURES_COLUMNS - SHORT_ID_LENGTH - 4
        bar = ProgressBar(
            total=1.0, completed=fraction_done(view), width=min(_BAR_COLUMNS, max(4, room))
        )
        row = Table.grid(padding=(0, 1))
        row.add_row(
            Text(view["id"][:SHORT_ID_LENGTH], no_wrap=True),
            bar,
            Text(format_figures(view), no_wrap=True, overflow="ellipsis"),
        )
        below = Text("  " + format_details(view), style="dim", no_wrap=True, overflow="ellipsis")
        return [row, below]


class ProgressLines:
    """Transfer progress as periodic plain lines, for output that is not a terminal."""

    def __init__(self, stream: TextIO, interval_seconds: float) -> None:
        """Print an unchanged transfer's line at most every *interval_seconds*."""
        self._stream = stream
        self._interval = interval_seconds
        self._last: dict[str, tuple[float, str]] = {}

    def show(self, views: Sequence[responses.Transfer]) -> None:
        """Print a line for each transfer whose state changed or whose interval has passed."""
        now = time.monotonic()
        for view in views:
            then, state = self._last.get(view["id"], (-self._interval, ""))
            if view["state"] != state or now - then >= self._interval:
                self._last[view["id"]] = (now, view["state"])
                self.notify(format_line(view))

    def notify(self, text: str) -> None:
        """Print a message between the progress lines."""
        print(text, file=self._stream, flush=True)

    def close(self) -> None:
        """Do nothing: plain progress lines need no cleanup."""


class SilentProgressDisplay:
    """A progress display that shows nothing."""

    def show(self, views: Sequence[responses.Transfer]) -> None:
        """Ignore the progress of the transfers."""

    def notify(self, text: str) -> None:
        """Discard the message."""

    def close(self) -> None:
        """Do nothing: no progress was displayed."""


Screen = ProgressBars | ProgressLines | SilentProgressDisplay

LINE_INTERVAL_SECONDS = 5.0


def open_screen(stream: TextIO, *, silent: bool = False) -> Screen:
    """Return a progress display: bars on a terminal, plain lines otherwise."""
    if silent:
        return SilentProgressDisplay()
    if stream.isatty() and os.environ.get("TERM", "") not in ("", "dumb"):
        return ProgressBars(stream)
    return ProgressLines(stream, LINE_INTERVAL_SECONDS)
