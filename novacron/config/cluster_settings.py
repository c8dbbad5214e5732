"""The settings file that ``novacron cluster init`` and ``cluster join`` write. It is in the data
directory and has lower precedence than the operator's configuration."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from novacron.config.errors import ConfigProblem
from novacron.system import rights

if TYPE_CHECKING:
    from novacron.config.layers import Layers

KEYS: Final = frozenset(
    {
        "system.name",
        "api.listen_address",
        "api.tls",
        "network.listen_address",
        "network.advertise_address",
        "network.second_address",
        "network.seeds",
    }
)
"""Only these: the node's user can write the file, so root must not take paths from it."""

SECOND_ADDRESS: Final = "network.second_address"
"""The running node writes this one, for ``novacron node address``."""


def exists(path: Path) -> bool:
    """Return whether the settings file exists and is visible to the current user."""
    with rights.as_reader(path):
        return os.path.exists(path)


def add_lowest_layer(layers: Layers, path: Path) -> None:
    """Add the file *path* as the lowest of *layers*. Raises ConfigUnreadableError."""
    with rights.as_reader(path):
        layers.add_file(path)
    layer = layers.stack.pop()
    for key, entry in layer.items():
        if (name := ".".join(key)) not in KEYS:
            message = "belongs in the configuration file, not in the cluster's settings"
            layers.problems.append(ConfigProblem(name, entry.source, message))
    layers.stack.insert(0, layer)


def encode(values: Mapping[str, Any]) -> bytes:
    """Encode *values*, keyed by dotted name, as the content of the settings file."""
    sections: dict[str, dict[str, Any]] = {}
    for key, value in values.items():
        section, _, name = key.partition(".")
        sections.setdefault(section, {})[name] = value
    return f"{json.dumps(sections, indent=2)}\n".encode()


def decode(content: bytes | None) -> dict[str, Any]:
    """Return the values that :func:`encode` was given; none for a missing or corrupt file."""
    try:
        sections = json.loads(content or b"{}").items()
        return {f"{one}.{name}": value for one, keys in sections for name, value in keys.items()}
    except (ValueError, AttributeError):
        return {}
