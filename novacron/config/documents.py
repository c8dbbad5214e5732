"""Configuration files as trees of values that know their line.

Both readers build the same tree and hold the same limits: YAML (from libyaml's events, so that an
alias is a reference we count and not a bomb that has gone off) and JSON.

The scalars of YAML are those of its 1.2 core schema, not of 1.1: ``off`` is a word (``api.tls: off``
means what it says), ``12:30`` and ``0123`` are not numbers in base 60 and 8, ``1e3`` is a number.
"""

from __future__ import annotations

import json
import re
from itertools import takewhile
from typing import Any

from novacron.record import Record

MAX_FILE_BYTES = 1024 * 1024
"""The default file is 20 KiB; a file fifty times that is not a configuration."""
MAX_DEPTH = 32
"""The schema is four deep. Bounds the recursion over the tree."""
MAX_NODES = 50_000
"""Counted with aliases followed: ten lines of nested aliases name 10^9 nodes."""


class Node(Record):
    """A value and where it begins."""

    value: Any
    """A dict of text to :class:`Node`, a list of :class:`Node`, or a scalar."""
    line: int
    column: int


class DocumentError(Exception):
    """A file that is not what it should be, at a place."""

    def __init__(self, message: str, line: int = 0, column: int = 0) -> None:
        super().__init__(message)
        self.message = message
        self.line = line
        self.column = column


def excerpt(text: str, line: int, column: int) -> str:
    """Line *line* of *text* and a caret below *column*, both from 1."""
    lines = text.split("\n")
    if not 0 < line <= len(lines):
        return ""
    shown = lines[line - 1].replace("\t", " ").rstrip("\r")
    start = max(0, column - 61)
    cut = shown[start : start + 100]
    gutter = f"  {line} | "
    return f"{gutter}{cut}\n{' ' * (len(gutter) + min(max(0, column - 1 - start), 100))}^"


def plain(node: Node) -> Any:
    """The value of *node* without places."""
    if isinstance(node.value, dict):
        return {name: plain(child) for name, child in node.value.items()}
    if isinstance(node.value, list):
        return [plain(child) for child in node.value]
    return node.value


def height(node: Node) -> int:
    """Levels below and including *node*."""
    if isinstance(node.value, dict):
        return 1 + max(map(height, node.value.values()), default=0)
    if isinstance(node.value, list):
        return 1 + max(map(height, node.value), default=0)
    return 1


class Builder:
    """Puts a tree together and holds the limits, for either reader."""

    def __init__(self) -> None:
        self.nodes = 0

    def count(self, amount: int, line: int, column: int) -> None:
        self.nodes += amount
        if self.nodes > MAX_NODES:
            raise DocumentError(
                f"more than {MAX_NODES} values (aliases count each time)", line, column
            )

    @staticmethod
    def check_depth(depth: int, line: int, column: int) -> None:
        if depth > MAX_DEPTH:
            raise DocumentError(f"nested deeper than {MAX_DEPTH} levels", line, column)

    @staticmethod
    def text(value: str, line: int, column: int) -> str:
        r"""*value* with surrogate pairs joined: JSON writes U+10000 as ``\ud800\udc00``.

        Raises:
          DocumentError: half a pair is no character; nothing could write it out again.
        """
        if value.isascii():
            return value
        try:
            return value.encode("utf-16", "surrogatepass").decode("utf-16")
        except UnicodeDecodeError:
            raise DocumentError("half a surrogate pair is no character", line, column) from None

    @staticmethod
    def add(mapping: dict[str, Node], name: Any, key: Node, value: Node) -> None:
        """Put *value* under *name*, at the place of its *key*.

        Raises:
          DocumentError: the name is there already, or is not text.
        """
        if not isinstance(name, str):
            raise DocumentError(
                f"a key must be text, not {name!r}; put it in quotes", key.line, key.column
            )
        if name in mapping:
            raise DocumentError(
                f"{name!r} is there twice, first in line {mapping[name].line}",
                key.line,
                key.column,
            )
        mapping[name] = Node(value.value, key.line, key.column)


_JSON_FAULTS = {
    "Expecting property name enclosed in double quotes": "a key in double quotes is expected here; "
    "is there a comma too many before it?",
    "Expecting ':' delimiter": "a colon is expected after the key",
    "Expecting ',' delimiter": "a comma or a closing brace or bracket is expected here",
    "Expecting value": "a JSON value is expected here",
    "Extra data": "there is more after the end of the JSON value",
}


def parse_json(text: str) -> Node:
    """Read a JSON text. The standard library judges the syntax but keeps no places, so the tree is
    built from the tokens of the text that it has accepted.

    Raises:
      DocumentError: it is not JSON, names a key twice, or is beyond the limits.
    """
    if not text.strip(" \t\r\n"):
        return Node(None, 1, 1)
    try:
        json.loads(text, parse_int=str)
    except json.JSONDecodeError as error:
        message = _JSON_FAULTS.get(error.msg) or error.msg.lower().removesuffix(" at")
        if text.startswith(("/", "#"), error.pos):
            message = (
                "JSON has no comments; a file whose name ends in .yaml may have them, after a #"
            )
        elif not text[: error.pos].strip():
            message += "; YAML belongs in a file whose name ends in .yaml"
        raise DocumentError(message, error.lineno, error.colno) from None
    except RecursionError:
        raise DocumentError(f"nested deeper than {MAX_DEPTH} levels") from None
    builder = Builder()
    tokens = (
        Node(match[0], number, match.start() + 1)
        for number, line in enumerate(text.split("\n"), 1)
        for match in re.finditer(r'"(?:[^"\\]|\\.)*+"|[][{}]|[-+.\w]+', line)
    )

    def node(token: Node, depth: int) -> Node:
        word, *place = token
        builder.count(1, *place)
        builder.check_depth(depth, *place)
        if word in ("NaN", "Infinity", "-Infinity"):
            raise DocumentError(_JSON_FAULTS["Expecting value"], *place)
        if len(word) > 40 and word.lstrip("-").isdigit():
            raise DocumentError("a number of more than 40 digits", *place)
        members = takewhile(lambda member: member.value not in ("]", "}"), tokens)
        value: Any = {}
        if word == "{":
            for key in members:
                builder.add(value, node(key, depth).value, key, node(next(tokens), depth + 1))
        elif word == "[":
            value = [node(member, depth + 1) for member in members]
        else:
            value = json.loads(word)
        return Node(builder.text(value, *place) if isinstance(value, str) else value, *place)

    return node(next(tokens), 1)
