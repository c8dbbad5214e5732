"""Operations on pools: list, accept, check and repair."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

import trio

from novacron.database.host_records import Remove
from novacron.errors import NovaCronError
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.host.pool_sharing import PoolSharing
from novacron.orchestration.host.write_fences import WriteFences
from novacron.orchestration.storage.pool_proofs import PoolSharingProofs
from novacron.orchestration.vms.overlays import Overlays
from novacron.orchestration.vms.trash.store import TrashStore
from novacron.units import VmId
from novacron.vm.errors import VmError
from novacron.vm.storage.drivers import driver_for, pool_driver
from novacron.vm.storage.findings import Finding
from novacron.vm.storage.pool import GIVEN_UP_RECORD, LOCAL, Pool, PoolUnavailableError

if TYPE_CHECKING:
    from novacron import responses

MERGE_WAIT_SECONDS = 20.0
"""How long a repair waits for its merges; a longer one continues as a task."""


class PoolService:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        overlays: Overlays,
        trash: TrashStore,
        sharing: PoolSharing,
        proofs: PoolSharingProofs,
    ) -> None:
        self._records = host.records
        self._pools = host.pools
        self._inventory = host.inventory
        self._tasks = host.tasks
        self._overlays = overlays
        self._trash = trash
        self._sharing = sharing
        self._proofs = proofs
        self._has_peers = context.peers.all_nodes
        self.fences = WriteFences(context)
        self._peers = context.peers
        self._fence = Fence(context.hooks)

    async def describe_pools(self) -> list[responses.Pool]:
        return [await self.describe_pool(pool) for pool in list(self._pools.configured().values())]

    async def accept(self, name: str) -> responses.Pool:
        """Accept the pool's current directory as its storage, also if given up. Raises VmError."""
        pool, was_given_up = self._pools.configured().get(name), name in self._pools.given_up
        pool = pool or self._pools.get(name)
        try:
            await self._pools.accept(pool)
            if was_given_up:
                with trio.CancelScope(shield=True):
                    await self._records.apply(Remove(GIVEN_UP_RECORD, name))
                    was_given_up = False
        finally:
            if was_given_up:
                self._pools.give_up(name)
        await self._proofs.accept(pool)
        return await self.describe_pool(pool)

    async def check(self, name: str | None = None, *, repair: bool = False) -> responses.PoolReport:
        """Compare the files in one pool, or all, with the records. Raises VmNotFoundError."""
        reported: list[tuple[Finding, bool]] = []
        for pool in [self._pools.get(name)] if name else self._pools.all():
            findings = left = await self._find_confirmed_problems(pool)
            if repair and findings:
                await self._trash_orphans_and_merge(pool, findings)
                left = await self._find_confirmed_problems(pool)
            reported += [
                (one, one not in left and not (repair and self._tasks.busy(one.owner)))
                for one in dict.fromkeys(findings + left)
            ]
        return {
            "clean": all(repaired for _, repaired in reported),
            "findings": [self._finding_as_json(*one) for one in reported],
        }

    async def describe_pool(self, pool: Pool) -> responses.Pool:
        space, why = None, ""
        try:
            space = await self._pools.space(pool)
        except PoolUnavailableError as exc:
            why = str(exc)
        status = self._pools.status(pool)
        shown: responses.Pool = {
            "name": pool.name,
            "path": pool.location or str(pool.path),
            "driver": pool.driver_name,
            "shared": pool.shared,
            "state": "given-up" if pool.name in self._pools.given_up else status.state,
            "id": status.id or None,
            "size_bytes": space.size_bytes if space else None,
            "free_bytes": space.free_bytes if space else None,
            "why": why,
        }
        if refusal := pool.why_no_failover():
            shown["no_failover"] = refusal
        elif pool.shared and self._has_peers():
            fencing = self.fences.of_pool(pool)
            shown["fence"], shown["fence_seconds"] = fencing.kind, fencing.seconds
            shown["fence_risk"] = fencing.risk
        if not pool.capabilities.thin_overlays:
            shown["full_size"] = True
        return shown

    def _finding_as_json(self, finding: Finding, repaired: bool) -> responses.PoolFinding:
        """Describe a problem found by a storage pool check, and whether it was repaired."""
        vm = self._inventory.vms.get(VmId(finding.owner))
        return {
            "pool": finding.pool,
            "kind": finding.kind,
            "file": finding.file,
            "summary": finding.summary,
            "remedy": finding.remedy,
            "vm": vm.name if vm else None,
            "repaired": repaired,
        }

    async def _find_confirmed_problems(self, pool: Pool) -> list[Finding]:
        """Return the mismatches between a pool's files and the records that two scans find."""
        try:
            await self._pools.require_present([pool.name])
            if not (first := await self._compare_files_with_records(pool)):
                return []
            found = await self._without_foreign(pool, first)
            # A task may have started and ended during the scan: only what both scans find counts.
            second = set(await self._compare_files_with_records(pool))
            await self._pools.require_present([pool.name])
        except PoolUnavailableError as exc:
            return [Finding(pool.name, "absent", "", "", exc.why, exc.remedy)]
        return [finding for finding in found if finding in second]

    async def _compare_files_with_records(self, pool: Pool) -> list[Finding]:
        inventory, twins = self._inventory, await self._pools.twins(pool.name)
        vms, images, claimed = dict(inventory.vms), dict(inventory.images), self._busy_ids_text()
        driver = pool_driver(self._pools, pool)
        findings = await driver.check([*vms.values()], [*images.values()], twins)
        claimed += self._busy_ids_text()
        return [
            finding
            for finding in findings
            if finding.owner not in claimed
            and vms.get(VmId(finding.owner)) is inventory.vms.get(VmId(finding.owner))
            and images.get(finding.owner) is inventory.images.get(finding.owner)
        ]

    def _busy_ids_text(self) -> str:
        """Return text containing the ids of the VMs and images whose files are in flux."""
        tasks = [
            (task.holds, task.arguments, [step.arguments for step in task.undo])
            for task in self._tasks.unfinished()
        ]
        migrating = [vm.id for vm in self._inventory.vms.values() if vm.is_migrating]
        return json.dumps([tasks, migrating, [one.id for one in self._inventory.unreadable]])

    async def _without_foreign(self, pool: Pool, findings: list[Finding]) -> list[Finding]:
        """Drop findings about files that another node may own, or that are backing files."""
        if await self._pools.is_shared(pool.name):
            moved = {
                id for id in {VmId(one.owner) for one in findings} if await self._may_have_moved(id)
            }
            findings = [one for one in findings if one.owner not in moved]
        unowned = [
            one for one in findings if one.kind == "orphan" and one.owner not in self._inventory.vms
        ]
        if unowned and await self.may_be_shared(pool):
            foreign = set(unowned)
        else:
            foreign = {
                one
                for one in unowned
                if one.file.startswith("images/")
                and await driver_for(self._pools, pool.name).vms_using_image(one.file)
            }
        return [one for one in findings if one not in foreign]

    async def _may_have_moved(self, vm_id: VmId) -> bool:
        """Return whether another node may own the VM, so that the local record may be stale."""
        try:
            await self._fence.confirm_owner(vm_id)
            self._fence.deadline(vm_id, vm_id)
        except VmError:
            return True
        return False

    async def may_be_shared(self, pool: Pool) -> bool:
        """Return whether another node may share *pool*, even if vm.shared_pools omits it."""
        if await self._pools.is_shared(pool.name):
            return True
        if pool.name == LOCAL and not await self._pools.twins(LOCAL):
            return False
        for node in self._peers.all_nodes():
            try:
                if await self._sharing.probe(node.id, pool.name):
                    return True
            except NovaCronError:
                return True
        return False

    async def _trash_orphans_and_merge(self, pool: Pool, findings: list[Finding]) -> None:
        """Repair a pool: move orphaned files to the trash, and merge leftover overlays."""
        if orphans := [one.file for one in findings if one.kind == "orphan"]:
            await self._trash.add_orphans(pool.name, orphans)
        unmerged = {VmId(one.owner) for one in findings if one.kind in ("unmerged", "stale")}
        for id in unmerged:
            if vm := self._inventory.vms.get(id):
                await self._overlays.merge_later(vm, ())
        with trio.move_on_after(MERGE_WAIT_SECONDS):
            for id in unmerged:
                while active := self._tasks.active(id):
                    await self._tasks.wait_ended(active[0].id)
