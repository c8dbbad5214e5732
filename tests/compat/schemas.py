"""Whether a JSON Schema takes everything that an earlier one took."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

Schema = dict[str, Any]

_LOWER = ("minimum", "minLength", "minItems")
_UPPER = ("maximum", "maxLength", "maxItems")
_KEPT = ("type", "enum", "pattern", "required", "multipleOf", "const", *_LOWER, *_UPPER)
_EXCLUSIVE = ("exclusiveMinimum", "exclusiveMaximum")


def plain(schema: Mapping[str, Any], definitions: Mapping[str, Any]) -> Schema:
    """*schema* with its references resolved, and without what only people read."""
    if "$ref" in schema:
        schema = definitions[schema["$ref"].rpartition("/")[2]] | {
            key: value for key, value in schema.items() if key != "$ref"
        }
    found: Schema = {key: schema[key] for key in (*_KEPT, *_EXCLUSIVE) if key in schema}
    if "default" in schema:
        found["default"] = schema["default"]
    if "anyOf" in schema:
        found["anyOf"] = [plain(one, definitions) for one in schema["anyOf"]]
    for key in ("items", "additionalProperties"):
        if isinstance(schema.get(key), dict):
            found[key] = plain(schema[key], definitions)
    if "properties" in schema:
        found["properties"] = {
            name: plain(member, definitions) for name, member in schema["properties"].items()
        }
    return found


def narrower(recorded: Schema, today: Schema) -> Iterator[str]:
    """What *recorded* took and *today* does not, a clause each. Both are plain."""
    if "default" in recorded and recorded["default"] != today.get("default"):
        yield f"has the default {today.get('default')!r} instead of {recorded['default']!r}"
    choices = recorded.get("anyOf", [recorded])
    taken = today.get("anyOf", [today])
    if len(choices) == len(taken) == 1:
        yield from _narrower(choices[0], taken[0])
        return
    for choice in choices:
        faults = [list(_narrower(choice, one)) for one in taken]
        if all(faults):
            yield min(faults, key=len)[0]


def _narrower(recorded: Schema, today: Schema) -> Iterator[str]:
    taken = _types(today)
    if "number" in taken:
        taken.append("integer")
    if taken and (lost := [one for one in _types(recorded) or ["any type"] if one not in taken]):
        yield f"no longer takes {' or '.join(lost)}"
        return
    if "enum" in recorded:
        yield from (
            f"no longer takes {one!r}" for one in recorded["enum"] if not _takes(today, one)
        )
        return
    if "enum" in today:
        yield f"takes only {today['enum']}"
    if "pattern" in today and not _covers(today["pattern"], recorded.get("pattern")):
        yield f"takes only {today['pattern']!r} instead of {recorded.get('pattern', 'any text')!r}"
    yield from _bounds(recorded, today)
    for key in ("items", "additionalProperties"):
        if key in recorded:
            yield from narrower(recorded[key], today.get(key, {}))
    for name, member in recorded.get("properties", {}).items():
        if name not in today.get("properties", {}):
            yield f"no longer takes the member {name}"
            continue
        for fault in narrower(member, today["properties"][name]):
            yield f"{fault} in the member {name}"
    for name in today.get("required", ()):
        if name not in recorded.get("required", ()):
            yield f"now needs the member {name}"


def _types(schema: Schema) -> list[str]:
    found = schema.get("type", [])
    return [found] if isinstance(found, str) else [*found]


def _bounds(recorded: Schema, today: Schema) -> Iterator[str]:
    for key in ("exclusiveMinimum", *_LOWER):
        if key in today and _lowest(recorded, key) < (today[key], key == "exclusiveMinimum"):
            yield f"takes only a {key} of {today[key]}"
    for key in ("exclusiveMaximum", *_UPPER):
        if key in today and _highest(recorded, key) < (-today[key], key == "exclusiveMaximum"):
            yield f"takes only a {key} of {today[key]}"
    if "multipleOf" in today and recorded.get("multipleOf", 1) % today["multipleOf"]:
        yield f"takes only multiples of {today['multipleOf']}"


def _lowest(schema: Schema, key: str) -> tuple[float, bool]:
    """The smallest value, and whether it is itself left out."""
    names = ("minimum", "exclusiveMinimum") if key.endswith("inimum") else (key,)
    found = [(schema[name], name == "exclusiveMinimum") for name in names if name in schema]
    return max(found, default=(-float("inf"), False))


def _highest(schema: Schema, key: str) -> tuple[float, bool]:
    """The same of the largest, negative: so the two compare alike."""
    names = ("maximum", "exclusiveMaximum") if key.endswith("aximum") else (key,)
    found = [(-schema[name], name == "exclusiveMaximum") for name in names if name in schema]
    return max(found, default=(-float("inf"), False))


def _takes(schema: Schema, value: Any) -> bool:
    if "enum" in schema:
        return value in schema["enum"]
    return "pattern" not in schema or re.search(schema["pattern"], str(value)) is not None


@cache
def _covers(today: str, recorded: str | None) -> bool:
    """Whether *today* matches what *recorded* did, by examples: a pattern may well be wider."""
    if recorded is None or today == recorded:
        return today == recorded

    @settings(database=None, derandomize=True, deadline=None, max_examples=200)
    @given(st.from_regex(recorded, fullmatch=True))
    def matches(text: str) -> None:
        assert re.search(today, text)

    try:
        matches()
    except AssertionError:
        return False
    return True
