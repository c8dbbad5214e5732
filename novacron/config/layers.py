"""The layers that make up a configuration, each a set of entries by key.

Lowest first: defaults, the network mode's profile, the cluster settings, files in the order given,
environment variables, the command line. Layers check only names; values are validated later.
"""

from __future__ import annotations

import hashlib
import json
import pathlib
from collections.abc import Iterable, Mapping
from typing import Any

from novacron.config import keys
from novacron.config.documents import Node, to_python
from novacron.config.errors import ConfigProblem, closest_match
from novacron.config.profiles import PROFILES
from novacron.config.provenance import OTHER_VARIABLES, Entry, Override, Path, Source
from novacron.pacing import cluster_size, timeouts

Layer = dict[Path, Entry]


class Layers:
    """A stack of configuration layers, and the errors in their key names."""

    def __init__(self) -> None:
        self.stack: list[Layer] = []
        self.problems: list[ConfigProblem] = []
        self._ignored: list[ConfigProblem] = []
        self._unknown_variables: list[ConfigProblem] = []

    def add_file(self, path: pathlib.Path) -> str:
        """Add a file as a layer and return its SHA-256. Raises ConfigUnreadableError."""
        from novacron.config.files import parse_file, read_bytes

        data = read_bytes(path)
        root = parse_file(path, data)
        self.stack.append({})
        if isinstance(root, ConfigProblem):
            self.problems.append(root)
        elif isinstance(root.value, dict):
            self._add_settings_from_tree(root, (), Source("file", str(path)))
        elif root.value is not None:
            message = (
                "a mapping of sections is expected, such as “api:” with its keys indented below it"
            )
            self.problems.append(ConfigProblem("", Source("file", str(path), root.line), message))
        return hashlib.sha256(data).hexdigest()

    def add_copy(self, values: Mapping[str, Any], name: str) -> None:
        """Add a node's stored configuration, possibly of another release, as a layer."""
        self.stack.append({})
        self._add_settings_from_tree(_value_to_document_tree(values), (), Source("restored", name))

    def add_environment(self, environ: Mapping[str, str], *, warn: bool = True) -> None:
        """Add the ``NOVACRON_…`` variables as a layer; unknown ones (Kubernetes sets some) warn."""
        self.stack.append({})
        if warn and timeouts.parse_factor(environ.get(timeouts.VARIABLE, "")) is None:
            expected = f"a number from 1 to {timeouts.MAX_FACTOR:g}"
            self._ignored.append(_invalid_variable_warning(timeouts.VARIABLE, expected))
        if warn and environ.get(cluster_size.VARIABLE, "").strip() not in cluster_size.VALUES:
            self._ignored.append(_invalid_variable_warning(cluster_size.VARIABLE, "0 or 1"))
        names = {name for name in environ if name.startswith(keys.PREFIX)} - OTHER_VARIABLES
        # Short names first, so that long names can be checked against them.
        for name in sorted(names, key=lambda name: (name not in keys.SHORT_VARIABLES, name)):
            source, path = Source("environment", name), tuple(_split_key(name))
            key = keys.find(path)
            if key is None or not all(path):
                if warn:
                    self._unknown_variables.append(_unknown_env_var_warning(name, source))
                continue
            value = keys.from_text(environ[name], keys.shape_at(key, path))
            before = self.stack[-1].get(path)
            if before is not None and before.value != value:
                message = f"differs from {before.source}, which sets the same key"
                self.problems.append(
                    ConfigProblem(".".join(path), source, message, "one of the two variables")
                )
            self._set_entry(key, path, value, source)

    def add_overrides(self, overrides: Mapping[str, Any] | Iterable[Override]) -> None:
        """Add the command line. A later flag wins over an earlier one."""
        self.stack.append({})
        if isinstance(overrides, Mapping):
            overrides = [Override(key, value) for key, value in overrides.items()]
        for name, value, flag in overrides:
            source, path = Source("command line", flag), tuple(name.split("."))
            if key := keys.find(path):
                if isinstance(value, str):
                    value = keys.from_text(value, keys.shape_at(key, path))
                self._set_entry(key, path, value, source)
            elif path in keys.sections():
                self.problems.append(ConfigProblem(name, source, "is a section", "one of its keys"))
            else:
                self._report_unknown_key(path, source)

    def profile(self) -> Layer:
        """Return the profile of the configured network mode as a layer."""
        entry = self.merged({}).get(("dwcp", "mode"))
        source = Source("profile", str(entry.value) if entry else "auto")
        values = PROFILES.get(source.name, {})
        return {tuple(name.split(".")): Entry(value, source) for name, value in values.items()}

    def merged(self, below: Layer) -> Layer:
        """Merge all layers into one, on top of *below*."""
        merged = dict(below)
        for layer in self.stack:
            for path, entry in layer.items():
                merged.pop(path, None)  # Keeps the dict in order of precedence.
                merged[path] = entry
        return merged

    def warnings(self) -> list[ConfigProblem]:
        """Return warnings for ignored keys and variables, except those used as ``env:NAME``."""
        entries = self.merged({}).items()
        named = [
            entry.value for path, entry in entries if (key := keys.find(path)) and key.reference
        ]
        unused = [one for one in self._unknown_variables if f"env:{one.source.name}" not in named]
        return self._ignored + unused

    def _add_settings_from_tree(self, node: Node, prefix: Path, source: Source) -> None:
        """Add the keys of a parsed configuration file to the top layer; report unknown ones."""
        for name, child in node.value.items():
            path = (*prefix, name)
            place = source._replace(line=child.line, column=child.column)
            key = keys.find(path)
            is_map = key is not None and path == key.path and key.shape.base == "map"
            if isinstance(child.value, dict) and (is_map or path in keys.sections()):
                self._add_settings_from_tree(child, path, source)
            elif key is not None:
                self._set_entry(key, path, to_python(child), place)
            elif path not in keys.sections():
                meant = (*prefix, *_split_key(name))
                if len(meant) > len(path) and keys.find(meant) is not None:
                    self.problems.append(_dotted_key_problem(meant, path, child, place))
                else:
                    self._report_unknown_key(meant, place)
            elif child.value is not None:
                accepted = "a mapping of its keys"
                if isinstance(child.value, str) and ":" in child.value:
                    accepted += ", with a space after each colon"
                self.problems.append(ConfigProblem(".".join(path), place, "is a section", accepted))

    def _set_entry(self, key: keys.ConfigKey, path: Path, value: Any, source: Source) -> None:
        """Set *value* in the top layer; maps entry by entry, so that layers merge by name."""
        value = keys.coerce_value(value, keys.shape_at(key, path))
        if path == key.path and key.shape.base == "map" and isinstance(value, dict | None):
            for name, item in (value or {}).items():
                self.stack[-1][(*path, name)] = Entry(item, source)
        else:
            self.stack[-1][path] = Entry(value, source)

    def _report_unknown_key(self, path: Path, source: Source) -> None:
        """Report an unknown key: a warning if it is from another release, otherwise an error."""
        name = ".".join(path)
        if name in keys.RETIRED or source.layer == "restored":
            message = "unknown key in this release, ignored"
            self._ignored.append(
                ConfigProblem(name, source, message, nearest=keys.RETIRED.get(name, ""))
            )
        else:
            self.problems.append(unknown_key(path, source))


