"""Pydantic's validation errors as sentences for the caller."""

from __future__ import annotations

import difflib
import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from novacron.vm.spec import NAME_PATTERN

if TYPE_CHECKING:
    from pydantic import BaseModel

_UNITS = {"": 1, "K": 2**10, "M": 2**20, "G": 2**30, "T": 2**40}
_SIZE = re.compile(r"\s*(\d{1,9}(?:\.\d{1,9})?)\s*([KMGT]?)(?:i?B)?\s*", re.IGNORECASE)

_PATTERNS = {
    NAME_PATTERN: "a name has letters, digits, - and dots, up to 63, and begins and ends with a "
    "letter or digit",
    r"^[A-Za-z0-9._-]+$": "a name or id has letters, digits, -, _ and dots",
    r"^(started|agent|tcp:[0-9]{1,5})$": "it is one of started, agent, tcp:PORT",
    r"^(vm|image|task|node)(,(vm|image|task|node)){0,3}$": "it is one of vm, image, task, node, "
    "or several with commas between",
    r"^https?://.+": "it begins with http:// or https://",
    "^[0-9a-f]{64}$": "it has 64 digits, 0 to 9 and a to f",
    "^[0-9a-fA-F]{64}$": "it has 64 digits, 0 to 9 and a to f",
}
"""Patterns of the requests' records, in words."""

_CHOICES = re.compile(r"\^\(([a-z]+(?:\|[a-z]+)+)\)\$")
"""The pattern of a text that is one of a few."""

_KINDS = {
    "int": "a whole number",
    "float": "a number",
    "bool": "true or false",
    "string": "a text",
    "tuple": "a list",
    "model": "an object",
}


def message(record: type[BaseModel], error: Mapping[str, Any]) -> str:
    """One sentence about *error*, as Pydantic's ``errors()`` has it, of a *record*. The input is never
    quoted: it may be a secret."""
    kind: str = error["type"]
    context = error.get("ctx", {})
    field = str(error["loc"][-1]) if error["loc"] else ""
    if kind == "missing":
        return _missing(record, error["loc"])
    if kind == "extra_forbidden":
        return _unknown(record, error["loc"])
    if kind == "string_pattern_mismatch":
        pattern = context["pattern"]
        if choices := _CHOICES.fullmatch(pattern):
            return f"it is one of {choices[1].replace('|', ', ')}"
        return _PATTERNS.get(pattern, f"it does not match {pattern}")
    if kind == "literal_error":
        return f"it is one of {context['expected']}".replace("'", "").replace(" or ", ", ")
    if kind in ("greater_than_equal", "greater_than", "less_than_equal", "less_than"):
        return _bound(kind, field, context)
    if kind in ("string_too_long", "string_too_short", "too_long", "too_short"):
        return _length(kind, context)
    wanted, _, fault = kind.partition("_")
    if fault in ("type", "parsing", "from_float", "attributes_type") and wanted in _KINDS:
        return f"it is {_KINDS[wanted]}{_size(field, error.get('input'))}"
    return str(error["msg"])


def _size(field: str, given: object) -> str:
    """For ``2G`` where bytes are wanted: how many those are."""
    if not field.endswith("bytes"):
        return ""
    if isinstance(given, str) and (found := _SIZE.fullmatch(given)):
        size = int(float(found[1]) * _UNITS[found[2].upper()])
        return f" of bytes: {size}"
    return " of bytes"


def _bound(kind: str, field: str, context: Mapping[str, Any]) -> str:
    [bound] = context.values()
    words = {
        "greater_than_equal": "at least",
        "greater_than": "more than",
        "less_than_equal": "at most",
        "less_than": "less than",
    }
    shown = f"{bound:g}" if isinstance(bound, float) else str(bound)
    unit = " bytes" if field.endswith("bytes") else ""
    if unit and bound and bound % 2**20 == 0 and bound < 2**40:
        unit += f" ({bound // 2**20} MiB)"
    return f"it is {words[kind]} {shown}{unit}"


def _length(kind: str, context: Mapping[str, Any]) -> str:
    least, most = context.get("min_length"), context.get("max_length")
    of = "characters" if kind.startswith("string") else "entries"
    if kind.endswith("long"):
        return f"it has at most {most} {of}"
    return "it is empty" if least == 1 else f"it has at least {least} {of}"


def _missing(record: type[BaseModel], place: tuple[str | int, ...]) -> str:
    field = _holder(record, place).model_fields.get(str(place[-1]))
    described = f": {field.description}" if field is not None and field.description else ""
    return f"it is missing{described}".rstrip(".")


def _unknown(record: type[BaseModel], place: tuple[str | int, ...]) -> str:
    known = list(_holder(record, place).model_fields)
    if near := nearest(str(place[-1]), known):
        return f"there is no such field; did you mean {near}?"
    return f"there is no such field; there are {', '.join(known)}" if known else "nothing is taken"


def nearest(name: str, known: list[str]) -> str | None:
    """The name in *known* that is most like *name*."""
    lower = name.lower().replace("-", "_")
    for one in known:
        # `memory` for memory_bytes, which the letters alone would not tell from a typing error.
        if one.startswith(f"{lower}_") or lower.startswith(f"{one}_"):
            return one
    return next(iter(difflib.get_close_matches(lower, known, 1)), None)


def _holder(record: type[BaseModel], place: tuple[str | int, ...]) -> type[BaseModel]:
    """The record that the last part of *place* is, or would be, a field of."""
    from pydantic import BaseModel

    holder = record
    for part in place[:-1]:
        field = holder.model_fields.get(str(part))
        if field is None:
            continue
        inner = _record_in(field.annotation, BaseModel)
        if inner is not None:
            holder = inner
    return holder


def _record_in(annotation: Any, base: type[BaseModel]) -> type[BaseModel] | None:
    if isinstance(annotation, type) and issubclass(annotation, base):
        return annotation
    for argument in getattr(annotation, "__args__", ()):
        found = _record_in(argument, base)
        if found is not None:
            return found
    return None
