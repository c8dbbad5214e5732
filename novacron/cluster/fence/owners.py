"""Ownership of resources that only one node may run, such as VMs.

The fencing token is the revision at which a node became owner; older tokens are rejected.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TypeVar

from novacron.cluster.fence.heartbeat import HEARTBEAT_PREFIX
from novacron.cluster.state.store import Delete, Expect, Put, Revision, StateStore
from novacron.record import Record

UNOWNED = ""
"""The owner of a resource that any capable node may take."""

Resource = TypeVar("Resource", bound=str)


class Owner(Record):
    node: str
    """The node id, or :data:`UNOWNED`."""
    token: Revision


class Vacancy(Record):
    """Why a resource may be taken over."""

    owner: Owner
    fence: Revision | None
    """From :meth:`.FailureDetector.fence`; None only if the resource is unowned."""


class ResourceOwners:
    """The owners of the resources under a key *prefix*, as managed by *node*."""

    def __init__(self, store: StateStore, node: str, prefix: str) -> None:
        self._store = store
        self._node = node
        self._prefix = prefix

    async def find(self, resource: str) -> Owner | None:
        """Return the node that owns *resource* and its fencing token, or None."""
        entry = await self._store.get(self._ownership_key(resource))
        return None if entry is None else Owner(entry.value.decode(), entry.revision)

    async def all(self) -> dict[str, Owner]:
        """Return the owners of all resources, by resource."""
        listing = await self._store.list(self._prefix)
        return {
            entry.key.removeprefix(self._prefix): Owner(entry.value.decode(), entry.revision)
            for entry in listing.entries
        }

    async def claim(
        self, resource: str, *also: Put, only_if: Sequence[Expect] = ()
    ) -> Revision | None:
        """Claim a new *resource*, committing *also*; return the token, or None on a conflict."""
        return await self._set_owner(
            resource, [Expect(self._ownership_key(resource), None), *only_if], self._node, also
        )

    async def transfer(
        self, resource: str, token: Revision, to: str, *also: Put, only_if: Sequence[Expect] = ()
    ) -> Revision | None:
        """Transfer ownership to node *to*; return the new token, or None if *token* is stale."""
        expected = [Expect(self._ownership_key(resource), token), *only_if]
        return await self._set_owner(resource, expected, to, also)

    async def disown(self, tokens: Mapping[Resource, Revision]) -> Revision | None:
        """Leave all of these resources to any node; return None, and leave none, on a stale token."""
        keys = {self._ownership_key(resource): token for resource, token in tokens.items()}
        return await self._store.commit(
            [Expect(key, token) for key, token in keys.items()],
            [Put(key, UNOWNED.encode()) for key in keys],
        )

    async def release(self, resource: str, token: Revision, *also: Delete) -> bool:
        """Delete the ownership record; return False if *token* is stale."""
        key = self._ownership_key(resource)
        return await self._store.commit([Expect(key, token)], [Delete(key), *also]) is not None

    async def commit_as_owner(self, resource: str, token: Revision, change: Put) -> bool:
        """Commit *change* only while *token* is current; return False on a conflict.

        A commit that got no response may still apply, but never after a later one.
        """
        before = await self._store.get(change.key)
        expected = [
            Expect(self._ownership_key(resource), token),
            Expect(change.key, before.revision if before else None),
        ]
        return await self._store.commit(expected, [change]) is not None

    async def take_over(
        self, resources: Mapping[Resource, Vacancy], *also: Put, only_if: Sequence[Expect] = ()
    ) -> Revision | None:
        """Take over all of these unowned or fenced nodes' resources, and return their new token.

        Takes none, and returns None, if an owner has returned or another node was first.
        """
        expected = {*only_if}
        for resource, (owner, fence) in resources.items():
            expected.add(Expect(self._ownership_key(resource), owner.token))
            if owner.node != UNOWNED:
                expected.add(Expect(HEARTBEAT_PREFIX + owner.node, fence))
        owned = [Put(self._ownership_key(resource), self._node.encode()) for resource in resources]
        return await self._store.commit(sorted(expected), [*owned, *also])

    async def _set_owner(
        self, resource: str, expected: list[Expect], node: str, also: Sequence[Put] = ()
    ) -> Revision | None:
        return await self._store.commit(
            expected, [Put(self._ownership_key(resource), node.encode()), *also]
        )

    def _ownership_key(self, resource: str) -> str:
        return f"{self._prefix}{resource}"
