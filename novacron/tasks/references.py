"""Resolves a user's reference to an object: by name, id or id prefix."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import TypeVar

from novacron.errors import VmInvalidError, VmNotFoundError
from novacron.parsing.project_names import project_of

T = TypeVar("T")

MIN_ID_PREFIX_LENGTH = 4
ID_LENGTH = 36


def find(
    reference: str, known: Mapping[str, T], name_of: Callable[[T], str], what: str, listing: str
) -> T:
    """Look up an item of *known* by id, case-insensitive name or id prefix.

    Raises VmNotFoundError, with the closest name, or VmInvalidError if *reference* is ambiguous.
    """
    if reference in known:
        return known[reference]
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
    matching = matching_ids(reference, known)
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
        name.lower(): name
        for name in map(name_of, known.values())
        if project_of(name) == project_of(reference)
    }
    near = difflib.get_close_matches(lowered, names, 1)
    raise VmNotFoundError(
        f"there is no {what} {reference}",
        remedy=f"did you mean {names[near[0]]}? `{listing}` lists all"
        if near and near[0]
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
