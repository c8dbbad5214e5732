"""Puts the terminal in raw mode for a guest's console, and restores it afterwards."""

from __future__ import annotations

import os
import re
import termios
import tty
from typing import Self

DETACH_KEY = 0x1D  # Ctrl-]
DETACH_SEQUENCES = (b"\x1b[93;5u", b"\x1b[27;5;93~")
"""Ctrl-] as sent by terminals on which the guest has enabled extended key reporting."""

_MODE_SEQUENCE = re.compile(rb"\x1b(?:\[\?([0-9;]+)([hl])|\[([<>=])[0-9;]*u|([=>]))")
_MAX_SEQUENCE_BYTES = 32
_ON_BY_DEFAULT = frozenset({b"7", b"25"})  # Line wrapping and cursor visibility.
_MODES_TO_RESET = frozenset(  # They would break the shell: alternate screen, mouse, hidden cursor.
    b"1 7 9 25 47 1000 1002 1003 1004 1005 1006 1015 1016 1047 1049 2004 2026".split()
)


class TerminalModes:
    """The terminal modes that a guest's programs have switched on, tracked from their output."""

    def __init__(self) -> None:
        self._changed: set[bytes] = set()
        self._keys = 0
        self._keypad = False
        self._rest = b""

    def track(self, output: bytes) -> None:
        """Track the mode changes in guest *output* that is about to be shown."""
        text = self._rest + output
        end = 0
        for match in _MODE_SEQUENCE.finditer(text):
            end = match.end()
            numbers, state, keys, keypad = match.groups()
            if numbers:
                for number in numbers.split(b";"):
                    normal = (state == b"h") == (number in _ON_BY_DEFAULT)
                    (self._changed.discard if normal else self._changed.add)(number)
            elif keys:
                self._keys = max(0, self._keys + {b">": 1, b"<": -1}.get(keys, 0))
            else:
                self._keypad = keypad == b"="
        # An escape sequence may be split across chunks.
        start = text.rfind(b"\x1b", max(end, len(text) - _MAX_SEQUENCE_BYTES))
        self._rest = text[start:] if start >= 0 else b""

    def reset_sequences(self) -> bytes:
        """Return the escape sequences that reset the changed modes."""
        parts = [b"\x1b[<u" * self._keys, b"\x1b>" if self._keypad else b""]
        parts += [
            b"\x1b[?%s%s" % (number, b"h" if number in _ON_BY_DEFAULT else b"l")
            for number in sorted(self._changed & _MODES_TO_RESET, key=int, reverse=True)
        ]
        return b"".join(parts) + b"\x1b[0m"


class RawMode:
    """A context manager that puts a terminal in raw mode; a no-op for other descriptors."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._before = termios.tcgetattr(descriptor) if os.isatty(descriptor) else None

    def enable(self) -> None:
        """Enable raw mode; also needed after SIGCONT, since the shell has reset the terminal."""
        if self._before is not None:
            tty.setraw(self._descriptor, termios.TCSANOW)

    def __enter__(self) -> Self:
        self.enable()
        return self

    def __exit__(self, *exc: object) -> None:
        if self._before is not None:
            # Discard unread input: it was meant for the guest, not the shell.
            termios.tcsetattr(self._descriptor, termios.TCSAFLUSH, self._before)


def split_at_detach(typed: bytes) -> tuple[bytes, bool]:
    """Return the input before the detach key, and whether that key was pressed."""
    ends = [typed.find(key) for key in (bytes([DETACH_KEY]), *DETACH_SEQUENCES)]
    first = min((end for end in ends if end >= 0), default=-1)
    return (typed, False) if first < 0 else (typed[:first], True)
