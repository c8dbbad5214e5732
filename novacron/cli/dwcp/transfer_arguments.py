"""Parses transfer arguments: NODE:PATH, local paths, rates and codecs."""

from __future__ import annotations

import argparse
import os
import re

from novacron.errors import ApiError, InvalidError
from novacron.parsing.text import parse_rate as text_as_rate
from novacron.system.locales import is_utf8

_CODEC = re.compile(r"(auto|off|lz4|zstd)(?::(-?[0-9]{1,2}))?")
_MAX_BYTES_PER_SECOND = 2**63 - 1


class TransferArgumentError(ApiError, InvalidError):
    code = "cli.argument"


def split_target(text: str) -> tuple[str, str]:
    """Split ``NODE:PATH`` into node and path; raise TransferArgumentError without a node.

    The node ends at the first colon, or at the second if a port number is between them. An IPv6
    address is in brackets. An empty path means the first transfer directory.
    """
    if text.startswith("["):
        host, bracket, rest = text.partition("]")
        node, colon = host + bracket, rest[:1] if bracket and len(host) > 1 else ""
        rest = rest[1:]
    else:
        node, colon, rest = text.partition(":")
    if colon != ":" or not node:
        raise TransferArgumentError(
            f"no node given in {text!r}",
            why="expected NODE:PATH",
            remedy="use a form such as node-2:/srv/images/ or 192.0.2.11:7401:in/; `novacron peers` lists the nodes",
        )
    port, colon, path = rest.partition(":")
    if colon and port.isascii() and port.isdigit():
        return f"{node}:{port}", path or "./"
    return node, rest or "./"


def split_sources(texts: list[str]) -> tuple[str, list[str]]:
    """Split ``NODE:PATH`` arguments into their common node and the paths; reject several nodes."""
    split = [split_target(text) for text in texts]
    nodes = {node for node, _ in split}
    if len(nodes) > 1:
        raise TransferArgumentError(
            "cannot receive from several nodes at once",
            why=f"the sources are on {' and '.join(sorted(nodes))}",
            remedy="run one command for each node",
        )
    return nodes.pop(), [path for _, path in split]


def local_path(text: str) -> str:
    """Make the local path *text* absolute, since the node has another working directory.

    The last component is not resolved, so that the node sees whether it is a symbolic link, and a
    trailing ``/`` is kept. A path without a final name (``.``, ``..``, ``a/.``) ends in ``/.``,
    which means the directory's contents to a sender and the target directory to a receiver.
    """
    if not text:
        raise TransferArgumentError(
            "invalid path", why="the path is empty", remedy="use . for the current directory"
        )
    directory, name = os.path.split(text.rstrip("/") or "/")
    if name in ("", ".", ".."):
        return os.path.realpath(text).rstrip("/") + "/."
    path = os.path.join(os.path.realpath(directory or "."), name)
    return path + "/" if text.endswith("/") else path


def require_utf8(path: str, remedy: str) -> str:
    """Return *path* if it is valid UTF-8; raise TransferArgumentError otherwise."""
    if not is_utf8(path):
        raise TransferArgumentError(
            f"cannot pass the path {path} to a node",
            why="the path is not valid UTF-8",
            remedy=remedy,
        )
    return path


def parse_rate(text: str) -> int:
    """Parse ``10M``, ``1.5GiB/s``, ``800Mbit`` or ``none`` into bytes per second."""
    if text in ("none", "0"):
        return 0
    value = text_as_rate(text)
    if value is not None and 1 <= value <= _MAX_BYTES_PER_SECOND:
        return value
    raise argparse.ArgumentTypeError(
        "expected 500k, 10M, 1.5G (bytes per second, decimal), 64MiB (binary), 800Mbit, or none"
    )


def parse_codec(text: str) -> str:
    """Validate a codec argument: ``auto``, ``off``, ``lz4``, ``zstd`` or ``zstd:LEVEL``."""
    match = _CODEC.fullmatch(text)
    if match is not None:
        name, level = match.groups()
        if level is None or (name == "zstd" and -7 <= int(level) <= 19):
            return text
    raise argparse.ArgumentTypeError("expected auto, off, lz4, zstd, or zstd:LEVEL from -7 to 19")
