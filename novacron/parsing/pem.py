"""PEM as mail programs, editors and ``cat`` leave it."""

from __future__ import annotations

import re

_BLOCK = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----([A-Za-z0-9+/=\s]*)-----END \1-----")
_LINE_CHARS = 64


def tidy(text: str) -> str:
    """Return *text* in ASCII, with each block laid out as OpenSSL and ``ssl`` need it.

    That mends indentation, blank lines, lost line ends, and comments in other scripts.
    """

    def lay_out(block: re.Match[str]) -> str:
        body = "".join(block[2].split())
        lines = [body[at : at + _LINE_CHARS] for at in range(0, len(body), _LINE_CHARS)]
        begins_line = text[block.start() - 1 : block.start()] in ("", "\n")
        ends_line = text[block.end() : block.end() + 1] in ("", "\n")
        lines = [f"-----BEGIN {block[1]}-----", *lines, f"-----END {block[1]}-----"]
        return "\n" * (not begins_line) + "\n".join(lines) + "\n" * (not ends_line)

    return _BLOCK.sub(lay_out, text).encode("ascii", "replace").decode()
