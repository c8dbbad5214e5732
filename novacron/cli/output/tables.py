"""Plain-text tables, fitted to the terminal's width but never truncated in a pipe."""

from __future__ import annotations

import json
import shutil
import sys
import textwrap
from collections.abc import Mapping, Sequence
from typing import Any

from novacron.cli.times import format_time, parse_timestamp
from novacron.system.locales import is_printable


def cell(value: Any) -> str:
    """Format *value* as one line of text that is safe to print on a terminal."""
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, float):
        return f"{value:.3f}".rstrip("0").rstrip(".")
    if isinstance(value, list | tuple):
        return ", ".join(cell(item) for item in value) or "-"
    if isinstance(value, Mapping):
        return ", ".join(f"{name}={cell(item)}" for name, item in value.items()) or "-"
    # Data from a node reaches the terminal, so replace control characters.
    text = str(value)
    return "".join(c if is_printable(c) else "\ufffd" for c in text) or "-"


def table(
    columns: Sequence[str],
    rows: Sequence[Sequence[Any]],
    *,
    optional: Sequence[str] = (),
    wrap_last: bool = False,
) -> str:
    """Format *rows* as a table with the headings *columns*.

    On a narrow terminal the *optional* columns are dropped, in that order, and long cells are
    truncated; with *wrap_last* the last column wraps instead.
    """
    shown = [[column.upper().replace("_", " ") for column in columns]]
    shown += [
        [cell(_localize_time(column, value)) for column, value in zip(columns, row, strict=True)]
        for row in rows
    ]
    widths = [max(len(row[index]) for row in shown) for index in range(len(columns))]
    room = terminal_width()
    if room is not None:
        widths = _fit_widths(columns, widths, room, optional)
    lines = []
    for row in shown:
        visible = [(text, width) for text, width in zip(row, widths, strict=True) if width]
        below: list[str] = []
        if wrap_last and len(visible[-1][0]) > visible[-1][1]:
            text, width = visible[-1]
            first, *below = textwrap.wrap(text, width)
            visible[-1] = first, width
        lines.append(
            "  ".join(_truncate_with_ellipsis(text, width).ljust(width) for text, width in visible)
        )
        start = sum(width + 2 for _, width in visible[:-1])
        lines += [" " * start + text for text in below]
    return "\n".join(line.rstrip() for line in lines)


def terminal_width() -> int | None:
    """Return the terminal's width in columns, or None if standard output is not a terminal."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else None


_READABLE_CELL_CHARS = 20  # Optional columns are dropped before cells get narrower than this.

_MIN_CELL_CHARS = 8


def _fit_widths(
    columns: Sequence[str], widths: Sequence[int], room: int, optional: Sequence[str]
) -> list[int]:
    """Shrink the column *widths* to fit *room*; a dropped column gets 0."""
    found = list(widths)
    drop_order = [columns.index(name) for name in optional]
    drop_order += [index for index in range(len(columns) - 1, 0, -1) if index not in drop_order]

    def excess_table_width() -> int:
        """Return by how many characters the table is wider than the terminal."""
        visible = [width for width in found if width]
        return sum(visible) + 2 * (len(visible) - 1) - room

    # The first column identifies the row, so it is truncated last.
    for enough, leaving in (
        (_READABLE_CELL_CHARS, drop_order[: len(optional)]),
        (_MIN_CELL_CHARS, drop_order[len(optional) :]),
    ):
        for index in (None, *leaving):
            if index is not None:
                found[index] = 0
            spare = sum(max(0, width - enough) for width in found[1:])
            if spare >= excess_table_width():
                while excess_table_width() > 0:
                    found[found.index(max(found[1:]), 1)] -= 1
                return found
    found[0] = min(found[0], room)
    return found


def _truncate_with_ellipsis(text: str, width: int) -> str:
    if len(text) <= width:
        return text
    # The end of a path is more informative than its start.
    return f"…{text[1 - width :]}" if text[0] == "/" and width > 1 else f"{text[: width - 1]}…"


_TIME_FIELDS = frozenset(
    (
        "backup",
        "created",
        "expires",
        "issued",
        "made",
        "not_after",
        "not_before",
        "recorded",
        "time",
        "valid_until",
    )
)


def _localize_time(name: str, value: Any) -> Any:
    """Format *value* in local time if *name* is a time field; otherwise return it unchanged."""
    if name not in _TIME_FIELDS and not name.endswith("_at"):
        return value
    at = value if isinstance(value, float) else parse_timestamp(value)
    return value if at is None else format_time(at, precise=name == "time")


def pairs(values: Mapping[str, Any], indent: int = 0) -> str:
    """Format *values* as ``name: value`` lines, indenting nested ones and wrapping on a terminal."""
    width = max((len(name) for name in values), default=0)
    room = terminal_width()
    lines = []
    pad = " " * indent
    for name, value in values.items():
        if isinstance(value, Mapping) and value:
            lines += [f"{pad}{name}:", pairs(value, indent + 2)]
        elif isinstance(value, list) and value and all(isinstance(i, Mapping) for i in value):
            lines.append(f"{pad}{name}:")
            for item in value:
                first, _, rest = pairs(item, indent + 4).partition("\n")
                lines.append(f"{pad}  - {first.strip()}" + (f"\n{rest}" if rest else ""))
        else:
            start = f"{pad}{name + ':':<{width + 1}} "
            text = cell(_localize_time(name, value))
            if (
                room is not None
                and len(start) + len(text) > room >= len(start) + _READABLE_CELL_CHARS
            ):
                text = f"\n{' ' * len(start)}".join(
                    textwrap.wrap(
                        text, room - len(start), break_long_words=False, break_on_hyphens=False
                    )
                )
            lines.append(start + text)
    return "\n".join(lines)


def as_json(value: Any) -> str:
    """Serialize *value* as indented JSON text for printing."""
    text = json.dumps(value, indent=2, ensure_ascii=False, default=str)
    # JSON is UTF-8, so undecodable bytes of a file name are written as escaped surrogates.
    return text.encode(errors="backslashreplace").decode()
