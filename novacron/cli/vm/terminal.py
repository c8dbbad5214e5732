"""The operator's terminal while it belongs to a guest, and as it was afterwards."""

from __future__ import annotations

import os
import re
import termios
import tty
from types import TracebackType
from typing import Self

LEAVE = 0x1D
"""Ctrl-]."""
LEAVE_ENCODED = (b"\x1b[93;5u", b"\x1b[27;5;93~")
"""Ctrl-] of terminals that a program of the guest has asked to spell keys out."""

_SWITCH = re.compile(rb"\x1b(?:\[\?([0-9;]+)([hl])|\[([<>=])[0-9;]*u|([=>]))")
_LONGEST_SWITCH = 32
_ON_AT_FIRST = frozenset({b"7", b"25"})
"""Lines wrap, and the cursor shows."""
_UNDONE = frozenset(
    b"1 7 9 25 47 1000 1002 1003 1004 1005 1006 1015 1016 1047 1049 2004 2026".split()
)
"""Modes that make a shell unusable when they stay: the other screen, mouse reports, a hidden cursor."""


class Modes:
    """The terminal modes that a guest's programs have switched on, tracked from their output."""

    def __init__(self) -> None:
        self._changed: set[bytes] = set()
        self._keys = 0
        self._keypad = False
        self._rest = b""

    def follow(self, output: bytes) -> None:
        """*output* is about to be shown."""
        text = self._rest + output
        end = 0
        for match in _SWITCH.finditer(text):
            end = match.end()
            numbers, state, keys, keypad = match.groups()
            if numbers:
                for number in numbers.split(b";"):
                    normal = (state == b"h") == (number in _ON_AT_FIRST)
                    (self._changed.discard if normal else self._changed.add)(number)
            elif keys:
                self._keys = max(0, self._keys + {b">": 1, b"<": -1}.get(keys, 0))
            else:
                self._keypad = keypad == b"="
        # A switch may be cut in two.
        start = text.rfind(b"\x1b", max(end, len(text) - _LONGEST_SWITCH))
        self._rest = text[start:] if start >= 0 else b""

    def undo(self) -> bytes:
        """The escape sequences that reset these modes."""
        parts = [b"\x1b[<u" * self._keys, b"\x1b>" if self._keypad else b""]
        parts += [
            b"\x1b[?%s%s" % (number, b"h" if number in _ON_AT_FIRST else b"l")
            for number in sorted(self._changed & _UNDONE, key=int, reverse=True)
        ]
        return b"".join(parts) + b"\x1b[0m"


class Raw:
    """Every key goes to whoever reads *descriptor*, also Ctrl-C; as before at the end of ``with``.
    Nothing happens to what is no terminal."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._before = termios.tcgetattr(descriptor) if os.isatty(descriptor) else None

    def set(self) -> None:
        """Again after a stop: the shell has set the terminal for itself."""
        if self._before is not None:
            tty.setraw(self._descriptor, termios.TCSANOW)

    def __enter__(self) -> Self:
        self.set()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if self._before is not None:
            # Without the keys that nobody has read: they were for the guest, not for the shell.
            termios.tcsetattr(self._descriptor, termios.TCSAFLUSH, self._before)


def split_at_leave(typed: bytes) -> tuple[bytes, bool]:
    """The part of *typed* that goes to the guest, and whether the operator leaves."""
    ends = [typed.find(key) for key in (bytes([LEAVE]), *LEAVE_ENCODED)]
    first = min((end for end in ends if end >= 0), default=-1)
    return (typed, False) if first < 0 else (typed[:first], True)
