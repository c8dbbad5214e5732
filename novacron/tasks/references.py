"""Resolves a user's reference to an object: by name, id or id prefix.

An id may have a project in front, like a name: ``shop_1f0c`` matches only in shop, and
``default_1f0c`` only in default. A bare id matches in all projects.

A whole id comes first, then a name, and an id prefix last: ``db01`` can be both of the latter.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final, TypeVar, cast

from novacron.errors import Missing, VmInvalidError, VmNotFoundError
from novacron.parsing.project_names import (
    DEFAULT_PROJECT,
    SEPARATOR,
    full_name,
    project_of,
    short_name,
)

T = TypeVar("T")
Id = TypeVar("Id", bound=str)

MIN_ID_PREFIX_LENGTH = 4
ID_LENGTH = 36
MISSING_BY_WORD: Final[Mapping[str, Missing]] = {
    "VM": "vm",
    "backup": "backup",
    "disk": "disk",
    "image": "image",
    "local": "replica",
    "snapshot": "snapshot",
    "task": "task",
    "trash": "trash_entry",
}
"""The kind of thing, by the first word of what a lookup calls it."""


def may_be_id(text: str) -> bool:
    return not text.lower().strip("0123456789abcdef-")


def may_be_prefix(reference: str) -> bool:
    """Return whether *reference* may be a shortened id, as the names db01 and 1001 may."""
    text = short_name(reference)
    return MIN_ID_PREFIX_LENGTH <= len(text) < ID_LENGTH and may_be_id(text)


def name_bits(name: str) -> tuple[str, int]:
    """Return the shard and the bits that stand for *name* in the Bloom filter of past VM names.

    Its 256 shards of 4,096 bits are stored, so this must never change. It forgets no name. After
    10,000 names it mistakes one prefix in 40,000 for another, and the user must give one more digit.
    """
    digest = hashlib.sha256(as_name(name).lower().encode()).hexdigest()
    return digest[:2], sum({1 << int(digest[at : at + 3], 16) for at in (2, 5, 8)})


def is_name(reference: str, name: str) -> bool:
    """Return whether *reference* is exactly the full *name*, in any case."""
    return as_name(reference).lower() == name.lower()


def pinned(name: str) -> str:
    """Return a reference for a full *name* that is no id in any other project."""
    return f"{DEFAULT_PROJECT}{SEPARATOR}{name}" if may_be_id(name) else name


def as_name(reference: str) -> str:
    """Return *reference* as names are stored and shown: without ``default_``."""
    return full_name(DEFAULT_PROJECT, reference)


def is_within(reference: str, name: str) -> bool:
    """Return whether *reference* may mean something with this full *name*, by their projects."""
    return SEPARATOR not in reference or project_of(reference) == project_of(name)


def best_matches(reference: str, names: Mapping[Id, str], taken: Iterable[str] = ()) -> list[Id]:
    """Return the ids that *reference* means, of those that *names* maps to full names.

    *taken* has the names of things that are no candidates, such as the VMs of other nodes. Whoever
    types one of those does not mean an id.
    """
    text, name = short_name(reference).lower(), as_name(reference).lower()
    if (whole := _as_key(text, names)) and is_within(reference, names[whole]):
        return [whole]
    named = [id for id, other in names.items() if other.lower() == name]
    if named or any(other.lower() == name for other in taken):
        return named
    return [id for id in matching_ids(text, names) if is_within(reference, names[id])]


def find(
    reference: str, known: Mapping[Id, T], name_of: Callable[[T], str], what: str, listing: str
) -> T:
    """Look up an item of *known* by id, case-insensitive name or id prefix.

    Raises VmNotFoundError, with the closest name, or VmInvalidError if *reference* is ambiguous.
    """
    if (whole := _as_key(reference, known)) is not None:
        return known[whole]
    matching = best_matches(reference, {id: name_of(one) for id, one in known.items()})
    if len(matching) == 1:
        return known[matching[0]]
    reference = as_name(reference)
    if matching and is_name(reference, name_of(known[matching[0]])):
        raise VmInvalidError(
            f"the name {reference} is ambiguous",
            why=f"it matches {len(matching)} ids: {', '.join(sorted(matching))}",
            remedy=f"use an id or id prefix; `{listing}` lists them",
        )
    if matching:
        raise ambiguous_prefix_error(reference, len(matching))
    import difflib

    names = {
        short_name(name).lower(): name
        for name in map(name_of, known.values())
        if project_of(name) == project_of(reference)
    }
    near = difflib.get_close_matches(short_name(reference).lower(), names, 1)
    raise unknown_error(what, reference, listing, names[near[0]] if near else "")


def ambiguous_prefix_error(reference: str, count: int) -> VmInvalidError:
    return VmInvalidError(
        f"ambiguous id prefix {as_name(reference)}",
        why=f"{count} ids start with that prefix",
        remedy="give more characters of the id, or the name",
    )


def unknown_error(what: str, reference: str, listing: str, similar: str = "") -> VmNotFoundError:
    return VmNotFoundError(
        f"there is no {what} {reference}",
        remedy=f"did you mean {similar}? `{listing}` lists all"
        if similar
        else f"run `{listing}` to list all",
        missing=MISSING_BY_WORD[what.split()[0]],
    )


def matching_ids(reference: str, ids: Collection[Id]) -> list[Id]:
    """Return the ids that start with *reference*."""
    lowered = reference.lower()
    if whole := _as_key(lowered, ids):
        return [whole]
    if not MIN_ID_PREFIX_LENGTH <= len(lowered) < ID_LENGTH:
        return []
    return [id for id in ids if id.startswith(lowered)]


def _as_key(text: str, ids: Collection[Id]) -> Id | None:
    """Return *text* if it is one of *ids*, and so of their type."""
    return cast("Id", text) if text in ids else None
