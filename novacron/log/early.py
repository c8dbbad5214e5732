"""Logs to standard error at startup, and buffers records until the log file is open."""

from __future__ import annotations

import logging
import sys
import threading
from collections import deque
from collections.abc import Callable
from types import TracebackType
from typing import Any, TextIO

from novacron.log.formatters import JsonFormatter, PlainFormatter, message_of

MAX_EARLY_RECORDS = 1000  # a boot logs dozens before its file opens, hundreds at level debug

log = logging.getLogger("novacron.log")


class StandardErrorHandler(logging.Handler):
    """Writes to the current ``sys.stderr``, which a live boot view may redirect.

    Unless the format is JSON, it skips records marked ``shown``: the view has displayed them.
    """

    def emit(self, record: logging.LogRecord) -> None:
        stream: TextIO | None = sys.stderr
        if stream is None or (getattr(record, "shown", False) and _state.format != "json"):
            return
        try:
            stream.write(self.format(record) + "\n")
            stream.flush()
        except (OSError, ValueError):
            # The pipe or stream is closed, so the error cannot be reported.
            return


class EarlyBuffer(logging.Handler):
    """Buffers the first records until the log file is open."""

    def __init__(self) -> None:
        super().__init__()
        self.records: deque[logging.LogRecord] = deque()
        self.lost = 0

    def emit(self, record: logging.LogRecord) -> None:
        """Buffer a log record until the log file opens; count it as lost if the buffer is full."""
        # Keep the first records; later ones are still on standard error.
        if len(self.records) >= MAX_EARLY_RECORDS:
            self.lost += 1
            return
        # Format now: the arguments may change before the file opens.
        record.msg, record.args = message_of(record), None
        self.records.append(record)


class _State:
    stderr: StandardErrorHandler | None = None
    buffer: EarlyBuffer | None = None
    format: str = "plain"


_state = _State()


def resolve_format(format: str) -> str:
    """Resolve the log format ``auto`` to ``console`` on a terminal, otherwise ``plain``."""
    if format != "auto":
        return format
    terminal = sys.stderr is not None and sys.stderr.isatty()
    return "console" if terminal else "plain"


def configure(level: str, format: str) -> None:
    """Start logging to standard error, and buffer records for the file. May be called again.

    Libraries log from level warning up. With ``console`` a live view shows the boot, so standard
    error gets only warnings and errors, unless *level* is debug.
    """
    root = logging.getLogger()
    if _state.stderr is None:
        _state.stderr = StandardErrorHandler()
        root.addHandler(_state.stderr)
    if _state.buffer is None:
        _state.buffer = EarlyBuffer()
        root.addHandler(_state.buffer)
    _state.format = resolve_format(format)
    _state.stderr.setFormatter(JsonFormatter() if _state.format == "json" else PlainFormatter())
    set_level(level)
    _install_exception_hooks()


def set_level(level: str) -> None:
    """Set the minimum log level for all handlers."""
    number = logging.getLevelNamesMapping()[level.upper()]
    logging.getLogger("novacron").setLevel(number)
    logging.getLogger().setLevel(max(number, logging.WARNING))
    if _state.stderr is not None:
        quiet = _state.format == "console" and number > logging.DEBUG
        _state.stderr.setLevel(max(number, logging.WARNING) if quiet else number)


def flush_buffer(receive: Callable[[logging.LogRecord], None]) -> int:
    """Pass the buffered records to *receive* and stop buffering; return how many were lost."""
    buffer, _state.buffer = _state.buffer, None
    if buffer is None:
        return 0
    logging.getLogger().removeHandler(buffer)
    for record in buffer.records:
        receive(record)
    return buffer.lost


def _install_exception_hooks() -> None:
    """Send Python warnings and uncaught exceptions to the log."""
    logging.captureWarnings(True)
    sys.excepthook = _log_uncaught_exception
    threading.excepthook = _log_uncaught_in_thread
    sys.unraisablehook = _log_unraisable_exception


def _log_uncaught_exception(
    kind: type[BaseException], error: BaseException, trace: TracebackType | None
) -> None:
    if issubclass(kind, KeyboardInterrupt):
        sys.__excepthook__(kind, error, trace)
        return
    log.critical("uncaught exception", exc_info=(kind, error, trace))


def _log_uncaught_in_thread(args: threading.ExceptHookArgs) -> None:
    if args.exc_value is None or issubclass(args.exc_type, SystemExit):
        return
    name = args.thread.name if args.thread is not None else "unknown"
    log.critical(
        "uncaught exception in a thread",
        exc_info=(args.exc_type, args.exc_value, args.exc_traceback),
        extra={"thread_name": name},
    )


def _log_unraisable_exception(unraisable: Any) -> None:
    error = unraisable.exc_value
    if error is None:
        return
    log.error(
        "unraisable exception",
        exc_info=(type(error), error, unraisable.exc_traceback),
        extra={"where": unraisable.err_msg or "in a finalizer"},
    )
