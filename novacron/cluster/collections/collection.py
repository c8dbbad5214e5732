"""A kind of record in the shared state: its keys and its encoding."""

from __future__ import annotations

from typing import Final, Generic, TypeVar

from pydantic import BaseModel, ConfigDict

from novacron.cluster.state.store import Delete, Expect, Put, Revision

PREFIX: Final = "c/"
"""Of all collections, so that one watch follows them."""
VOTERS_ONLY_PREFIX: Final = "c/trust/"
"""Records that grant access. Voters refuse changes of them from other nodes, so that the key of a node
that does not vote is not enough to make a token or admit a host."""


class SharedRecord(BaseModel):
    """Unknown fields are kept: during a rolling upgrade, an older node rewrites records of a newer one."""

    model_config = ConfigDict(frozen=True, extra="allow", defer_build=True)


T = TypeVar("T", bound=SharedRecord)


class Collection(Generic[T]):
    """Declare one as a module constant, beside its record.

    Args:
      name: Stored in every key, so it never changes. It has no slash.
    """

    def __init__(self, name: str, record: type[T], *, voters_only: bool = False) -> None:
        self.name = name
        self.prefix = f"{VOTERS_ONLY_PREFIX if voters_only else PREFIX}{name}/"
        self._record = record

    def put(self, key: str, record: T) -> Put:
        return Put(self.prefix + key, record.model_dump_json().encode())

    def delete(self, key: str) -> Delete:
        return Delete(self.prefix + key)

    def expect(self, key: str, revision: Revision | None) -> Expect:
        """A condition of a commit. *revision* None: the record must not exist."""
        return Expect(self.prefix + key, revision)

    def decode(self, value: bytes) -> T:
        """Raises ValueError: *value* is no such record."""
        return self._record.model_validate_json(value)


def prefix_of(key: str) -> str:
    """The prefix of the collection that the state's *key* belongs to."""
    root = VOTERS_ONLY_PREFIX if key.startswith(VOTERS_ONLY_PREFIX) else PREFIX
    return f"{root}{key.removeprefix(root).partition('/')[0]}/"
