"""A guest's file names: as the API writes them, as bytes, and as a terminal may show them."""

from __future__ import annotations

import re
from collections.abc import Iterable
from urllib.parse import unquote_to_bytes

_ESCAPED_IN_API = re.compile("[%\x00-\x1f\x7f-\x9f\udc80-\udcff]")


def _bytes_of(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


def from_api(name: str) -> str:
    """Return a name of the API as Python's file functions take it."""
    return unquote_to_bytes(name).decode(errors="surrogateescape")


def api_path(names: Iterable[str]) -> str:
    """Return the API's path of the *names* below a volume's root."""

    def escape(found: re.Match[str]) -> str:
        return "".join(f"%{byte:02X}" for byte in _bytes_of(found[0]))

    return "/" + "/".join(_ESCAPED_IN_API.sub(escape, name) for name in names)


def shown(text: str, keep: str = "") -> str:
    r"""Return *text* with ``\xNN`` for each byte of what is neither printable nor in *keep*."""
    if text.isprintable():
        return text
    return "".join(
        one
        if one.isprintable() or one in keep
        else "".join(f"\\x{byte:02x}" for byte in _bytes_of(one))
        for one in text
    )


def is_plain_name(name: str) -> bool:
    """Return whether *name* means an entry of a folder, and nothing above or below it."""
    return name not in ("", ".", "..") and "/" not in name and "\0" not in name
