"""Parses typed text: encodings, durations, sizes, rates. Invalid gives None or UnicodeDecodeError."""

from __future__ import annotations

import codecs
import re

# Not compiled here: every boot imports this module, and most only need decode().
_NUMBER = r"([0-9]+(?:\.[0-9]*)?|\.[0-9]+)"
_TIME = rf"(?i)\s*{_NUMBER}\s*(ms|s|sec|seconds?|m|min|minutes?|h|hours?|d|days?)(?![a-z])"
_SECONDS = {"s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}
_SIZE = rf"(?i){_NUMBER}\s*(?:([kmgt])i?b?|b)"
_RATE = rf"{_NUMBER}\s*([kKMGT]?)(i?)(B|bit)?(?:/s)?"
_POWERS = {"": 0, "k": 1, "m": 2, "g": 3, "t": 4}
_BOMS = (
    # The mark of UTF-32 begins with that of UTF-16.
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)


def decode(data: bytes) -> str:
    """Decode UTF-8, UTF-16 or UTF-32 without its byte order mark. Raises UnicodeDecodeError."""
    return data.decode(_detect_text_encoding(data))


def as_utf8(data: bytes) -> bytes:
    """Convert *data* to UTF-8 without a byte order mark; unchanged if its encoding is unknown."""
    try:
        return decode(data).encode()
    except UnicodeError:
        return data


def _detect_text_encoding(data: bytes) -> str:
    for mark, encoding in _BOMS:
        if data.startswith(mark):
            return encoding
    # Without a mark, assume that the first character is ASCII.
    if len(data) > 1 and len(data) % 2 == 0 and (data[0] == 0) != (data[1] == 0):
        return "utf-16-be" if data[0] == 0 else "utf-16-le"
    return "utf-8-sig"


def unquote(text: str) -> str:
    """Strip surrounding white space and quotes, as left in environment files."""
    text = text.strip()
    whole = text[:1] in ("'", '"') and text.find(text[0], 1) == len(text) - 1
    return text[1:-1] if whole else text


def parse_duration(text: str) -> float | None:
    """Parse ``250ms``, ``90s``, ``12h``, ``30d`` or ``1h30m`` into seconds; a unit is required."""
    total, end = 0.0, 0
    while match := re.match(_TIME, text[end:]):
        number, unit = match.groups()
        total += float(number) * (0.001 if unit.lower() == "ms" else _SECONDS[unit[0].lower()])
        end += match.end()
    return total if end and not text[end:].strip() else None


def parse_size(text: str) -> int | None:
    """Parse ``2G``, ``2GB``, ``1.5 GiB`` or ``512b`` into bytes, base 1024; a unit is required."""
    match = re.fullmatch(_SIZE, text.strip())
    if match is None:
        return None
    number, power = match.groups()
    unit: int = 1024 ** _POWERS[(power or "").lower()]
    return round(float(number) * unit)


def parse_rate(text: str) -> int | None:
    """Parse ``500``, ``10M`` (base 1000), ``64MiB/s`` or ``800Mbit`` into bytes per second."""
    match = re.fullmatch(_RATE, text.strip())
    if match is None:
        return None
    number, power, binary, unit = match.groups()
    if binary and not power:
        return None
    base = 1024 if binary else 1000
    return int(float(number) * base ** _POWERS[power.lower()] / (8 if unit == "bit" else 1))


def format_size(size: int) -> str:
    """Format a byte count in binary units, such as 1.5 GiB."""
    if size < 1024:
        return f"{size} bytes"
    value, unit = size / 1024, "KiB"
    for larger in ("MiB", "GiB", "TiB"):
        if value >= 1024:
            value, unit = value / 1024, larger
    return f"{value:.4g} {unit}"


def format_span(seconds: float) -> str:
    """Format an interval or an age in its two largest units, such as 5 min or 1 d 2 h."""
    left, parts = max(0, round(seconds)), list[str]()
    for unit, size in (("d", 86400), ("h", 3600), ("min", 60), ("s", 1)):
        count, left = divmod(left, size)
        if count or parts:
            parts.append(f"{count} {unit}" if count else "")
    return " ".join(filter(None, parts[:2])) or "0 s"


def format_count(number: int, noun: str) -> str:
    """Format a number with a noun whose plural ends in s, such as 1 file or 2 files."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"
