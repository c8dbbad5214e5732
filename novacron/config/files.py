"""Reads configuration files, checking size, encoding and format, and locates errors."""

from __future__ import annotations

import hashlib
import re
from pathlib import Path

from novacron.config import documents
from novacron.config.documents import MAX_FILE_BYTES, DocumentError, Node
from novacron.config.errors import ConfigProblem, ConfigUnreadableError
from novacron.config.provenance import Source
from novacron.durable import dangling_link
from novacron.parsing.text import decode


def read_bytes(path: Path) -> bytes:
    """Read a configuration file; raise ConfigUnreadableError if it is unreadable or too large."""
    try:
        with path.open("rb") as file:
            data = file.read(MAX_FILE_BYTES + 1)
    except FileNotFoundError as exc:
        raise ConfigUnreadableError(
            f"cannot read the configuration file {path}",
            why=dangling_link(path) or "the file does not exist",
            remedy="correct the path given with --config or NOVACRON_CONFIG",
        ) from exc
    except IsADirectoryError as exc:
        raise ConfigUnreadableError(
            f"cannot read the configuration file {path}",
            why="the path is a directory",
            remedy="specify a YAML or JSON file",
        ) from exc
    except PermissionError as exc:
        raise ConfigUnreadableError(
            f"cannot read the configuration file {path}",
            why="permission denied",
            remedy="make the file and its parent directories readable by the current user",
        ) from exc
    except OSError as exc:
        raise ConfigUnreadableError(
            f"cannot read the configuration file {path}",
            why=exc.strerror or str(exc),
            remedy="make the file readable",
        ) from exc
    if len(data) > MAX_FILE_BYTES:
        raise ConfigUnreadableError(
            f"cannot use the configuration file {path}",
            why=f"the file is larger than {MAX_FILE_BYTES} bytes",
            remedy="check that the path is correct",
        )
    return data


def digest_of_file(path: Path) -> str:
    """Return the hex SHA-256 of the file *path*. Raises like :func:`read_bytes`."""
    return hashlib.sha256(read_bytes(path)).hexdigest()


def parse_file(path: Path, data: bytes) -> Node | ConfigProblem:
    """Parse the content *data* of *path*: as JSON if its name ends in .json, otherwise as YAML."""
    source = Source("file", str(path))
    try:
        # Text copied from a web page may contain non-breaking spaces.
        text = decode(data).replace("\N{NO-BREAK SPACE}", " ")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        message = "the file is neither UTF-8 nor UTF-16; save it as UTF-8"
        return ConfigProblem("", source._replace(line=line), message)
    try:
        root = _parse_json_or_yaml(path, text)
        if not isinstance(root.value, dict | None) and _guess_format(text):
            raise DocumentError("")
    except DocumentError as error:
        if other := _guess_format(text):
            message = (
                f"this is {other}, but the configuration must be YAML or JSON; write it like this:"
            )
            return ConfigProblem("", source, message, excerpt="    api:\n      port: 7400")
        kind = "JSON" if path.suffix.lower() == ".json" else "YAML"
        place = f" (line {error.line}, column {error.column})" if error.line else ""
        return ConfigProblem(
            "",
            source._replace(line=error.line, column=error.column),
            f"{kind}: {error.message}{place}",
            excerpt=documents.excerpt(text, error.line, error.column),
        )
    return root


def _guess_format(text: str) -> str:
    """Guess the format of a file that is neither YAML nor JSON from its first significant line."""
    lines = (line.strip() for line in text.splitlines())
    first = next((line for line in lines if line and line[0] not in "#;"), "")
    if re.fullmatch(r"\[+[\w.\"' -]+\]+\s*([#;].*)?", first) or re.match(r"[\w.\"'-]+\s+=", first):
        return "a TOML or INI file"
    if re.match(r"(export\s+)?\w+=", first):
        return "a shell or systemd environment file"
    return ""


def _parse_json_or_yaml(path: Path, text: str) -> Node:
    if path.suffix.lower() == ".json":
        return documents.parse_json(text)
    from novacron.config.yaml_document import parse_yaml

    return parse_yaml(text)
