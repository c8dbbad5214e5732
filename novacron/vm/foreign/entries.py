"""Lists of the elements of a descriptor that an import does not call lost, each with its reason.

An entry is a path in lower case, in which ``*`` stands for any part of a name, ``N`` for a number,
``{a,b}`` for alternative names and a leading ``**/`` for any parents:

- ``path`` is the element with all that it contains;
- ``path=value`` is the element only with that value, and without its children;
- ``path?child=value`` is the element with all that it contains, if its child has that value.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from functools import cached_property

_NAME_SYNTAX = {"**/": "(?:.*/)?", "*": "[^/=]*", "N": "[0-9]+", "{": "(?:", ",": "|", "}": ")"}
_VALUE_SYNTAX = _NAME_SYNTAX | {"*": ".*"}
_MAX_VALUE_CHARACTERS = 300


class Meaningless:
    """Each of *lists* has, under a sentence that says why nobody misses them, some entries."""

    def __init__(self, *lists: Mapping[str, str]) -> None:
        self._entries: list[str] = []
        for reason, entries in (pair for one in lists for pair in one.items()):
            if not re.fullmatch(r"\S+( \S+){2,}\.", reason):
                raise ValueError(f"{entries.split()[0]} is called meaningless without a reason")
            self._entries += entries.split()

    def has(self, path: str, peek: Callable[[str], str]) -> bool:
        """Return whether the whole element is listed. *peek* returns the value of a child."""
        return bool(self._whole.fullmatch(path)) or any(
            paths.fullmatch(path) and values.fullmatch(peek(child))
            for paths, child, values in self._conditional
        )

    def has_value(self, path: str, value: str) -> bool:
        return bool(self._valued.fullmatch(f"{path}={value[:_MAX_VALUE_CHARACTERS].lower()}"))

    def leads_through(self, path: str) -> bool:
        return bool(self._parents.fullmatch(path))

    @cached_property
    def _whole(self) -> re.Pattern[str]:
        return _any_of(_translate(one) for one in self._entries if "=" not in one)

    @cached_property
    def _valued(self) -> re.Pattern[str]:
        pairs = (one.split("=") for one in self._entries if "=" in one and "?" not in one)
        return _any_of(
            f"{_translate(path)}={_translate(one, _VALUE_SYNTAX)}" for path, one in pairs
        )

    @cached_property
    def _conditional(self) -> list[tuple[re.Pattern[str], str, re.Pattern[str]]]:
        return [
            (_any_of([_translate(path)]), child, _any_of([_translate(value, _VALUE_SYNTAX)]))
            for path, child, value in (re.split("[?=]", one) for one in self._entries if "?" in one)
        ]

    @cached_property
    def _parents(self) -> re.Pattern[str]:
        paths = [re.split("[?=]", one)[0].split("/") for one in self._entries if one[:2] != "**"]
        parents = {"/".join(path[:end]) for path in paths for end in range(1, len(path))}
        return _any_of(map(_translate, parents))


def _translate(entry: str, syntax: dict[str, str] = _NAME_SYNTAX) -> str:
    return re.sub(r"\*\*/|.", lambda found: syntax.get(found[0], re.escape(found[0])), entry)


def _any_of(patterns: Iterable[str]) -> re.Pattern[str]:
    return re.compile("|".join(patterns) or "(?!)", re.DOTALL)
