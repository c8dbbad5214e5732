"""Holds a partner to its storage limit, across the nodes and pools that have its copies."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import AsyncIterator

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.pairings import Pairing
from novacron.orchestration.sites.copies.records import (
    COPIES,
    STORAGE_USE,
    Copy,
    StorageUse,
    live_copies,
)
from novacron.orchestration.sites.copies.rules import allowance
from novacron.vm.site_copies.store import CopyStore


def used_bytes(cluster: ClusterRecords, pairing: str) -> int:
    """Return what a partner's copies take. Blocks that they share count once."""
    use = cluster.view(STORAGE_USE).get(pairing, StorageUse())
    return sum(use.used.get(place, 0) for place in _places(cluster, pairing))


def _places(cluster: ClusterRecords, pairing: str) -> set[str]:
    """A place without copies does not count: its node may be lost, with a claim."""
    return {one.place for one in live_copies(cluster.view(COPIES), pairing)}


class StorageLimit:
    def __init__(self, cluster: ClusterRecords) -> None:
        self._cluster = cluster
        self._claims: Counter[tuple[str, str]] = Counter()
        self._lock = trio.Lock()

    @contextlib.asynccontextmanager
    async def claim(self, pairing: Pairing, copy: Copy, store: CopyStore) -> AsyncIterator[int]:
        """Yield the bytes that the partner may have in *store*; :meth:`report` ends the claim.

        Raises VmCapacityError at the limit, and StateError without a quorum.
        """
        self._claims[pairing.id, copy.place] += 1
        try:
            async with self._lock:
                used = await store.used_bytes(pairing.id)
                copies = live_copies(self._cluster.view(COPIES), pairing.id)
                size_bytes = sum(one.size_bytes for one in copies if one.place == copy.place)

                def with_claim(old: StorageUse | None) -> StorageUse:
                    use = _with_use(old, copy.place, used)
                    places = _places(self._cluster, pairing.id)
                    most = allowance(pairing, use, copy.place, places, size_bytes)
                    return use.model_copy(update={"claimed": use.claimed | {copy.place: most}})

                use = await (await self._cluster.start()).update(
                    STORAGE_USE, pairing.id, with_claim
                )
            assert use is not None
            yield use.claimed[copy.place]
        finally:
            self._claims[pairing.id, copy.place] -= 1

    async def check(self, pairing: Pairing, copy: Copy, store: CopyStore) -> None:
        """Raise VmCapacityError if :meth:`claim` would."""
        used = await store.used_bytes(pairing.id)
        use = None
        with contextlib.suppress(NovaCronError):
            use, _ = await (await self._cluster.start()).read(STORAGE_USE, pairing.id)
        places = _places(self._cluster, pairing.id)
        allowance(pairing, _with_use(use, copy.place, used), copy.place, places)

    async def report(self, copy: Copy, store: CopyStore) -> None:
        """Record what the copy's place takes, and give up a claim that no round needs."""
        async with self._lock:
            used = await store.used_bytes(copy.pairing)

            def settled(old: StorageUse | None) -> StorageUse | None:
                use = _with_use(old, copy.place, used)
                if not self._claims[copy.pairing, copy.place]:
                    claimed = {one: n for one, n in use.claimed.items() if one != copy.place}
                    use = use.model_copy(update={"claimed": claimed})
                return use if use.used or use.claimed else None

            await (await self._cluster.start()).update(STORAGE_USE, copy.pairing, settled)


def _with_use(old: StorageUse | None, place: str, used: int) -> StorageUse:
    use = old or StorageUse()
    return use.model_copy(
        update={"used": {one: n for one, n in (use.used | {place: used}).items() if n}}
    )
