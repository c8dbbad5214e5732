"""File names are bytes, whatever the locale.

Python decodes file names, arguments and variables by the locale, so a command and its node would mean
different bytes by the same text. Each process therefore runs with UTF-8 as its file system encoding;
a byte that is not UTF-8 is then a surrogate in a string, and becomes that byte again on the way out.
The locale still decides about text that people type, and about what a terminal shows.
"""

from __future__ import annotations

import codecs
import locale
import os
import sys
from io import TextIOWrapper

_ERRORS = "novacron.file_name"

typed_encoding = "utf-8"  # of the caller's locale; the admin service sets it for each caller


def ensure_utf8_mode() -> None:
    """Re-execute in Python's UTF-8 mode unless the locale is UTF-8. Call first in a process."""
    if "utf8" in sys._xoptions:
        set_up_output(locale.getencoding())
    elif sys.getfilesystemencoding() != "utf-8":
        os.execv(sys.executable, [sys.executable, "-X", "utf8", *sys.orig_argv[1:]])
    else:
        set_up_output("utf-8")


def set_up_output(encoding: str) -> None:
    """Configure stdout and stderr: raw file name bytes for a pipe, *encoding* for a terminal."""
    global typed_encoding
    typed_encoding = encoding
    codecs.register_error(_ERRORS, _handle_unencodable)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):
            shown_in = encoding if stream.isatty() else "utf-8"
            chosen = os.environ.get("PYTHONIOENCODING")
            stream.reconfigure(encoding=None if chosen else shown_in, errors=_ERRORS)


def existing_path(path: str) -> str:
    """Return *path*, or its locale-encoded form from earlier releases if only that exists."""
    if path.isascii() or os.path.lexists(path):
        return path
    try:
        spelled = path.encode(locale.getencoding(), "surrogateescape")
    except UnicodeError:
        return path
    return os.fsdecode(spelled) if os.path.lexists(spelled) else path


def is_utf8(name: str) -> bool:
    """Return whether *name* is valid UTF-8, and so can be sent as JSON."""
    return not any("\ud800" <= character <= "\udfff" for character in name)


def is_printable(character: str) -> bool:
    """Return whether a character, or an escaped file name byte, is safe to print."""
    return character.isprintable() or "\udca0" <= character <= "\udcff"


def escape_file_name(name: str) -> str:
    r"""Return *name* as text, with ``\xfc`` for a byte that is not UTF-8."""
    return name.encode(errors="surrogateescape").decode(errors="backslashreplace")


def decode_argument(argument: str) -> str:
    """Decode a text argument from the caller's locale. Raises ValueError if it is invalid."""
    if is_utf8(argument):
        return argument
    try:
        return argument.encode(errors="surrogateescape").decode(typed_encoding)
    except UnicodeError:
        raise ValueError(f"not valid text in this locale's encoding, {typed_encoding}") from None


def _handle_unencodable(error: UnicodeError) -> tuple[bytes, int]:
    """Codec error handler: write a file name's raw byte, or ``?`` for another character."""
    assert isinstance(error, UnicodeEncodeError)
    character = error.object[error.start]
    is_byte = "\udc80" <= character <= "\udcff"
    return bytes([ord(character) & 0xFF]) if is_byte else b"?", error.start + 1
