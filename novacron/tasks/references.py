"""Resolves a user's reference to an object: by name, id or id prefix.

An id may have a project in front, like a name: ``shop_1f0c`` matches only in shop, and
``default_1f0c`` only in default. A bare id matches in all projects.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import TypeVar

from novacron.errors import VmInvalidError, VmNotFoundError
from novacron.parsing.project_names import (
    DEFAULT_PROJECT,
    SEPARATOR,
    full_name,
    project_of,
    short_name,
)

T = TypeVar("T")

MIN_ID_PREFIX_LENGTH = 4
ID_LENGTH = 36


def may_be_id(text: str) -> bool:
    return not text.lower().strip("0123456789abcdef-")


def pinned(name: str) -> str:
    """Return a reference for a full *name* that is no id in any other project."""
    return f"{DEFAULT_PROJECT}{SEPARATOR}{name}" if may_be_id(name) else name


def as_name(reference: str) -> str:
    """Return *reference* as names are stored and shown: without ``default_``."""
    return full_name(DEFAULT_PROJECT, reference)


def is_within(reference: str, name: str) -> bool:
    """Return whether *reference* may mean something with this full *name*, by their projects."""
    return SEPARATOR not in reference or project_of(reference) == project_of(name)


def find(
    reference: str, known: Mapping[str, T], name_of: Callable[[T], str], what: str, listing: str
) -> T:
    """Look up an item of *known* by id, case-insensitive name or id prefix.

    Raises VmNotFoundError, with the closest name, or VmInvalidError if *reference* is ambiguous.
    """
    if reference in known:
        return known[reference]
    if SEPARATOR in reference:
        known = {id: one for id, one in known.items() if is_within(reference, name_of(one))}
        reference = as_name(reference)
    lowered = reference.lower()
    named = [id for id, value in known.items() if name_of(value).lower() == lowered]
    if len(named) == 1:
        return known[named[0]]
    if named:
        raise VmInvalidError(
            f"the name {reference} is ambiguous",
            why=f"it matches {len(named)} ids: {', '.join(sorted(named))}",
            remedy=f"use an id or id prefix; `{listing}` lists them",
        )
    matching = matching_ids(short_name(reference), known)
    if len(matching) == 1:
        return known[matching[0]]
    if matching:
        raise VmInvalidError(
            f"ambiguous id prefix {reference}",
            why=f"{len(matching)} ids start with that prefix",
            remedy="give more characters of the id, or the name",
        )
    import difflib  # Imported only on errors.

    names = {
        short_name(name).lower(): name
        for name in map(name_of, known.values())
        if project_of(name) == project_of(reference)
    }
    near = difflib.get_close_matches(short_name(lowered), names, 1)
    raise unknown_error(what, reference, listing, names[near[0]] if near else "")


def unknown_error(what: str, reference: str, listing: str, similar: str = "") -> VmNotFoundError:
    return VmNotFoundError(
        f"there is no {what} {reference}",
        remedy=f"did you mean {similar}? `{listing}` lists all"
        if similar
        else f"run `{listing}` to list all",
    )


def matching_ids(reference: str, ids: Collection[str]) -> list[str]:
    """Return the ids that start with *reference*."""
    lowered = reference.lower()
    if lowered in ids:
        return [lowered]
    if not MIN_ID_PREFIX_LENGTH <= len(lowered) < ID_LENGTH:
        return []
    return [id for id in ids if id.startswith(lowered)]
