"""A record type in the cluster state: its keys, its encoding, and its rule for backups."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, Generic, Literal, Protocol, TypeVar

from pydantic import BaseModel, ConfigDict

from novacron.cluster.state.store import Delete, Expect, Put, Revision
from novacron.record import Record

PREFIX: Final = "c/"
"""Common to all collections, so that one watch covers them."""
VOTERS_ONLY_PREFIX: Final = "c/trust/"
"""Records that grant access; only voters may change them, or any node could create a token."""
SECRET_SUFFIX: Final = ".secret"
"""Ends the name of a collection with credentials, whose rule must be :class:`Omitted`."""


class SharedRecord(BaseModel):
    """Base class of collection records; keeps unknown fields to survive rolling upgrades."""

    model_config = ConfigDict(frozen=True, extra="allow", defer_build=True)


T = TypeVar("T", bound=SharedRecord)
T_contra = TypeVar("T_contra", bound=SharedRecord, contravariant=True)


class Note(Record):
    """What `cluster backup` or `cluster restore` says about a record. It never holds a secret."""

    text: str
    command: str = ""
    """What the operator runs to get the record back, or to put it in force again."""


class Decision(Record):
    """What a restore does with one saved record."""

    record: SharedRecord | None
    """What it writes; None for nothing."""
    note: Note | None = None
    """Names the record, if it is written."""
    skipped: tuple[str, ...] = ()
    """What does not return, each with its reason."""


class Restore(Protocol):
    """What a rule may ask about the restore that it is part of."""

    @property
    def now(self) -> float: ...

    def saved(self, collection: Collection[T]) -> Mapping[str, T]:
        """Return the readable records in the file, by key."""

    def live(self, collection: Collection[T]) -> Mapping[str, T]:
        """Return the readable records that the cluster has before the restore, by key."""

    def decision(self, collection: Collection[Any], key: str) -> Decision | None:
        """Return the decision on a saved record that the cluster lacks; None for any other key."""


Access = Literal["tokens", "people"]


class Saved(Generic[T_contra]):
    """The rule of a collection that a backup holds, and whose missing records a restore adds.

    *if_missing* decides how a record returns, and names it. Whatever would delete data must return
    disarmed, since it may have been ended on purpose. A record that the cluster has stays as it
    is, unless *if_present* replaces it, given the saved and the live one. Records that grant
    *access* return only on request, and only if the cluster has lost them all.
    """

    def __init__(
        self,
        if_missing: Callable[[Restore, str, T_contra], Decision] | None,
        *,
        if_present: Callable[[T_contra, T_contra], Decision] | None = None,
        access: Access | None = None,
    ) -> None:
        self.if_missing = if_missing
        self.if_present = if_present
        self.access = access


class Omitted(Generic[T_contra]):
    """The rule of a collection that no backup holds, and that no restore writes.

    Both commands name each record by *describe*, which returns None for one that nobody misses.
    Without it, and for a file of an earlier release, they name the whole *kind*.
    """

    def __init__(
        self, kind: Note | None, describe: Callable[[str, T_contra], Note | None] | None = None
    ) -> None:
        self.kind = kind
        self.describe = describe


BOOKKEEPING: Final = Saved[SharedRecord](None)
"""For records that no operator has asked for: they return as they were, and are only counted."""
TRANSIENT: Final = Omitted[SharedRecord](None)
"""For records that do harm once they are outdated, and that no operator has to add again."""


class Collection(Generic[T]):
    """A typed set of cluster state records; *name* is in every key, so is fixed and has no slash."""

    def __init__(
        self,
        name: str,
        record: type[T],
        backup_rule: Saved[T] | Omitted[T],
        *,
        voters_only: bool = False,
    ) -> None:
        if name.endswith(SECRET_SUFFIX) and isinstance(backup_rule, Saved):
            raise ValueError(f"the collection {name} holds secrets, so no backup may save it")
        self.name = name
        self.backup_rule = backup_rule
        self.prefix = f"{VOTERS_ONLY_PREFIX if voters_only else PREFIX}{name}/"
        self._record = record

    def put(self, key: str, record: T) -> Put:
        """Build the commit operation that stores *record* under *key*."""
        return Put(self.prefix + key, record.model_dump_json().encode())

    def delete(self, key: str) -> Delete:
        """Build the commit operation that deletes the record under *key*."""
        return Delete(self.prefix + key)

    def expect(self, key: str, revision: Revision | None) -> Expect:
        """Build a commit condition on the record's revision; None requires it not to exist."""
        return Expect(self.prefix + key, revision)

    def decode(self, value: bytes) -> T:
        """Parse a stored record; raise ValueError if it is invalid."""
        return self._record.model_validate_json(value)


class VmCollection(Collection[T]):
    """A collection whose keys are the ids of VMs."""


def prefix_of(key: str) -> str:
    """Return the prefix of the collection that *key* belongs to."""
    root = VOTERS_ONLY_PREFIX if key.startswith(VOTERS_ONLY_PREFIX) else PREFIX
    return f"{root}{key.removeprefix(root).partition('/')[0]}/"
