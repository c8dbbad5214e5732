"""File names are bytes, whatever the locale.

Python decodes file names, arguments and variables by the locale, so a command and its node would mean
different bytes by the same text. Each process therefore runs with UTF-8 as its file system encoding;
a byte that is not UTF-8 is then a surrogate in a string, and becomes that byte again on the way out.
The locale still decides about text that people type, and about what a terminal shows.
"""

from __future__ import annotations

import codecs
import os
import sys
from io import TextIOWrapper

_ERRORS = "novacron.file_name"

typed_encoding = "utf-8"
"""Of the locale of whoever typed the command; the admin service sets it to its caller's."""


def adapt() -> None:
    """Call first in a process: in a locale that is not UTF-8 it starts anew in Python's UTF-8 mode."""
    if "utf8" in sys._xoptions:
        import locale

        set_up_output(locale.getencoding())
    elif sys.getfilesystemencoding() != "utf-8":
        os.execv(sys.executable, [sys.executable, "-X", "utf8", *sys.orig_argv[1:]])
    else:
        set_up_output("utf-8")


def set_up_output(encoding: str) -> None:
    """Serve a caller whose locale has *encoding*. Like ``ls``, a pipe gets a name's exact bytes and a
    terminal what it can show."""
    global typed_encoding
    typed_encoding = encoding
    codecs.register_error(_ERRORS, _unencodable)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):
            shown_in = encoding if stream.isatty() else "utf-8"
            chosen = os.environ.get("PYTHONIOENCODING")
            stream.reconfigure(encoding=None if chosen else shown_in, errors=_ERRORS)


def existing_path(path: str) -> str:
    """*path* from a configuration file. Earlier releases spelled it in the locale's encoding: a file or
    directory that exists only in that spelling is the one that is meant."""
    if path.isascii() or os.path.lexists(path):
        return path
    import locale

    try:
        spelled = path.encode(locale.getencoding(), "surrogateescape")
    except UnicodeError:
        return path
    return os.fsdecode(spelled) if os.path.lexists(spelled) else path


def is_utf8(name: str) -> bool:
    """Whether *name* can stand in JSON for a node, or in a message between nodes."""
    return not any("\ud800" <= character <= "\udfff" for character in name)


def is_printable(character: str) -> bool:
    """As :meth:`str.isprintable`, and the bytes of a file name that steer no terminal."""
    return character.isprintable() or "\udca0" <= character <= "\udcff"


def escaped(name: str) -> str:
    r"""*name* as text, with ``\xfc`` for a byte that is not UTF-8."""
    return name.encode(errors="surrogateescape").decode(errors="backslashreplace")


def typed_text(argument: str) -> str:
    """An argument that is text and no file name. Raises ValueError: it is in no known encoding."""
    if is_utf8(argument):
        return argument
    try:
        return argument.encode(errors="surrogateescape").decode(typed_encoding)
    except UnicodeError:
        raise ValueError(f"it is not text in this locale's encoding, {typed_encoding}") from None


def _unencodable(error: UnicodeError) -> tuple[bytes, int]:
    assert isinstance(error, UnicodeEncodeError)
    character = error.object[error.start]
    is_byte = "\udc80" <= character <= "\udcff"
    return bytes([ord(character) & 0xFF]) if is_byte else b"?", error.start + 1
