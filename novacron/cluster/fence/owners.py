"""Which node owns a thing that only one may run, such as a virtual machine.

The revision of the change by which a node became the owner is its token. Whatever acts for the owner carries
it, and who has seen a greater one refuses: tokens of a thing only grow.
"""

from __future__ import annotations

from collections.abc import Sequence

from novacron.cluster.fence.heart import BEATS
from novacron.cluster.state.store import Delete, Expect, Put, Revision, StateStore
from novacron.record import Record

NOBODY = ""
"""Who owns what any node may have that can run it."""


class Owner(Record):
    node: str
    """Its id, or :data:`NOBODY`."""
    token: Revision


class Owners:
    """Owners of the things under one *prefix* of keys, for the node *node*."""

    def __init__(self, store: StateStore, node: str, prefix: str) -> None:
        self._store = store
        self._node = node
        self._prefix = prefix

    async def find(self, thing: str) -> Owner | None:
        entry = await self._store.get(self._key(thing))
        return None if entry is None else Owner(entry.value.decode(), entry.revision)

    async def all(self) -> dict[str, Owner]:
        """By thing."""
        listing = await self._store.list(self._prefix)
        return {
            entry.key.removeprefix(self._prefix): Owner(entry.value.decode(), entry.revision)
            for entry in listing.entries
        }

    async def claim(
        self, thing: str, *also: Put, only_if: Sequence[Expect] = ()
    ) -> Revision | None:
        """Own *thing*, which is on no record, and make the changes *also* with it; the token. None: it is on
        record."""
        return await self._own(thing, [Expect(self._key(thing), None), *only_if], self._node, also)

    async def hand_over(self, thing: str, token: Revision, to: str) -> Revision | None:
        """Have the node *to* own *thing*; its token. None: *token* is of the past."""
        return await self._own(thing, [Expect(self._key(thing), token)], to)

    async def release(self, thing: str, token: Revision, *also: Delete) -> bool:
        """Have it on record no more; False: *token* is of the past."""
        key = self._key(thing)
        return await self._store.commit([Expect(key, token)], [Delete(key), *also]) is not None

    async def note(self, thing: str, token: Revision, *changes: Put) -> bool:
        """Make *changes* as its owner; False: *token* is of the past."""
        return await self._store.commit([Expect(self._key(thing), token)], changes) is not None

    async def take(
        self, thing: str, owner: Owner, fence: Revision | None = None, *also: Put
    ) -> Revision | None:
        """Own what the lost node *owner* did, or :data:`NOBODY`; the token. None: that node is back, or somebody
        was faster.

        Args:
          fence: What :meth:`~novacron.cluster.fence.heart.Lookout.fence` gave for it; a lost node has one.
        """
        expected = [Expect(self._key(thing), owner.token)]
        if owner.node != NOBODY:
            expected.append(Expect(BEATS + owner.node, fence))
        return await self._own(thing, expected, self._node, also)

    async def _own(
        self, thing: str, expected: list[Expect], node: str, also: Sequence[Put] = ()
    ) -> Revision | None:
        return await self._store.commit(expected, [Put(self._key(thing), node.encode()), *also])

    def _key(self, thing: str) -> str:
        return f"{self._prefix}{thing}"
