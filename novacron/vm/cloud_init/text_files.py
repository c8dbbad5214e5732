"""Decoding of text that users paste or save with any editor."""

from __future__ import annotations

from novacron.parsing.text import decode
from novacron.vm.errors import VmInvalidError


def read_text(data: bytes | str, what: str) -> str:
    """Decode UTF-8 or UTF-16 text, strip the byte order mark and normalise line endings.

    Raises VmInvalidError ("cannot *what*"): *data* is binary or in another encoding.
    """
    if isinstance(data, str):
        text = data
    else:
        try:
            text = decode(data)
        except UnicodeDecodeError:
            raise VmInvalidError(
                f"cannot {what}",
                why="the text is neither UTF-8 nor UTF-16",
                remedy="save it as UTF-8",
            ) from None
    text = text.removeprefix("\ufeff").replace("\r\n", "\n").replace("\r", "\n")
    if "\0" in text:
        raise VmInvalidError(
            f"cannot {what}", why="the data is binary", remedy="pass a UTF-8 text file"
        )
    return text
