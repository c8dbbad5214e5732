"""``novacron logs``: what the node of this host logged, read from its files."""

from __future__ import annotations

import argparse
import json
import os
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, BinaryIO

from novacron.cli.actions import add_node_action
from novacron.cli.stored import Subparsers
from novacron.cli.times import clock, instant, moment
from novacron.config.options import add_configuration_options, find_data_directory
from novacron.data_directory import DataDirectory
from novacron.errors import ApiError, DeniedError, NotFoundError

DEFAULT_LINES = 100
LEVELS = ("debug", "info", "warning", "error", "critical")

_BLOCK = 64 * 1024
_PAUSE = 0.25
"""Seconds between looks for new lines."""

_OWN = frozenset(("time", "level", "logger", "message", "boot_id", "node_id", "exception", "stack"))
"""Fields that have a place of their own in a line, or that are the same in most."""

_CONTROLS = {code: f"\\u{code:04x}" for code in range(127, 160)}


class NoLogError(ApiError, NotFoundError):
    """The node has no log file."""

    code = "cli.no_log"


class LogDeniedError(ApiError, DeniedError):
    """The log file is another user's."""

    code = "cli.log_denied"


def register(subparsers: Subparsers) -> None:
    """Add ``logs``."""
    parser = add_node_action(
        subparsers,
        "logs",
        show_logs,
        "what the node on this host logged",
        "Show the newest lines of the node's log, with local times. It reads the node's\n"
        "files, rotated ones too, so it works while the node is down.",
        [
            ("novacron logs --follow", "the newest lines, and new ones as they come"),
            ("novacron logs --since 1h --level warning", "what went wrong in the last hour"),
            ("novacron logs --component network -n 20", "the last 20 lines of one component"),
        ],
        files={"DATA_DIR/log/novacron.log": "the log, a JSON object a line; .1, .2 … are older"},
    )
    parser.add_argument(
        "-f",
        "--follow",
        action="store_true",
        help="go on with new lines as they come, until Ctrl-C",
    )
    parser.add_argument(
        "-n",
        "--lines",
        type=_count,
        metavar="N",
        help=f"how many of the newest lines, or `all` (default: {DEFAULT_LINES}; with --since all)",
    )
    parser.add_argument(
        "--since",
        type=moment,
        metavar="TIME",
        help="only what came later: 10m, 2h, 08:12, yesterday, 2026-01-31, or 2026-01-31T08:12Z",
    )
    parser.add_argument(
        "--level", choices=LEVELS, default=LEVELS[0], help="only what is at least that severe"
    )
    parser.add_argument(
        "--component", metavar="NAME", help="only this component's, e.g. network or dwcp"
    )
    parser.add_argument("--json", action="store_true", help="print the lines as they are stored")
    add_configuration_options(parser)


def _count(text: str) -> int:
    if text == "all":
        return sys.maxsize
    if not text.isdecimal():
        raise argparse.ArgumentTypeError(f"{text!r} is no number of lines: write 50, or all")
    return int(text)


def show_logs(args: argparse.Namespace) -> int:
    path = DataDirectory(find_data_directory(args, os.environ)).log / "novacron.log"
    takes = _selection(args)
    lines = args.lines
    if lines is None:
        lines = sys.maxsize if args.since is not None else DEFAULT_LINES
    with LogFiles(path) as files:
        files.go_back(lines, takes, args.since)
        while True:
            for line in files.lines():
                record = _record(line)
                if takes(record):
                    print(_stored(line) if args.json else readable(record))
            if not args.follow:
                return 0
            sys.stdout.flush()
            time.sleep(_PAUSE)


def _record(line: bytes) -> dict[str, Any]:
    """The object in *line*; what is none becomes one with a message alone."""
    try:
        found = json.loads(line)
    except (ValueError, RecursionError):
        found = None
    return found if isinstance(found, dict) else {"message": line.decode("utf-8", "replace")}


def _stored(line: bytes) -> str:
    """The line as it is, but for controls that JSON allows and terminals obey."""
    return line.decode("utf-8", "replace").translate(_CONTROLS)


def _selection(args: argparse.Namespace) -> Callable[[dict[str, Any]], bool]:
    levels = frozenset(LEVELS[LEVELS.index(args.level) :])
    name = args.component and args.component.removeprefix("novacron.")

    def takes(record: dict[str, Any]) -> bool:
        if args.level != LEVELS[0] and record.get("level") not in levels:
            return False
        if name:
            logger = f"{record.get('logger', '')}.".removeprefix("novacron.")
            if not logger.startswith(f"{name}.") and record.get("component") != name:
                return False
        if args.since is None:
            return True
        at = instant(record.get("time"))
        return at is not None and at >= args.since

    return takes


