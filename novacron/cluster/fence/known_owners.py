"""This node's copy of the owner records.

The copy only suggests what to try: every change of an owner is conditional on the record's token.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

import trio

from novacron.cluster.fence.owners import Owner, ResourceOwners
from novacron.cluster.state.errors import StateCompactedError, StateError
from novacron.cluster.state.store import Revision, StateStore
from novacron.pacing import cluster_size

logger = logging.getLogger("novacron.fence")

MAX_POLLED_OWNERS: Final = 100
"""More records are followed by a watch: all nodes listing them again would swamp the voters."""
RETRY_SECONDS: Final = 1.0


class KnownOwners:
    """The owners of the resources under a key *prefix*, as *node* last heard of them."""

    def __init__(self, store: StateStore, node: str, prefix: str) -> None:
        self._store = store
        self._node = node
        self._prefix = prefix
        self._owners = ResourceOwners(store, node, prefix)
        self.own: dict[str, Owner] = {}
        self.others: dict[str, Owner] = {}
        self._position: Revision | None = None
        """Up to which the watch has brought the copy; None while the records are polled."""
        self._watch_scope = trio.CancelScope()

    def is_followed(self, epoch: int) -> bool:
        """Return whether a watch keeps the copy current. It misses a restore, hence *epoch*."""
        return self._position is not None and self._position.epoch == epoch

    async def read_all(self, on_progress: Callable[[], None] = lambda: None) -> None:
        """Replace the copy by a linearizable listing. Raises StateError."""
        listing = await self._store.list_patiently(self._prefix, on_progress)
        self.own, self.others = {}, {}
        for entry in listing.entries:
            self._apply(*entry)
        are_many = cluster_size.owners(len(listing.entries)) > MAX_POLLED_OWNERS
        self._position = listing.revision if are_many else None
        # The watch may have applied changes that the listing lacks, so it starts again from there.
        self._watch_scope.cancel()

    async def read(self, resource: str) -> Owner | None:
        """Read one owner linearizably, and note it. Raises StateError."""
        before = self.get(resource)
        owner = await self._owners.find(resource)
        # Otherwise the watch has brought a change, which may be later.
        if self.get(resource) is before:
            self.note(resource, owner)
        return owner

    def get(self, resource: str) -> Owner | None:
        return self.own.get(resource) or self.others.get(resource)

    def note(self, resource: str, owner: Owner | None) -> None:
        self.own.pop(resource, None)
        self.others.pop(resource, None)
        if owner is not None:
            (self.own if owner.node == self._node else self.others)[resource] = owner

    def _apply(self, key: str, value: bytes | None, revision: Revision) -> None:
        owner = None if value is None else Owner(value.decode(), revision)
        self.note(key.removeprefix(self._prefix), owner)

    async def follow(self) -> None:
        """Keep the copy current for ever, whenever the last listing was long."""
        while True:
            with trio.CancelScope() as self._watch_scope:
                if self._position is None:
                    await trio.sleep_forever()
                else:
                    await self._watch(self._position)

    async def _watch(self, after: Revision) -> None:
        try:
            async with self._store.watch(self._prefix, after) as watch:
                while True:
                    changes = await watch.next()
                    if self._watch_scope.cancel_called:
                        return
                    for change in changes:
                        self._apply(*change)
                    self._position = watch.position
        except StateCompactedError:
            self._position = None
        except StateError as exc:
            logger.debug("cannot follow the owner records: %s", exc)
            await trio.sleep(RETRY_SECONDS)
