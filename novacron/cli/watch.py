"""``--watch``: the output of any command, kept up to date."""

from __future__ import annotations

import argparse
import io
import json
import os
import shutil
import sys
import time
from contextlib import redirect_stdout, suppress

from novacron.cli.client import client_for
from novacron.cli.follower import POLL, Follower
from novacron.cli.output.tables import cell
from novacron.errors import ApiError

EVERY = 1.0
"""Seconds between two looks at what no event tells of."""
HOLD = 2.0
"""Seconds to wait for an event: what changes on other nodes comes without one."""


def redrawn(shown: str, drawn: int, size: os.terminal_size) -> tuple[str, int]:
    """*shown* over the *drawn* lines above the cursor, and how many it has: never more than fit."""
    lines = shown.splitlines()
    if len(lines) >= size.lines > 1:
        hidden = len(lines) - size.lines + 2
        lines = [*lines[: size.lines - 2], f"… {hidden} more lines"]
    up = f"\x1b[{drawn}A" if drawn else ""
    return up + "".join(f"{line[: size.columns]}\x1b[K\n" for line in lines) + "\x1b[J", len(lines)


class _Output(io.StringIO):
    """Captures a command's output, laid out for the real standard output."""

    def __init__(self, terminal: bool) -> None:
        super().__init__()
        self._terminal = terminal

    def isatty(self) -> bool:
        return self._terminal


def watch(args: argparse.Namespace) -> int:
    """Run the command of *args* again and again: in place on a terminal, else printed when it changed.

    A command whose output has clocks in it says in ``args.essence`` what counts as a change. With
    ``args.history`` each change stays on the terminal, under its time.
    """
    terminal = sys.stdout.isatty()
    history = getattr(args, "history", False)
    last: object = None
    drawn = 0

    def say(text: str) -> None:
        nonlocal drawn
        drawn = 0  # The table is no longer right above the cursor.
        print(cell(text), file=sys.stderr)

    def look() -> str:
        with redirect_stdout(_Output(terminal)) as output:
            args.show(args)
        return output.getvalue()

    follower = Follower(args, say)
    # A wrong address is an error at once; only a node that has answered is waited for.
    shown, seen = follower.first(look), None
    while True:
        essence = getattr(args, "essence", shown)
        if terminal and not (args.json or history):
            text, drawn = redrawn(shown, drawn, shutil.get_terminal_size())
        elif essence == last:
            text = ""
        elif args.json:
            text = json.dumps(json.loads(shown)) + "\n"
        else:
            text = f"{time.strftime('%H:%M:%S')}\n{shown}\n" if history else shown
        print(text, end="", flush=True)
        last = essence
        seen = _wait(args, seen)
        shown = follower.patiently(look)


def _wait(args: argparse.Namespace, seen: int | None) -> int | None:
    """Return when it is time to look again, with the number of the last event."""
    if args.woken_by:
        time.sleep(POLL)
        query = "wait=0" if seen is None else f"kind={args.woken_by}&wait={HOLD:g}&after={seen}"
        # The node may run without machines; if it is away, the next look says so.
        with suppress(ApiError):
            return int(client_for(args).get(f"events?{query}")["next"])
    time.sleep(EVERY)
    return None