def readable(record: dict[str, Any]) -> str:
    """``TIME LEVEL component: message key=value``, with an exception's traceback indented below."""
    at = instant(record.get("time"))
    level = str(record.get("level", ""))
    fields = "".join(
        f" {name}={_text(value)}" for name, value in record.items() if name not in _OWN
    )
    logger = str(record.get("logger", "")).removeprefix("novacron.")
    text = _shown(
        f"{clock(at, precise=True) or '-':<19} {level:<8} {logger}: {record.get('message')}{fields}"
    )
    exception = record.get("exception")
    below = exception.get("traceback") if isinstance(exception, dict) else exception
    for part in (below, record.get("stack")):
        for row in str(part or "").splitlines():
            text += f"\n    {_shown(row)}"
    return text


def _text(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


def _shown(text: str) -> str:
    """Without what would steer the terminal: a part of it may be another machine's."""
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() else repr(one)[1:-1] for one in text)


class LogFiles:
    """The log and its rotated files as one, oldest line first; it survives further rotation."""

    def __init__(self, path: Path) -> None:
        """
        Raises:
          NoLogError: there is none.
          LogDeniedError: this user may not read it.
        """
        self._path = path
        self._files: list[BinaryIO] = []
        """Those not yet read to their end, oldest first."""
        self._partial = b""
        try:
            self._files = self._opened(None)
        except OSError as exc:
            raise LogDeniedError(
                f"cannot read the log {path}",
                why=exc.strerror or str(exc),
                remedy="run this with sudo, or name the node's directory with --data-dir",
                key="system.data_dir",
            ) from exc
        if not self._files:
            raise NoLogError(
                f"there is no log in {path.parent}",
                why="no node has logged there yet, or system.log_file is off",
                remedy="name the node's directory with --data-dir; what a node says on standard error "
                "is in the journal under systemd: journalctl -u novacron",
                key="system.log_file",
            )

    def __enter__(self) -> LogFiles:
        return self

    def __exit__(self, *exc: object) -> None:
        for file in self._files:
            file.close()

    def _opened(self, known: os.stat_result | None) -> list[BinaryIO]:
        """The files that are newer than *known*, all without it; oldest first."""
        found: list[BinaryIO] = []
        seen = set()
        number = 0
        while True:
            path = self._path.with_name(f"{self._path.name}.{number}") if number else self._path
            number += 1
            try:
                file = path.open("rb")
            except FileNotFoundError:
                if number == 1:
                    continue  # Between two names, while it is rotated.
                break
            status = os.fstat(file.fileno())
            if known is not None and os.path.samestat(status, known):
                file.close()
                return found[::-1]
            # One that was rotated while this looked is met again, one number on.
            if (place := (status.st_dev, status.st_ino)) in seen:
                file.close()
            else:
                seen.add(place)
                found.append(file)
        if known is not None:
            # It has left the row, by another name: those behind the newest are older than it.
            while len(found) > 1:
                found.pop().close()
        return found[::-1]

    def go_back(
        self, lines: int, takes: Callable[[dict[str, Any]], bool], since: float | None
    ) -> None:
        """Stand before the newest *lines* that *takes* takes, and not before the time *since*."""
        for index in range(len(self._files) - 1, -1, -1):
            file = self._files[index]
            for offset, line in _backwards(file):
                record = _record(line)
                at = instant(record.get("time")) if since is not None else None
                if lines <= 0 or (since is not None and at is not None and at < since):
                    file.seek(offset + len(line) + 1)
                    for older in self._files[:index]:
                        older.close()
                    del self._files[:index]
                    return
                lines -= takes(record)
            file.seek(0)

    def lines(self) -> Iterator[bytes]:
        """The whole lines up to now; called again, those that came since."""
        while True:
            file = self._files[0]
            if os.fstat(file.fileno()).st_size < file.tell():
                file.seek(0)  # It was emptied in place.
                self._partial = b""
            yield from self._rest_of(file)
            if len(self._files) == 1:
                self._find_newer(file)
                if len(self._files) == 1:
                    return  # The last one stays, for what comes.
                # What was written between the end above and the rotation.
                yield from self._rest_of(file)
            self._files.pop(0).close()
            self._partial = b""

    def _rest_of(self, file: BinaryIO) -> Iterator[bytes]:
        for line in file:
            if not line.endswith(b"\n"):
                self._partial += line  # The rest is being written.
                return
            yield (self._partial + line)[:-1]
            self._partial = b""

    def _find_newer(self, file: BinaryIO) -> None:
        here = os.fstat(file.fileno())
        try:
            if not os.path.samestat(os.stat(self._path), here):
                self._files += self._opened(here)
        except OSError:
            return  # Moved away, and nothing was logged since.


def _backwards(file: BinaryIO) -> Iterator[tuple[int, bytes]]:
    """The whole lines of *file*, last first, each with where it begins and without its end."""
    position = file.seek(0, os.SEEK_END)
    rest = b""
    ended = False
    while position:
        size = min(_BLOCK, position)
        position -= size
        file.seek(position)
        first, *others = (file.read(size) + rest).split(b"\n")
        end = position + len(first) + sum(len(line) + 1 for line in others)
        for line in reversed(others):
            end -= len(line)
            if ended:
                yield end, line
            ended = True  # What follows the last end of a line is none yet.
            end -= 1
        rest = first
    if ended:
        yield 0, rest
