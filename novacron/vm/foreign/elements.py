"""A descriptor in any dialect as a tree that remembers what was read, and lists the rest.

Elements, attributes (``@name``), keys and options are all elements here, and are found in any letter
case. A reader cannot drop one by overlooking it: what it neither reads nor calls lost, and what
``meaningless.py`` does not name, is in :meth:`Element.losses`.
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from typing import TypeVar

from novacron.vm.foreign.entries import Meaningless
from novacron.vm.foreign.model import parse_count

T = TypeVar("T")

MAX_NAME_CHARACTERS = 80
MAX_PEEKED_CHARACTERS = 1024
LINE_CHARACTERS = 80
BOOLEANS = {
    **dict.fromkeys(("true", "yes", "on", "1"), True),
    **dict.fromkeys(("false", "no", "off", "0"), False),
}


class Element:
    """One that is missing from the descriptor is false and empty, so lookups can be chained."""

    def __init__(self, name: str, value: str = "", parent: Element | None = None) -> None:
        self.name = name[:MAX_NAME_CHARACTERS]
        self.value = value
        self.parent = parent
        self.children: dict[str, list[Element]] = {}
        self.is_lost = False
        self._separator = "/"
        self._is_visited = self._is_read = False
        self._meaningless: Meaningless | None = None
        self._title = ""
        self._notes: list[str] = []

    def __bool__(self) -> bool:
        return bool(self.name)

    def __iter__(self) -> Iterator[Element]:
        return (child for named in self.children.values() for child in named)

    def add(self, name: str, value: str = "") -> Element:
        child = Element(name, value, self)
        self.children.setdefault(child.name.lower(), []).append(child)
        return child

    def put(self, key: str, value: str) -> Element:
        """Add a setting such as ``a.b.c``. A later value wins, and the earlier one stays unread."""
        parent, (*groups, name) = self, key.strip(".").split(".", 4)
        for group in groups:
            parent = parent._first(group) or parent.add(group)
            parent._separator = "."
        if not (element := parent._first(name)):
            return parent.add(name, value)
        if element.value not in ("", value):
            parent.add(name, element.value)
        element.value = value
        return element

    def override_with(self, other: Element) -> None:
        """Move the children of *other* here, in the place of those with their names."""
        for child in other:
            child.parent = self
        self.children |= other.children
        other.children, other._is_visited = {}, True

    def _first(self, name: str) -> Element:
        named = self.children.get(name[:MAX_NAME_CHARACTERS].lower())
        return named[0] if named else Element("")

    def look(self, path: str) -> list[Element]:
        """Return the elements at *path*, without accounting for them."""
        return [*self._find(path.lower())]

    def _find(self, path: str) -> Iterator[Element]:
        name, _, rest = path.partition("/")
        if not path:
            yield self
        for child in self.children.get(name, ()) if path else ():
            yield from child._find(rest)

    def peek(self, path: str) -> str:
        """Return a value in lower case, without accounting for it."""
        return next(
            (one.value[:MAX_PEEKED_CHARACTERS].lower() for one in self._find(path.lower())), ""
        )

    def words(self, path: str) -> list[str]:
        """Read a list of names, in lower case and without repetitions."""
        return [*dict.fromkeys(re.findall(r"[^,;\s]+", self.text(path).lower()))]

    def all(self, path: str) -> list[Element]:
        """Return the elements at *path*. That accounts for their presence, not for their content."""
        return [one.visit() for one in self.look(path)]

    def one(self, path: str) -> Element:
        return next((one.visit() for one in self._find(path.lower())), Element(""))

    def visit(self) -> Element:
        self._is_visited = True
        if self.parent is not None and not self.parent._is_visited:
            self.parent.visit()
        return self

    def text(self, path: str = "") -> str:
        """Read a value that the caller carries over, whatever it is."""
        element = self.one(path)
        element._is_read = True
        return element.value

    def count(self, path: str, subject: str, default: str = "") -> int:
        return parse_count(self.text(path) or default, subject)

    def choice(self, path: str, known: Mapping[str, T], default: T) -> T:
        """Read one of the *known* values. Any other is listed."""
        value = self.text(path)[:MAX_NAME_CHARACTERS].lower()
        if value and value not in known:
            self.one(path).reject()
        return known.get(value, default)

    def flag(self, path: str, *, default: bool = False) -> bool:
        return self.choice(path, BOOLEANS, default)

    def reject(self, part: str = "") -> None:
        """List the value, or a *part* of it, as unknown."""
        owner, name = self._describe()
        where = f"{name} of {owner}" if owner and name else owner or name
        self.note(f"the unknown value {(part or self.value)[:40]!r} in {where}")

    def lose(self, note: str) -> None:
        """List the element, with all that it contains, as *note*."""
        if self:
            self.visit().is_lost = True
            self.note(note)

    def note(self, note: str) -> None:
        if self.parent is None:
            self._notes.append(note)
        else:
            self.parent.note(note)

    def known_as(self, meaningless: Meaningless | None = None, title: str = "") -> Element:
        """Give the element its own list of what is *meaningless*, or a *title* such as ``NIC 1``."""
        self._meaningless, self._title = meaningless, title[:MAX_NAME_CHARACTERS]
        return self.visit()

    def is_known(self) -> bool:
        """Return whether a reader has taken the element for a device or section that it knows."""
        return self._meaningless is not None

    def is_meaningless(self) -> bool:
        """Return whether the list names the element, with all that it contains."""
        listed, path = self._place()
        return listed.has(path, self.peek)

    def has_meaningless_value(self) -> bool:
        listed, path = self._place()
        return listed.has_value(path, self.value)

    def losses(self) -> list[str]:
        """Return the notes of the reader, and then what it left unread."""
        unread: dict[str, list[str]] = {}
        for element in self._unread():
            element.is_lost = True
            owner, name = element._describe()
            # The values of a VM's own settings may be passwords; those of its devices rarely are.
            plain = owner and re.fullmatch(r"[\w.:;-]{1,24}", element.value)
            if plain and not re.search(r"(?i)pass|secret|key|token", name):
                name = f"{name}={element.value}"
            unread.setdefault(owner, []).append(name or "the text")
        lines = [line for owner, names in unread.items() for line in _list_names(owner, names)]
        return [*dict.fromkeys((*self._notes, *lines))]

    def _unread(self) -> Iterator[Element]:
        for child in self:
            if child.is_lost or child.is_meaningless():
                continue
            listed, path = child._place()
            # The first part of a key such as disk.EnableUUID would not tell what is lost.
            is_prefix = child._separator == "."
            has_place = child._is_visited or is_prefix or listed.leads_through(path)
            if not (child._is_read or child.has_meaningless_value()):
                if child.value or not has_place:
                    yield child
                if not has_place:
                    continue
            yield from child._unread()

    def _place(self) -> tuple[Meaningless, str]:
        """Return the list that applies to the element, and its path in that list."""
        if self._meaningless is not None or self.parent is None:
            return self._meaningless or Meaningless(), ""
        listed, path = self.parent._place()
        return listed, f"{path}/{self.name.lower()}".removeprefix("/")

    def _describe(self) -> tuple[str, str]:
        """Return the title of the device that the element belongs to, if any, and its name there."""
        if self._title or self.parent is None:
            return self._title, ""
        owner, path = self.parent._describe()
        if self._meaningless is not None:
            return owner, ""
        name = self.name.removeprefix("@")
        return owner, f"{path}{self.parent._separator}{name}" if path else name


def _list_names(owner: str, names: Sequence[str]) -> Iterator[str]:
    text = ", ".join(dict.fromkeys(name.replace(" ", "\0") for name in names))
    for line in textwrap.wrap(
        text, LINE_CHARACTERS, break_long_words=False, break_on_hyphens=False
    ):
        line = line.removesuffix(",").replace("\0", " ")
        yield f"{line} of {owner}" if owner else f"setting{'s' * (', ' in line)} {line}"