def _value_to_document_tree(value: Any) -> Node:
    """Wrap a plain value in the tree nodes that parsed configuration files use."""
    if isinstance(value, Mapping):
        value = {str(key): _value_to_document_tree(item) for key, item in value.items()}
    elif isinstance(value, list | tuple):
        value = [_value_to_document_tree(item) for item in value]
    return Node(value, 0, 0)


def _split_key(name: str) -> list[str]:
    """Split a dotted key or a variable name such as ``NOVACRON_API__PORT`` into its parts."""
    if name.startswith(keys.PREFIX):
        short = keys.SHORT_VARIABLES.get(name)
        return short.split(".") if short else name[len(keys.PREFIX) :].lower().split("__")
    return name.split(".")


def _dotted_key_problem(meant: Path, written: Path, node: Node, place: Source) -> ConfigProblem:
    """Return the error for a dotted key in a file, showing how to nest it instead."""
    key = keys.find(meant)
    value = to_python(node)
    if isinstance(value, dict | list) or (key is not None and key.reference):
        value = "…"  # Too long to repeat, or a secret by mistake.
    text = json.dumps(value, ensure_ascii=False)
    if place.name.lower().endswith(".json"):
        for name in reversed(meant):
            text = f'{{"{name}": {text}}}'
        lines = [text]
    else:
        lines = [f"{'  ' * depth}{name}:" for depth, name in enumerate(meant)]
        lines[-1] += f" {value if isinstance(value, str) else text}"
    return ConfigProblem(
        ".".join(written),
        place,
        "keys must be nested in a file, not joined in one name; write it like this:",
        excerpt="\n".join(f"    {line}" for line in lines),
    )


def unknown_key(path: Path, source: Source) -> ConfigProblem:
    """Return the error for a key that is not in the schema, with the closest match."""
    name = ".".join(path)
    siblings = [key.path for key in keys.all_keys().values()]
    siblings += [section for section in keys.sections() if section]
    here = [p[-1] for p in siblings if p[:-1] == path[:-1]]
    guess = closest_match(path[-1], here)
    if guess:
        guess = ".".join((*path[:-1], guess))
    else:
        guess = closest_match(name, (".".join(p) for p in siblings))
        if not guess:
            # The right key in the wrong section is the other common mistake.
            guess = next((".".join(p) for p in siblings if p[-1] == path[-1]), "")
    return ConfigProblem(name, source, "unknown key", nearest=guess)


def _invalid_variable_warning(name: str, expected: str) -> ConfigProblem:
    source = Source("environment", name)
    return ConfigProblem("", source, "the value is invalid and is ignored", expected)


def _unknown_env_var_warning(name: str, source: Source) -> ConfigProblem:
    known = [key.variable for key in keys.all_keys().values()] + list(keys.SHORT_VARIABLES)
    return ConfigProblem(
        "",
        source,
        "the variable matches no configuration key and is ignored",
        nearest=closest_match(name, known),
    )
