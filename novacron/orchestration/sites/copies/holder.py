"""The copies that this node stores: their history, and their records in the cluster state."""

from __future__ import annotations

import contextlib
import logging
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable
from typing import Final

import trio

from novacron.cluster.state.errors import StateUnavailableError
from novacron.database.host_records import Put, Remove
from novacron.files.stored import Stored
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.frame.records.pairings import PAIRINGS, Pairing
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.sites.copies import retention
from novacron.orchestration.sites.copies.messages import KeptRound, KeptRounds
from novacron.orchestration.sites.copies.records import COPIES, Copy
from novacron.orchestration.sites.copies.storage_limit import StorageLimit
from novacron.pacing import clock
from novacron.tasks.stored_records import load_records
from novacron.vm.errors import VmConflictError, VmNotFoundError, VmUnavailableError
from novacron.vm.site_copies.copy import SiteCopy
from novacron.vm.site_copies.store import CopyStore

log = logging.getLogger("novacron.sites")

KIND: Final = "site-copy"
THIN_SECONDS: Final = 300.0


class HeldCopy(Stored):
    """The holder's own record, from which it restores one that the cluster state has lost."""

    record: Copy


class Holder:
    def __init__(self, host: Host, context: NodeContext) -> None:
        self._records, self._pools, self._events = host.records, host.pools, host.events
        self._own, self._cluster, self._inventory = context.own, context.cluster, host.inventory
        self.limit = StorageLimit(context.cluster)
        self._stores: dict[str, CopyStore] = {}
        self._is_closed = False
        self._held: dict[str, Copy] = {}
        self._locks: defaultdict[str, trio.Lock] = defaultdict(trio.Lock)
        self._rounds: defaultdict[str, set[trio.CancelScope]] = defaultdict(set)
        self._errors: dict[str, str] = {}
        self.controller = Controller(
            "thin the copies of other sites",
            self._reconcile,
            keys=lambda: {*self._held, *self._own_keys(self._cluster.view(COPIES))},
            watches=[
                self._cluster.watch(COPIES, lambda key: self._own_keys([key])),
                self._cluster.watch(PAIRINGS, lambda key: self._held),
            ],
            after=self._cluster.wait_synchronized,
            workers=2,
            expected=(StateUnavailableError,),
        )

    async def open(self) -> None:
        held, unreadable = await load_records(self._records, KIND, HeldCopy, "copy")
        self._held = {one.record.key: one.record for one in held}
        for one in unreadable:
            log.warning("%s", one.notice)

    async def close(self) -> None:
        self._is_closed = True
        for store in self._stores.values():
            await store.aclose()

    def _own_keys(self, keys: Iterable[str]) -> list[str]:
        known = self._cluster.view(COPIES)
        return [
            key
            for key in keys
            if key in self._held or (key in known and known[key].holder == self._own.id)
        ]

    def store(self, pool: str) -> CopyStore:
        if self._is_closed:
            raise VmUnavailableError(
                f"cannot use the copies in pool {pool}", why="the node is stopping"
            )
        if pool not in self._stores:
            self._stores[pool] = CopyStore(self._pools, pool)
        return self._stores[pool]

    def stored(self, copy: Copy) -> SiteCopy:
        """Return the files of a copy that this node holds."""
        return self.store(copy.pool).copy(copy.pairing, copy.project, copy.vm_id)

    async def read(self, key: str) -> Copy:
        """Return the current record of a copy that this node holds. Needs a quorum."""
        copy, _ = await (await self._cluster.start()).read(COPIES, key)
        if copy is None or copy.discarded or copy.holder != self._own.id:
            raise VmNotFoundError(
                f"{self._own.name} does not hold this copy",
                remedy="list the copies with `novacron site status`",
                missing="site_copy",
            )
        return copy

    async def rounds(self, key: str) -> KeptRounds:
        """Return a copy's rounds, oldest first. Needs no quorum."""
        copy = self._held.get(key)
        current = self._cluster.view(COPIES).get(key, copy)
        if copy is None or current is None or current.created_at != copy.created_at:
            return KeptRounds()
        return KeptRounds(
            rounds=tuple(
                KeptRound(
                    id=one.id,
                    received_at=one.received_at,
                    taken_at=one.taken_at,
                    frozen=one.frozen,
                    changed_bytes=one.changed_bytes,
                )
                for one in await self.stored(copy).rounds()
            )
        )

    async def latest_round(self, key: str, expected: str) -> str:
        """Return the id of a copy's latest round, or "". Raises VmError.

        It is asked often, so it opens no history that is in place and recorded as *expected*.
        """
        if (copy := self._held.get(key)) is None:
            return ""
        stored = self.stored(copy)
        if await stored.run(stored.history.is_on_disk) and copy.latest_round == expected:
            return expected
        rounds = (await self.rounds(key)).rounds
        if (latest := rounds[-1].id if rounds else "") != copy.latest_round:
            self.controller.enqueue(key)
        return latest

    def receiving(self, pairing: str) -> set[str]:
        """Return the keys of the partner's copies that are receiving a round."""
        return {key for key, some in self._rounds.items() if some and key.startswith(f"{pairing}/")}

    async def settle(self, key: str) -> None:
        """Abort the round that a copy is receiving, and wait until nothing changes its files."""
        for scope in self._rounds.get(key, ()):
            scope.cancel()
        async with self._locks[key]:
            pass

    @contextlib.asynccontextmanager
    async def writing(self, pairing: Pairing, key: str) -> AsyncIterator[tuple[Copy, int]]:
        """Yield a copy for one round, and the most that the partner may have in its pool.

        It displaces an earlier round, whose link may be cut; a later one or :meth:`settle` ends
        the block early. Raises NovaCronError.
        """
        for earlier in self._rounds[key]:
            earlier.cancel()
        has_begun = False
        with trio.CancelScope() as scope:
            self._rounds[key].add(scope)
            try:
                async with self._locks[key]:
                    copy = await self.read(key)
                    await self._remember(copy)
                    async with self.limit.claim(pairing, copy, self.store(copy.pool)) as most:
                        has_begun = True
                        yield copy, most
            finally:
                self._rounds[key].discard(scope)
                self.controller.enqueue(key)
        if not has_begun:
            raise VmConflictError(
                "the round was interrupted",
                why="a later round has begun, or the copy was promoted or deleted",
                remedy="run `novacron site status` at both sites",
            )

    def note_outcome(self, pairing: Pairing, copy: Copy, error: str) -> None:
        """Record why a round failed here, or with an empty *error* that one has succeeded."""
        if error != self._errors.get(copy.key, copy.error):
            if error:
                log.warning("cannot receive %s from site %s: %s", copy.name, pairing.name, error)
            self._publish_event(pairing.name, copy, "failing" if error else "receiving", error)
        self._errors[copy.key] = error
        self.controller.enqueue(copy.key)

    def _publish_event(self, site: str, copy: Copy, state: str, why: str = "") -> None:
        # Not of the kind "vm": its readers would take the partner's VM for one of this site's.
        data = {"site": site, "copy_of": copy.name, "copy": state} | ({"why": why} if why else {})
        self._events.publish("node", self._own.id, self._own.name, **data)

    async def _remember(self, copy: Copy) -> None:
        earlier = self._held.get(copy.key)
        if earlier is not None and earlier.created_at != copy.created_at:
            await self._delete_files(earlier)
        if self._held.get(copy.key) != copy:
            body = HeldCopy(record=copy).model_dump_json()
            await self._records.apply(Put(KIND, copy.key, None, body))
            self._held[copy.key] = copy

    async def _delete_files(self, copy: Copy) -> None:
        await self._inventory.remember_name(copy.name)
        # Also a pool that was removed by force must not keep the VM from getting a new copy.
        if copy.pool in self._pools.configured().keys() - self._pools.given_up:
            await self.store(copy.pool).delete(self.stored(copy))
            await self.limit.report(copy, self.store(copy.pool))
        await self._records.apply(Remove(KIND, copy.key))
        del self._held[copy.key]
        self._errors.pop(copy.key, None)
        pairing = self._pairing(copy)
        self._publish_event(pairing.name if pairing else copy.pairing, copy, "deleted")

    def _pairing(self, copy: Copy) -> Pairing | None:
        pairings = self._cluster.view(PAIRINGS).values()
        return next((one for one in pairings if one.id == copy.pairing), None)

    async def _reconcile(self, key: str) -> float | None:
        seen = self._cluster.view(COPIES).get(key)
        if seen is not None and (seen.discarded or seen.holder != self._own.id):
            await self.settle(key)
        if self._locks[key].locked():
            return THIN_SECONDS  # The end of the round enqueues the key.
        async with self._locks[key]:
            collections = await self._cluster.start()
            copy = await collections.update(COPIES, key, lambda old: old or self._held.get(key))
            if copy is None:
                return None
            if copy.discarded or copy.holder != self._own.id:
                if key in self._held:
                    await self._delete_files(self._held[key])
                if copy.holder == self._own.id:
                    await collections.update(COPIES, key, lambda now: None if now == copy else now)
                return None
            await self._remember(copy)
            return await self._thin_and_report(copy)

    async def _thin_and_report(self, copy: Copy) -> float:
        collections, pairing = await self._cluster.start(), self._pairing(copy)
        stored, now, delay = self.stored(copy), clock.wall(), THIN_SECONDS
        rounds = await stored.rounds()
        # Revoking is the answer to an attack, and the history is then needed as it is.
        if pairing is not None and pairing.state == "paired" and not copy.locked:
            minimum = pairing.grants.min_history_seconds
            horizon = retention.horizon_seconds(copy.policy.keep_seconds, minimum)
            if copy.ended_at is not None:
                if (left := copy.ended_at + horizon - now) <= 0:
                    await collections.update(
                        COPIES, copy.key, lambda old: discarded(copy) if old == copy else old
                    )
                    return 0.0
                delay = min(delay, left)
            times = [one.received_at for one in rounds]
            if surplus := retention.surplus(times, now, horizon, minimum):
                await stored.remove_rounds([rounds[index].id for index in surplus])
                rounds = await stored.rounds()
        facts: dict[str, object] = {
            "rounds": len(rounds),
            "oldest_at": rounds[0].received_at if rounds else None,
            "used_bytes": await stored.used_bytes(),
            "error": self._errors.get(copy.key, copy.error),
        }
        if not rounds or rounds[-1].id != copy.latest_round:
            facts |= {"latest_round": "", "latest_at": None}
            for last in rounds[-1:]:
                # The sender's time only ever makes a round older than its arrival.
                at = min(last.received_at, max(0.0, last.taken_at - copy.clock_offset_seconds))
                facts |= {"latest_round": last.id, "latest_at": at}

        def with_facts(old: Copy | None) -> Copy | None:
            is_same = old is not None and old.created_at == copy.created_at and not old.discarded
            return old.model_copy(update=facts) if old and is_same else old

        await self.limit.report(copy, self.store(copy.pool))
        await collections.update(COPIES, copy.key, with_facts)
        return delay


def discarded(copy: Copy) -> Copy:
    """Return the record that has its holder delete *copy*."""
    return copy.model_copy(update={"discarded": True, "rounds": 0, "latest_at": None})
