"""Lists such as ``vmbr0=lan,vmbr1=dmz``, whose left sides are names at another hypervisor.

Such a name may have spaces, commas and equals signs, and a guest network's has none. So only a comma
after ``=NAME`` ends a pair, and ``\\,`` never does.
"""

from __future__ import annotations

import re

_END_OF_PAIR = re.compile(r"(=\s*[\w.-]+\s*),")


def split_pairs(text: str) -> list[str]:
    return [pair.replace("\\,", ",") for pair in _END_OF_PAIR.sub("\\1\0", text).split("\0")]


def escape_commas(name: str) -> str:
    """Return *name* so that :func:`split_pairs` keeps it whole."""
    return _END_OF_PAIR.sub(r"\1\\,", name.replace("\\,", "\\\\,"))
