"""Copes with standard streams that are closed, or redirected to a full disk."""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable
from io import TextIOWrapper

from novacron.system import exits


def open_missing() -> None:
    """Open ``/dev/null`` for each closed standard stream, before a file can take its number."""
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            stream = open(os.devnull, mode, encoding="utf-8")  # noqa: SIM115 - as long as the process
            os.set_inheritable(stream.fileno(), True)
            setattr(sys, name, stream)
            setattr(sys, f"__{name}__", stream)


def ignore_stderr_failures() -> None:
    """Drop text that cannot be written to standard error, instead of failing the command."""
    stream = sys.stderr
    if isinstance(stream, TextIOWrapper):
        sys.stderr = _ErrorIgnoringStream(
            stream.buffer,
            stream.encoding,
            "backslashreplace",
            line_buffering=True,
            write_through=True,
        )


class _ErrorIgnoringStream(TextIOWrapper):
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


def run_with_output(command: Callable[[], int], prefix: str = "") -> int:
    """Run *command* and return its exit status; fail if stdout cannot be written."""
    status = exits.OK
    try:
        status = command()
        sys.stdout.flush()
    except BrokenPipeError:
        discard_stdout()  # As with `… | head`; the exit status is unchanged.
    except OSError as error:
        # A failed write to a stream names no file.
        lost = error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO)
        if error.filename is not None or not lost:
            raise
        discard_stdout()
        sys.stderr.write(f"{prefix}cannot write to standard output: {error.strerror}\n")
        return exits.FAILED
    return status


def discard_stdout() -> None:
    """Redirect stdout to ``/dev/null``, so that the flush at exit does not fail again."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
