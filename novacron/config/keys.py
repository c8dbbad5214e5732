"""The schema as a flat list of keys: describes their types and parses their values from text.

Built from the models on first use, which a boot with default settings avoids.
"""

from __future__ import annotations

import contextlib
import json
import types
from collections.abc import Iterator
from functools import cache, cached_property
from typing import Annotated, Any, Literal, Union, get_args, get_origin

from pydantic import BaseModel
from pydantic.fields import FieldInfo

from novacron.config.paths import expand_path
from novacron.config.provenance import Path
from novacron.config.schema import Settings
from novacron.parsing import text
from novacron.record import Record

PREFIX = "NOVACRON_"

SHORT_VARIABLES = {
    "NOVACRON_NODE_ID": "system.node_id",
    "NOVACRON_DATA_DIR": "system.data_dir",
    "NOVACRON_LOG_LEVEL": "system.log_level",
    "NOVACRON_DWCP_MODE": "dwcp.mode",
    "NOVACRON_LISTEN_ADDRESS": "network.listen_address",
}

RETIRED: dict[str, str] = {"cache.redis.coherency": ""}
"""Keys and sections of earlier releases, each with its replacement or "". They are reported and
ignored, so that an upgrade does not stop a node from starting."""


class ValueType(Record):
    base: str
    """``bool``, ``int``, ``float``, ``str``, ``choice``, ``list`` or ``map``."""
    optional: bool = False
    choices: tuple[str, ...] = ()
    item: ValueType | None = None
    """The shape of a list's members, or a map's values."""
    words: str = ""
    kind: str = ""
    """A unit (``seconds``, ``days``, ``bytes``, ``rate``), or ``path`` or ``reference``."""


class ConfigKey:
    def __init__(self, path: Path, field: FieldInfo) -> None:
        extra = field.json_schema_extra if isinstance(field.json_schema_extra, dict) else {}
        self.path = path
        self.field = field
        self.name = ".".join(path)
        self.variable = PREFIX + "__".join(path).upper()
        self.meaning = field.description or ""
        self._accepted = extra.get("accepted")
        self.reloadable = bool(extra.get("reloadable"))
        self.reference = bool(extra.get("reference"))

    @cached_property
    def shape(self) -> ValueType:
        """The key's type. Described on first use: a boot sets few of the keys."""
        shape = shape_of(self.field.annotation, tuple(self.field.metadata))
        return shape._replace(kind="reference") if self.reference else shape

    @property
    def accepted(self) -> str:
        """The values that the key accepts, in words."""
        return str(self._accepted or self.shape.words)

    @property
    def default(self) -> Any:
        """The key's default value in the schema."""
        return self.field.get_default(call_default_factory=True)


UNIT_HINTS = {
    "seconds": " of seconds (or 90s, 5m)",
    "days": " of days",
    "bytes": " of bytes (or 64MiB)",
    "rate": " of bytes per second (or 10M, 800Mbit)",
}


def _describe_number_range(noun: str, metadata: tuple[Any, ...]) -> str:
    low = high = step = ""
    for item in metadata:
        if (value := getattr(item, "multiple_of", None)) is not None:
            step = f", a multiple of {value}"
        if (value := getattr(item, "ge", None)) is not None:
            low = f"at least {value}"
        elif (value := getattr(item, "gt", None)) is not None:
            low = f"greater than {value}"
        if (value := getattr(item, "le", None)) is not None:
            high = f"at most {value}"
        elif (value := getattr(item, "lt", None)) is not None:
            high = f"less than {value}"
    limits = " and ".join(part for part in (low, high) if part)
    return (f"{noun}, {limits}" if limits else noun) + step


def shape_of(annotation: Any, metadata: tuple[Any, ...] = ()) -> ValueType:
    """Describe the type *annotation* with its constraints *metadata*."""
    kind = next((item for item in metadata if isinstance(item, str)), "")
    origin = get_origin(annotation)
    if origin is Annotated:
        inner, *more = get_args(annotation)
        flattened: list[Any] = []
        for item in more:
            # A Field(...) inside a nested Annotated keeps its constraints in its own metadata.
            flattened.extend(item.metadata if isinstance(item, FieldInfo) else [item])
        return shape_of(inner, (*flattened, *metadata))
    if origin in (Union, types.UnionType):
        inner = next(arg for arg in get_args(annotation) if arg is not type(None))
        shape = shape_of(inner, metadata)
        return shape._replace(optional=True, words=f"{shape.words}, or null")
    if origin is Literal:
        choices = get_args(annotation)
        return ValueType("choice", choices=choices, words="one of " + ", ".join(choices))
    if origin is tuple:
        item = shape_of(get_args(annotation)[0])
        limit = next((m.max_length for m in metadata if hasattr(m, "max_length")), None)
        words = f"a list in brackets, each {item.words}"
        return ValueType(
            "list", item=item, words=f"{words}, at most {limit} of them" if limit else words
        )
    if origin is dict:
        item = shape_of(get_args(annotation)[1])
        return ValueType("map", item=item, words=f"a mapping of names, each to {item.words}")
    if annotation is bool:
        return ValueType("bool", words="true or false")
    if annotation in (int, float):
        noun = ("a whole number" if annotation is int else "a number") + UNIT_HINTS.get(kind, "")
        return ValueType(
            annotation.__name__, words=_describe_number_range(noun, metadata), kind=kind
        )
    pattern = next((m.pattern for m in metadata if getattr(m, "pattern", None)), None)
    return ValueType("str", words=f"text that matches {pattern}" if pattern else "text", kind=kind)


