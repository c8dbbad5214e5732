"""A guest's file names, which are any bytes, as text in the API, in headers and in zip files. Pure."""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import unquote_to_bytes

from novacron.vm.errors import VmInvalidError
from novacron.vm.file_reader.entries import MAX_NAME_BYTES, FilePath, is_name

ROOT_NAME: Final = b"files"
"""What a volume's top folder is called in an archive."""

_UNPRINTABLE: Final = "\0-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\udc80-\udcff"
"""Controls, also those that reverse the direction of text, and bytes that are not UTF-8."""
_ESCAPED: Final = re.compile(f"[%{_UNPRINTABLE}]")
_UNPORTABLE: Final = re.compile(f'[{_UNPRINTABLE}\\\\:*?"<>|]|[. ]\\Z|%(?=[0-9A-Fa-f]{{2}})')
"""Windows drops a last dot or space, so to it ``.. `` is the parent folder.

A ``%`` that looks like an escape is escaped too, or ``a%3Ab`` would get the name of ``a:b``.
"""


def _as_percent(match: re.Match[str]) -> str:
    return "".join(f"%{byte:02X}" for byte in match[0].encode(errors="surrogateescape"))


def escape(name: bytes) -> str:
    """Return *name* as printable text, from which ``unquote_to_bytes`` restores it."""
    return _ESCAPED.sub(_as_percent, name.decode(errors="surrogateescape"))


def portable(name: bytes) -> str:
    """Return *name* as one file name on every system. Most names stay as they are."""
    return _UNPORTABLE.sub(_as_percent, name.decode(errors="surrogateescape"))


def parse_path(text: str) -> FilePath:
    """Raises VmInvalidError."""
    parts = (part.encode(errors="surrogatepass") for part in text.split("/") if part)
    path = tuple(map(unquote_to_bytes, parts))
    if all(map(is_name, path)):
        return path
    raise VmInvalidError(
        f"invalid path {format_path(path)[:200]}",
        why=f"a name in it is `.` or `..`, contains %2F or %00, or has over {MAX_NAME_BYTES} bytes",
        remedy="join the names of a listing with /",
    )


def format_path(path: FilePath) -> str:
    return "/" + "/".join(map(escape, path))
