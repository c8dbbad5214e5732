"""The progress of one piece of work: a bar on a terminal, else a line now and then, or nothing."""

from __future__ import annotations

import os
import sys
import time
from typing import TYPE_CHECKING, Self

from novacron.cli.output.progress import LINE_INTERVAL
from novacron.cli.output.tables import cell

if TYPE_CHECKING:
    from rich.progress import Progress, TaskID

REDRAW = 0.1
"""Seconds between two changes of the bar; some report every few hundred rows."""


class Advance:
    """On standard error; use it in ``with``.

    Args:
      silent: Show nothing.
      lines: Print a line now and then where nothing can be redrawn.
    """

    def __init__(self, *, silent: bool = False, lines: bool = True) -> None:
        self._bar: Progress | None = None
        self._task: TaskID | None = None
        self._last = time.monotonic()
        terminal = sys.stderr.isatty() and os.environ.get("TERM", "") not in ("", "dumb")
        self._draws = terminal and not silent
        self._lines = lines and not silent and not terminal

    def show(self, text: str, done: int = 0, total: int = 0) -> None:
        """*text*, and a bar that is full at *total*; one that only moves without."""
        now = time.monotonic()
        if self._draws:
            if self._bar is None:
                self._bar = _open_bar()
            elif now - self._last < REDRAW and done < total:
                return
            self._last = now
            if self._task is None:
                self._task = self._bar.add_task("", total=None)
            self._bar.update(
                self._task, completed=done, total=total or None, description=cell(text)
            )
        elif self._lines and now - self._last >= LINE_INTERVAL:
            self._last = now
            print(cell(text), file=sys.stderr, flush=True)

    def say(self, text: str) -> None:
        """A sentence that stays."""
        if self._bar is not None:
            self._bar.console.print(cell(text), markup=False, highlight=False)
        elif self._draws or self._lines:
            print(cell(text), file=sys.stderr, flush=True)

    def close(self) -> None:
        """Take the bar away; the next :meth:`show` begins another. Harmless when repeated."""
        if self._bar is not None:
            self._bar.stop()
        self._bar = self._task = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


def _open_bar() -> Progress:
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
