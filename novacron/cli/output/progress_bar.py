"""The progress of one operation: a bar on a terminal, otherwise periodic lines."""

from __future__ import annotations

import os
import sys
import time
from typing import TYPE_CHECKING, Self

from novacron.cli.output.progress import LINE_INTERVAL_SECONDS
from novacron.cli.output.tables import cell

if TYPE_CHECKING:
    from rich.progress import Progress, TaskID

REDRAW_INTERVAL_SECONDS = 0.1  # Some callers report every few hundred rows.


class ProgressDisplay:
    """A context manager showing progress on stderr: a bar on a terminal, else lines if *lines*."""

    def __init__(self, *, silent: bool = False, lines: bool = True) -> None:
        self._bar: Progress | None = None
        self._task: TaskID | None = None
        self._last = time.monotonic()
        terminal = sys.stderr.isatty() and os.environ.get("TERM", "") not in ("", "dumb")
        self._draws = terminal and not silent
        self._lines = lines and not silent and not terminal

    def show(self, text: str, done: int = 0, total: int = 0) -> None:
        """Show *text* and a bar at *done* of *total*; without a total the bar is indeterminate."""
        now = time.monotonic()
        if self._draws:
            if self._bar is None:
                self._bar = _start_progress_bar()
            elif now - self._last < REDRAW_INTERVAL_SECONDS and done < total:
                return
            self._last = now
            if self._task is None:
                self._task = self._bar.add_task("", total=None)
            self._bar.update(
                self._task, completed=done, total=total or None, description=cell(text)
            )
        elif self._lines and now - self._last >= LINE_INTERVAL_SECONDS:
            self._last = now
            print(cell(text), file=sys.stderr, flush=True)

    def notify(self, text: str) -> None:
        """Print a permanent message above the progress bar."""
        if self._bar is not None:
            self._bar.console.print(cell(text), markup=False, highlight=False)
        elif self._draws or self._lines:
            print(cell(text), file=sys.stderr, flush=True)

    def close(self) -> None:
        """Remove the bar; the next :meth:`show` starts a new one. Idempotent."""
        if self._bar is not None:
            self._bar.stop()
        self._bar = self._task = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


def _start_progress_bar() -> Progress:
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

    bar = Progress(
        BarColumn(bar_width=24),
        TextColumn("{task.percentage:>3.0f} %"),
        TextColumn("{task.description}", markup=False),
        TimeRemainingColumn(compact=True),
        console=Console(file=sys.stderr, highlight=False),
        transient=True,
    )
    bar.start()
    return bar
