"""Reads the three keys that lead a command to its node, without the schema and Pydantic.

Importing those would double a command's time. The shortcut takes only inputs that are known to be
valid: the data directory itself, the running node's copy, and files that this node has validated.
For all others it raises :class:`NeedsSchemaError`, and ``loading`` reads them or reports errors.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from novacron.config import cluster_settings
from novacron.config.paths import expand_path, resolve_data_directory
from novacron.config.provenance import OTHER_VARIABLES, Override
from novacron.data_directory import DataDirectory
from novacron.parsing import text
from novacron.record import Record
from novacron.system import rights

DATA_DIR_VARIABLES = ("NOVACRON_SYSTEM__DATA_DIR", "NOVACRON_DATA_DIR")
_MAX_RUN_FILE_BYTES = 65536


class NeedsSchemaError(Exception):
    """Only the full loader can tell what these inputs mean, or whether they are valid."""


class NodeSettings(Record):
    """The settings that a command needs to call the local node."""

    data: DataDirectory
    tls: str  # api.tls
    ca_certificate: str | None  # security.ca_certificate


def parse_data_dir(value: object) -> DataDirectory:
    """Return the directory for ``system.data_dir`` as given by an option or a variable."""
    if not isinstance(value, str) or (value := text.unquote(value)) in ("", "null"):
        raise NeedsSchemaError
    return resolve_data_directory(_parse_path(value))


def given_data_dir(
    overrides: Sequence[Override], environ: Mapping[str, str]
) -> DataDirectory | None:
    """Return the data directory if an option or variable sets it; they must set nothing else."""
    names = {name for name in environ if name.startswith("NOVACRON_")} - OTHER_VARIABLES
    if len(names) > 1 or not names.issubset(DATA_DIR_VARIABLES):
        raise NeedsSchemaError
    if any(each.key != "system.data_dir" for each in overrides):
        raise NeedsSchemaError
    values = [environ[name] for name in names] + [each.value for each in overrides]
    found = [parse_data_dir(value) for value in values]
    return found[-1] if found else None


def from_copy(copy: Mapping[str, Any], data: DataDirectory) -> NodeSettings:
    """Return the settings in the running node's *copy* of its configuration."""
    return _node_settings(parse_data_dir(str(data.root)), [copy])


class Files:
    """Parsed configuration files, not yet known to be valid."""

    def __init__(self, names: Sequence[str]) -> None:
        """Read the files *names*. Raises ConfigUnreadableError, as the full loader does."""
        self._digests: list[str] = []
        self._documents: list[Any] = []
        for name in names:
            digest, document = _read_file(Path(name).absolute())
            self._digests.append(digest)
            self._documents.append(document)

    def data_directory(self) -> DataDirectory:
        """Return the data directory that the files set, or else the default."""
        return resolve_data_directory(_parse_path(_last(self._documents, "system", "data_dir")))

    def check_validated(self, data: DataDirectory) -> None:
        """Raise NeedsSchemaError unless the node on *data* has booted with exactly these files."""
        if not self._digests:
            return
        try:
            # Root opens nothing in another user's directory, and waits for no pipe.
            if os.stat(data.run).st_uid not in (0, os.geteuid()):
                raise NeedsSchemaError
            flags = os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW
            with open(os.open(data.run / "node.json", flags), "rb") as file:
                validated = json.loads(file.read(_MAX_RUN_FILE_BYTES))["configuration_files"]
        except (OSError, ValueError, KeyError, TypeError, RecursionError):
            raise NeedsSchemaError from None
        if validated != self._digests:
            raise NeedsSchemaError

    def node_settings(self, given: DataDirectory | None) -> NodeSettings:
        """Return the settings of these files, above those of ``cluster init`` or ``join``."""
        data = given or self.data_directory()
        self.check_validated(data)
        if not cluster_settings.exists(data.cluster_settings):
            return _node_settings(data, self._documents)
        _, lowest = _read_file(data.cluster_settings)
        for section, values in lowest.items():
            if not isinstance(values, dict) or not values:
                raise NeedsSchemaError
            if not cluster_settings.KEYS.issuperset(f"{section}.{name}" for name in values):
                raise NeedsSchemaError
        return _node_settings(data, [lowest, *self._documents])


def _read_file(path: Path) -> tuple[str, dict[str, Any]]:
    """Return the SHA-256 and the sections of a configuration file."""
    import hashlib

    from novacron.config.documents import Node, to_python
    from novacron.config.files import parse_file, read_bytes

    with rights.as_reader(path):
        content = read_bytes(path)
        root = parse_file(path, content)
    if not isinstance(root, Node) or not isinstance(root.value, dict | None):
        raise NeedsSchemaError
    return hashlib.sha256(content).hexdigest(), to_python(root) or {}


def _node_settings(data: DataDirectory, documents: Sequence[Mapping[str, Any]]) -> NodeSettings:
    tls = _last(documents, "api", "tls", "auto")
    if isinstance(tls, bool):
        tls = "on" if tls else "off"
    if tls not in ("auto", "on", "off"):
        raise NeedsSchemaError
    return NodeSettings(data, tls, _parse_path(_last(documents, "security", "ca_certificate")))


def _last(
    documents: Sequence[Mapping[str, Any]], section: str, name: str, default: object = None
) -> Any:
    """Return the value of a key in the last of *documents* that sets it."""
    for document in reversed(documents):
        values = document.get(section) or {}
        if not isinstance(values, dict):
            raise NeedsSchemaError
        if name in values:
            return values[name]
    return default


def _parse_path(value: object) -> str | None:
    if value is None:
        return None
    if not isinstance(value, str) or not (path := expand_path(value)).isprintable():
        raise NeedsSchemaError
    if path.startswith("~"):
        raise NeedsSchemaError  # An unknown user's home.
    return path
