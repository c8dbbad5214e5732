"""Finding what an operator means: by name, by id, by the beginning of an id."""

from __future__ import annotations

import difflib
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import TypeVar

from novacron.vm.errors import VmInvalidError, VmNotFoundError

T = TypeVar("T")

SHORTEST = 4
"""Characters of an id that must be given."""
ID_LENGTH = 36


def find(
    reference: str, known: Mapping[str, T], name_of: Callable[[T], str], what: str, listing: str
) -> T:
    """The one of *known* (by id) that *reference* names. Names go before ids, in any letter case.

    Raises:
      VmNotFoundError: none; the nearest name is given.
      VmInvalidError: several have the name, or several ids begin so.
    """
    if reference in known:
        return known[reference]
    wanted = reference.lower()
    named = [id for id, value in known.items() if name_of(value).lower() == wanted]
    if len(named) == 1:
        return known[named[0]]
    if named:
        raise VmInvalidError(
            f"{reference} is not clear",
            why=f"{len(named)} have that name: {', '.join(sorted(named))}",
            remedy=f"give the beginning of an id; `{listing}` shows them",
        )
    matching = matching_ids(reference, known)
    if len(matching) == 1:
        return known[matching[0]]
    if matching:
        raise VmInvalidError(
            f"{reference} is not clear",
            why=f"{len(matching)} ids begin so",
            remedy="give more characters of the id, or the name",
        )
    names = {name.lower(): name for name in map(name_of, known.values())}
    near = difflib.get_close_matches(wanted, names, 1)
    raise VmNotFoundError(
        f"there is no {what} {reference}",
        remedy=f"did you mean {names[near[0]]}? `{listing}` shows all"
        if near and near[0]
        else f"`{listing}` shows what there is",
    )


def matching_ids(reference: str, ids: Collection[str]) -> list[str]:
    """Those that begin with *reference*."""
    wanted = reference.lower()
    if wanted in ids:
        return [wanted]
    if not SHORTEST <= len(wanted) < ID_LENGTH:
        return []
    return [id for id in ids if id.startswith(wanted)]


def ambiguous_name(reference: str, vms: Sequence[tuple[str, str, str]]) -> VmInvalidError:
    """*vms*: id, name and node of each VM that *reference* may mean."""
    places = {id: f"{name}@{node}" for id, name, node in vms}
    counts = Counter(place.lower() for place in places.values())
    choices = sorted(
        place if counts[place.lower()] == 1 else f"{place} ({id[:8]})"
        for id, place in places.items()
    )
    return VmInvalidError(
        f"{reference} may be any of several virtual machines",
        why=f"there are {', '.join(choices)}",
        remedy="name one of them so, or by its id",
    )
