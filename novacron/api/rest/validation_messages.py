"""Converts Pydantic validation errors to messages for the caller."""

from __future__ import annotations

import difflib
import re
from collections.abc import Mapping
from typing import Any

from pydantic import BaseModel

from novacron.parsing.project_names import PROJECT_PATTERN
from novacron.vm.settings import FULL_NAME_PATTERN, NAME_PATTERN

_UNITS = {"": 1, "K": 2**10, "M": 2**20, "G": 2**30, "T": 2**40}
_SIZE = re.compile(r"\s*(\d{1,9}(?:\.\d{1,9})?)\s*([KMGT]?)(?:i?B)?\s*", re.IGNORECASE)

_PATTERN_MESSAGES = {
    NAME_PATTERN: "must be up to 63 letters, digits, - and dots, and start and end with a letter or digit",
    FULL_NAME_PATTERN: "must be up to 63 letters, digits, - and dots, and start and end with a letter or digit; PROJECT_ may precede it",
    PROJECT_PATTERN: "must be up to 32 lower-case letters, digits and -, and start and end with a letter or digit",
    r"^[A-Za-z0-9._-]+$": "must contain only letters, digits, -, _ and dots",
    r"^(started|agent|tcp:[0-9]{1,5})$": "must be one of started, agent, tcp:PORT",
    r"^(vm|image|task|node)(,(vm|image|task|node)){0,3}$": "must be one of vm, image, task, node, or a comma-separated list of them",
    r"^https?://.+": "must start with http:// or https://",
    "^[0-9a-f]{64}$": "must be 64 hexadecimal digits (0-9, a-f)",
    "^[0-9a-fA-F]{64}$": "must be 64 hexadecimal digits (0-9, a-f)",
}

_LIST_OF_ALTERNATIVES = re.compile(r"\^\(([a-z]+(?:\|[a-z]+)+)\)\$")

_KINDS = {
    "int": "an integer",
    "float": "a number",
    "bool": "true or false",
    "string": "a string",
    "tuple": "a list",
    "model": "an object",
}


def format_error(record: type[BaseModel], error: Mapping[str, Any]) -> str:
    """Format a Pydantic validation error, without quoting the input, which may be a secret."""
    kind: str = error["type"]
    context = error.get("ctx", {})
    field = str(error["loc"][-1]) if error["loc"] else ""
    if kind == "missing":
        return _missing_field_message(record, error["loc"])
    if kind == "extra_forbidden":
        return _unknown_field_message(record, error["loc"])
    if kind == "string_pattern_mismatch":
        pattern = context["pattern"]
        if choices := _LIST_OF_ALTERNATIVES.fullmatch(pattern):
            return f"must be one of {choices[1].replace('|', ', ')}"
        return _PATTERN_MESSAGES.get(pattern, f"must match {pattern}")
    if kind == "literal_error":
        return f"must be one of {context['expected']}".replace("'", "").replace(" or ", ", ")
    if kind in ("greater_than_equal", "greater_than", "less_than_equal", "less_than"):
        return _out_of_range_message(kind, field, context)
    if kind in ("string_too_long", "string_too_short", "too_long", "too_short"):
        return _invalid_length_message(kind, context)
    expected, _, fault = kind.partition("_")
    if fault in ("type", "parsing", "from_float", "attributes_type") and expected in _KINDS:
        return f"must be {_KINDS[expected]}{_bytes_hint(field, error.get('input'))}"
    return str(error["msg"])


def _bytes_hint(field: str, value: object) -> str:
    """Return a hint for a byte field that converts an input such as ``2G`` to a number."""
    if not field.endswith("bytes"):
        return ""
    if isinstance(value, str) and (found := _SIZE.fullmatch(value)):
        size = int(float(found[1]) * _UNITS[found[2].upper()])
        return f" of bytes: {size}"
    return " of bytes"


def _out_of_range_message(kind: str, field: str, context: Mapping[str, Any]) -> str:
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
    return f"must be {words[kind]} {shown}{unit}"


def _invalid_length_message(kind: str, context: Mapping[str, Any]) -> str:
    least, most = context.get("min_length"), context.get("max_length")
    of = "characters" if kind.startswith("string") else "entries"
    if kind.endswith("long"):
        return f"must have at most {most} {of}"
    return "must not be empty" if least == 1 else f"must have at least {least} {of}"


def _missing_field_message(record: type[BaseModel], place: tuple[str | int, ...]) -> str:
    field = _parent_record(record, place).model_fields.get(str(place[-1]))
    described = f": {field.description}" if field is not None and field.description else ""
    return f"required field is missing{described}".rstrip(".")


def _unknown_field_message(record: type[BaseModel], place: tuple[str | int, ...]) -> str:
    known = list(_parent_record(record, place).model_fields)
    if near := closest_name(str(place[-1]), known):
        return f"unknown field; did you mean {near}?"
    return f"unknown field; valid fields: {', '.join(known)}" if known else "no fields are accepted"


def closest_name(name: str, known: list[str]) -> str | None:
    """Return the name in *known* that is most similar to *name*, if any."""
    lower = name.lower().replace("-", "_")
    for one in known:
        # Match `memory` to memory_bytes, which edit distance alone would miss.
        if one.startswith(f"{lower}_") or lower.startswith(f"{one}_"):
            return one
    return next(iter(difflib.get_close_matches(lower, known, 1)), None)


def _parent_record(record: type[BaseModel], place: tuple[str | int, ...]) -> type[BaseModel]:
    """Return the record that contains, or would contain, the field at *place*."""
    holder = record
    for part in place[:-1]:
        field = holder.model_fields.get(str(part))
        if field is None:
            continue
        inner = _find_model_in_annotation(field.annotation, BaseModel)
        if inner is not None:
            holder = inner
    return holder


def _find_model_in_annotation(annotation: Any, base: type[BaseModel]) -> type[BaseModel] | None:
    """Return the first Pydantic model class within a type annotation, or None."""
    if isinstance(annotation, type) and issubclass(annotation, base):
        return annotation
    for argument in getattr(annotation, "__args__", ()):
        found = _find_model_in_annotation(argument, base)
        if found is not None:
            return found
    return None
