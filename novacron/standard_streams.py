"""The standard streams as a process finds them: closed by a supervisor, or on a disk that is full."""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable
from io import TextIOWrapper

from novacron import exits


def open_missing() -> None:
    """Put ``/dev/null`` in the place of each standard stream that is closed.

    Otherwise the next file or socket gets its number, and whatever a library or another program prints.
    To be called before anything is opened.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            stream = open(os.devnull, mode, encoding="utf-8")  # noqa: SIM115 - as long as the process
            os.set_inheritable(stream.fileno(), True)
            setattr(sys, name, stream)
            setattr(sys, f"__{name}__", stream)


def tolerate_lost_errors() -> None:
    """Drop text that cannot be written to standard error: no command fails for it."""
    stream = sys.stderr
    if isinstance(stream, TextIOWrapper):
        sys.stderr = _Diagnostics(
            stream.buffer,
            stream.encoding,
            "backslashreplace",
            line_buffering=True,
            write_through=True,
        )


class _Diagnostics(TextIOWrapper):
    def write(self, text: str, /) -> int:
        try:
            return super().write(text)
        except OSError:
            return len(text)

    def flush(self) -> None:
        try:
            super().flush()
        except OSError:
            return


def printing(command: Callable[[], int], prefix: str = "") -> int:
    """The exit status of *command*; a failure, said behind *prefix*, if its output cannot be written."""
    status = exits.OK
    try:
        status = command()
        sys.stdout.flush()
    except BrokenPipeError:
        give_up_output()  # `… | head`: the reader has seen enough. A failure stays one.
    except OSError as error:
        # A failed write to a stream names no file.
        lost = error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO)
        if error.filename is not None or not lost:
            raise
        give_up_output()
        sys.stderr.write(f"{prefix}cannot write to standard output: {error.strerror}\n")
        return exits.FAILED
    return status


def give_up_output() -> None:
    """Have what is still to be printed go nowhere: Python would complain once more when it flushes at
    exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
