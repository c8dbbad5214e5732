"""A record type in the cluster state: its keys and its encoding."""

from __future__ import annotations

from typing import Final, Generic, TypeVar

from pydantic import BaseModel, ConfigDict

from novacron.cluster.state.store import Delete, Expect, Put, Revision

PREFIX: Final = "c/"
"""Common to all collections, so that one watch covers them."""
VOTERS_ONLY_PREFIX: Final = "c/trust/"
"""Records that grant access; only voters may change them, or any node could create a token."""
SECRET_SUFFIX: Final = ".secret"
"""Ends the name of a collection with credentials, which `cluster backup` leaves out."""


class SharedRecord(BaseModel):
    """Base class of collection records; keeps unknown fields to survive rolling upgrades."""

    model_config = ConfigDict(frozen=True, extra="allow", defer_build=True)


T = TypeVar("T", bound=SharedRecord)


class Collection(Generic[T]):
    """A typed set of cluster state records; *name* is in every key, so is fixed and has no slash."""

    def __init__(self, name: str, record: type[T], *, voters_only: bool = False) -> None:
        self.name = name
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