def _iter_schema_keys(model: type[BaseModel], prefix: Path) -> Iterator[ConfigKey]:
    for name, field in model.model_fields.items():
        if isinstance(field.annotation, type) and issubclass(field.annotation, BaseModel):
            yield from _iter_schema_keys(field.annotation, (*prefix, name))
        else:
            yield ConfigKey((*prefix, name), field)


@cache
def all_keys() -> dict[Path, ConfigKey]:
    """Return all configuration keys by path, in schema order."""
    return {key.path: key for key in _iter_schema_keys(Settings, ())}


@cache
def sections() -> set[Path]:
    """Return the paths of all sections, including the empty root path."""
    return {path[:length] for path in all_keys() for length in range(len(path))}


def find(path: Path) -> ConfigKey | None:
    """Return the key at *path*; ``boot.criticality.cache`` finds the map ``boot.criticality``."""
    keys = all_keys()
    if (key := keys.get(path)) is not None:
        return key
    if (key := keys.get(path[:-1])) is not None and key.shape.base == "map":
        return key
    return None


def shape_at(key: ConfigKey, path: Path) -> ValueType:
    """Return the type at *path*: that of the key, or of one value of its map."""
    if len(path) > len(key.path) and key.shape.item is not None:
        return key.shape.item
    return key.shape


def accepted_at(key: ConfigKey, path: Path) -> str:
    """Describe the values accepted at *path*."""
    return key.accepted if path == key.path else shape_at(key, path).words


_TRUE = frozenset({"true", "yes", "on", "1"})
_FALSE = frozenset({"false", "no", "off", "0"})


def coerce_value(value: Any, shape: ValueType) -> Any:
    """Convert a human-friendly value such as ``60s`` or ``64MiB``; leave others to validation."""
    if shape.item is not None and isinstance(value, list | tuple):
        return tuple(coerce_value(item, shape.item) for item in value)
    if shape.item is not None and isinstance(value, dict):
        return {name: coerce_value(item, shape.item) for name, item in value.items()}
    if shape.base == "int" and isinstance(value, float) and value.is_integer():
        return int(value)  # Some programs write every number as a float.
    if shape.base == "choice" and isinstance(value, bool):
        return _match_allowed_choice("true" if value else "false", shape) or value
    if not isinstance(value, str):
        return value
    if shape.base == "list":
        return _parse_list_setting(value.strip(), shape.item or ValueType("str"))
    lowered = value.strip().lower()
    if shape.base == "bool":
        return True if lowered in _TRUE else False if lowered in _FALSE else value
    if shape.base == "choice":
        return _match_allowed_choice(lowered, shape) or value
    if shape.base in ("int", "float"):
        return _parse_number(value, shape)
    return _expand_path(value, shape.kind) if shape.kind in ("path", "reference") else value


def _match_allowed_choice(word: str, shape: ValueType) -> str | None:
    """Return the allowed value that *word* means, treating booleans as on or off; else None."""
    if word not in shape.choices:
        # YAML 1.1, and so many editors, treat on and off as booleans.
        word = "on" if word in _TRUE else "off" if word in _FALSE else word
    return word if word in shape.choices else None


def _parse_number(value: str, shape: ValueType) -> Any:
    """Parse *value* as a number with an optional unit; return it unchanged if that fails."""
    plain = value.strip()
    # int() and float() also accept 1_000 and non-ASCII digits, and are slow on long input.
    if not plain.isascii() or "_" in plain or len(plain) > 40:
        return value
    with contextlib.suppress(ValueError):
        return int(plain) if shape.base == "int" else float(plain)
    found: float | None = None
    match shape.kind:
        case "seconds":
            found = text.parse_duration(plain)
        case "days":
            seconds = text.parse_duration(plain)
            found = None if seconds is None or seconds % 86400 else int(seconds / 86400)
        case "bytes":
            found = text.parse_size(plain)
        case "rate":
            found = text.parse_rate(plain)
    return value if found is None else found


def _expand_path(value: str, kind: str) -> str:
    """Expand ``~`` and ``$NAME`` in a path or ``file:`` reference; unset variables remain."""
    scheme, path = ("", value) if kind == "path" else ("file:", value.removeprefix("file:"))
    if not value.startswith(scheme):
        return value
    return scheme + expand_path(path)


def from_text(value: str, shape: ValueType) -> Any:
    """Parse a variable's or flag's *value* as *shape*; leave an unparsable one to validation."""
    value = text.unquote(value)
    if shape.optional and value in ("", "null"):
        return None
    if shape.base == "map":
        return _parse_map_setting(value, shape.item or ValueType("str"))
    return coerce_value(value, shape)


def _parse_list_setting(value: str, item: ValueType) -> Any:
    if value.startswith("["):
        found = _try_parse_json(value)
        if found is not value:
            return found
        value = _strip_brackets(value)
    return tuple(from_text(part, item) for part in value.split(",") if part.strip())


def _strip_brackets(value: str) -> str:
    """Strip the brackets of a list such as ``[a:1, b:2]``, but not those of an IPv6 address."""
    inner = value[1:-1]
    # A URL with a port has two colons as well.
    if not {",", "[", "/"} & set(inner) and inner.count(":") > 1:
        return value
    depth = 0
    for place, character in enumerate(value):
        depth += (character == "[") - (character == "]")
        if depth == 0:
            return inner if place == len(value) - 1 else value
    return value


def _parse_map_setting(value: str, item: ValueType) -> Any:
    if value.startswith("{"):
        return _try_parse_json(value)
    pairs = [part.strip() for part in value.split(",") if part.strip()]
    if not all("=" in pair for pair in pairs):
        return value
    split = (pair.split("=", 1) for pair in pairs)
    return {name.strip(): from_text(value, item) for name, value in split}


def _try_parse_json(value: str) -> Any:
    try:
        return json.loads(value)
    except (ValueError, RecursionError):
        return value
