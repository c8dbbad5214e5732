"""Text that people paste or save with whatever editor they have."""

from __future__ import annotations

from novacron.text import decode
from novacron.vm.errors import VmInvalidError


def read_text(data: bytes | str, what: str) -> str:
    """*data* without byte order mark, with plain line ends, from UTF-8 or Windows' UTF-16.

    *what* is done with it, as in "use the user data".

    Raises:
      VmInvalidError: it is in another encoding, or no text.
    """
    if isinstance(data, str):
        text = data
    else:
        try:
            text = decode(data)
        except UnicodeDecodeError:
            raise VmInvalidError(
                f"cannot {what}",
                why="it is neither UTF-8 nor UTF-16",
                remedy="save it as UTF-8",
            ) from None
    text = text.removeprefix("\ufeff").replace("\r\n", "\n").replace("\r", "\n")
    if "\0" in text:
        raise VmInvalidError(
            f"cannot {what}", why="it is no text", remedy="give a text file, saved as UTF-8"
        )
    return text
