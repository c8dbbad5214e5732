"""Lists the targets for ``vm check`` and a few times a day, so that the records follow them."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.backups import last_backups
from novacron.orchestration.backups.library import BackupLibrary
from novacron.orchestration.backups.records import LAST_BACKUPS, TARGET_CHECKS, Target
from novacron.orchestration.frame.controller import Controller
from novacron.pacing import clock
from novacron.pacing.timeouts import hang_timeout
from novacron.units import VmId
from novacron.vm.errors import VmNotFoundError

INTERVAL_SECONDS: Final = 6 * 3600.0
POLL_SECONDS: Final = 3600.0
LISTING_SECONDS: Final = 600.0
CHECK_SECONDS = hang_timeout(8.0)
"""How long ``vm check`` waits for the targets."""
RECORD_SECONDS: Final = hang_timeout(3.0)
MAX_PARALLEL_LISTINGS: Final = 4  # each restic takes up to 60 MiB to derive its key


class TargetChecks:
    def __init__(self, library: BackupLibrary) -> None:
        self._library = library
        self._cluster = library.cluster
        self._slots = trio.CapacityLimiter(MAX_PARALLEL_LISTINGS)
        self._failed_at: dict[str, float] = {}
        self.controller = Controller(
            "list the backup targets",
            self._list_if_due,
            keys=lambda: {*library.targets, *library.cluster.view(TARGET_CHECKS)},
            resync=POLL_SECONDS,
            after=partial(trio.sleep, POLL_SECONDS),
            expected=(NovaCronError,),
        )

    async def check(self, vm_ids: Collection[VmId]) -> dict[str, str]:
        """Correct the records of the targets that these VMs use. Return, by name, why not."""
        failures: dict[str, str] = {}

        async def check_one(target: Target) -> None:
            failures[target.name] = f"no result within {CHECK_SECONDS:g} s"
            with trio.move_on_after(CHECK_SECONDS):
                try:
                    await self._list(target)
                except NovaCronError as exc:
                    failures[target.name] = str(exc)
                else:
                    del failures[target.name]

        async with trio.open_nursery() as nursery:
            for target in self._used_by(vm_ids):
                nursery.start_soon(check_one, target)
        return failures

    def _used_by(self, vm_ids: Collection[VmId]) -> list[Target]:
        """Return the targets in which these VMs, or their originals, have or had a backup."""
        if not (targets := self._library.targets):
            return []
        vms, records = self._library.census().vms, self._cluster.view(LAST_BACKUPS)
        ids = {*vm_ids, *(one for id in vm_ids if id in vms for one in vms[id].ancestors)}
        # Release 290191266 writes only the status.
        named = {name for id in vm_ids for name in self._library.status(id).latest}
        return [
            target
            for name, target in targets.items()
            if name in named or any(last_backups.key_of(name, id) in records for id in ids)
        ]

    async def _list(self, target: Target) -> None:
        """Unlike :meth:`BackupLibrary.list_all`, return only once the records are corrected."""
        target = await self._library.find_target(target.name)
        collections, missing_on = await self._cluster.start(), ""
        async with self._slots:
            baseline = last_backups.Baseline(self._cluster, target, self._library.cluster_id())
            try:
                corrections = baseline.corrections(await self._library.repository(target).index())
            except VmNotFoundError:
                corrections, missing_on = {}, self._library.restic_node.name
        # In the background too, because thousands of them outlast the caller's patience.
        for key, correction in corrections.items():
            collections.publish(LAST_BACKUPS, key, correction)
        known = last_backups.check_of(target, collections.view(TARGET_CHECKS).get(target.name))
        if missing_on or known.missing_on:
            noted = partial(last_backups.with_repository, target, missing_on)
            await collections.update(TARGET_CHECKS, target.name, noted, within=RECORD_SECONDS)
        for key, correction in corrections.items():
            await collections.update(LAST_BACKUPS, key, correction, within=RECORD_SECONDS)

    async def _list_if_due(self, name: str) -> None:
        if (target := self._library.targets.get(name)) is None:
            self._failed_at.pop(name, None)
            self._cluster.publish(TARGET_CHECKS, name, lambda _: None)
            return
        # A node that cannot reach the target leaves the next turn to another.
        failed_at, now = self._failed_at.get(name), trio.current_time()
        if failed_at is not None and now - failed_at < INTERVAL_SECONDS + 2 * POLL_SECONDS:
            return
        if await self._claim_turn(target):
            self._failed_at[name] = now
            with trio.move_on_after(LISTING_SECONDS):
                await self._list(target)
                del self._failed_at[name]

    async def _claim_turn(self, target: Target) -> bool:
        collections = await self._cluster.start()
        record, revision = await collections.read(TARGET_CHECKS, target.name, within=RECORD_SECONDS)
        check, now = last_backups.check_of(target, record), clock.wall()
        # A clock that was once far ahead must not suspend the listings.
        if abs(now - check.claimed_at) < INTERVAL_SECONDS:
            return False
        claim = TARGET_CHECKS.put(target.name, check.model_copy(update={"claimed_at": now}))
        expected = [TARGET_CHECKS.expect(target.name, revision)]
        return bool(await collections.commit(expected, [claim], within=RECORD_SECONDS))
