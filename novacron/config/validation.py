"""Validates values against the schema, and rewords Pydantic's errors.

Each key of each layer is validated separately, so validators are built only for keys in use, and
an invalid value is reported even if a higher layer overrides it.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from functools import cache
from typing import Annotated, Any, TypeVar, cast

from pydantic import TypeAdapter, ValidationError

from novacron.config import keys
from novacron.config.errors import ConfigInvalidError, ConfigProblem
from novacron.config.layers import Layer, Layers
from novacron.config.loaded import LoadedConfiguration, digest_of
from novacron.config.provenance import Path
from novacron.config.rules import check_rules
from novacron.config.schema import Settings
from novacron.config.section import Section

S = TypeVar("S", bound=Section)


def build_configuration(layers: Layers, profile: Layer) -> LoadedConfiguration:
    """Validate and merge *layers* on top of *profile*, or raise ConfigInvalidError."""
    problems = layers.problems + [one for layer in layers.stack for one in validate_layer(layer)]
    merged, warnings = layers.merged(profile), tuple(layers.warnings())
    if not problems:
        settings = _build_section(Settings, _nest_by_section(merged))
        problems = check_rules(settings, merged)
    if problems:
        raise ConfigInvalidError([*problems, *warnings])
    return LoadedConfiguration(
        settings, digest_of(settings), entries=merged, warnings=warnings, inputs=None
    )


def _nest_by_section(layer: Layer) -> dict[str, dict[str, Any]]:
    """Convert *layer* to nested dicts; an invalid scalar in place of a map hides its entries."""
    tree: dict[str, Any] = {}
    for path, entry in sorted(layer.items(), key=lambda item: -len(item[0])):
        where = tree
        for name in path[:-1]:
            where = where.setdefault(name, {})
        where[path[-1]] = entry.value
    return tree


def _subsection(section: type[Section], name: str) -> type[Section] | None:
    kind = section.model_fields[name].annotation
    return kind if isinstance(kind, type) and issubclass(kind, Section) else None


@cache
def _validator(section: type[Section], name: str) -> Callable[[Any], Any]:
    field = section.model_fields[name]
    kind: Any = Annotated[field.annotation, *field.metadata] if field.metadata else field.annotation
    return TypeAdapter(kind, config=section.model_config).validate_python


def _build_section(section: type[S], values: dict[str, Any]) -> S:
    """Return *section* with these *values*, which :func:`validate_layer` has accepted."""
    fields: dict[str, Any] = {}
    for name, value in values.items():
        inner = _subsection(section, name)
        fields[name] = _build_section(inner, value) if inner else _validator(section, name)(value)
    return cast("S", section.model_construct(**fields))


def _check_section(
    section: type[Section], values: dict[str, Any], where: Path, layer: Layer
) -> Iterator[ConfigProblem]:
    for name, value in values.items():
        key = (*where, name)
        if inner := _subsection(section, name):
            yield from _check_section(inner, value, key, layer)
            continue
        try:
            _validator(section, name)(value)
        except ValidationError as error:
            for item in error.errors(include_url=False, include_context=False):
                yield _convert_error((*key, *map(str, item["loc"])), item["type"], layer)
        except (OverflowError, RecursionError) as error:
            for path, entry in layer.items():
                if path[: len(key)] == key:
                    yield ConfigProblem(".".join(path), entry.source, f"cannot be used: {error}")


def validate_layer(layer: Layer) -> list[ConfigProblem]:
    """Return all errors in the values of *layer*."""
    problems = _check_section(Settings, _nest_by_section(layer), (), layer)
    return sorted(set(problems), key=lambda problem: (problem.source, problem.key))


def _convert_error(location: Path, kind: str, layer: Layer) -> ConfigProblem:
    """Convert a Pydantic error to a Problem; *location* may be deeper than the layer's entries."""
    path = location
    while path and path not in layer:
        path = path[:-1]
    if not path:
        # Pydantic cannot represent this name; fall back to its map or section.
        path = next(path for path in layer if path[:2] == location[:2] or path[0] == location[0])
    entry = layer[path]
    key = keys.find(path)
    assert key is not None
    accepted = keys.accepted_at(key, path)
    if key.reference:
        found = "the value is not a reference (it is not shown, in case it is the secret itself)"
    elif len(location) > len(path) and location[-1].isdecimal():
        found = f"item {int(location[-1]) + 1} is invalid"
    elif kind.endswith("_type") or kind in ("int_from_float",):
        found = f"{format_value(entry.value)} is {_describe_value_type(entry.value)}"
    else:
        found = f"{format_value(entry.value)} is not accepted"
    return ConfigProblem(".".join(path), entry.source, found, accepted)


def _describe_value_type(value: Any) -> str:
    if value is None:
        return "empty"
    if isinstance(value, bool):
        return "a boolean"
    if isinstance(value, int | float):
        return "a number"
    if isinstance(value, str):
        return "text"
    return "a mapping" if isinstance(value, dict) else "a list"


def format_value(value: Any) -> str:
    """Format *value* for an error message: short and on one line."""
    text = json.dumps(value, ensure_ascii=False, default=repr)
    # A variable may contain bytes that are not valid UTF-8.
    text = text.encode("utf-8", "backslashreplace").decode("utf-8")
    return text if len(text) <= 60 else text[:57] + "..."
