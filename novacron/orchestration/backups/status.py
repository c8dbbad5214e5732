"""Answers "is everything backed up?" from what the targets hold at this moment."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.backups import coverage, findings
from novacron.orchestration.backups.coverage import Listing
from novacron.orchestration.backups.library import BackupLibrary
from novacron.orchestration.backups.records import Finding, Target
from novacron.orchestration.backups.requests import ReadBackupStatus
from novacron.orchestration.backups.schedule_notes import active_schedules
from novacron.orchestration.backups.targets import backup_view, responding
from novacron.orchestration.backups.verification_log import VerificationLog
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.nodes.vm_history.core import Census, KnownVm
from novacron.pacing import clock
from novacron.parsing.project_names import is_test_project, project_of
from novacron.security.access.scope import EVERYTHING, ProjectScope
from novacron.tasks.references import as_name, find
from novacron.units import VmId
from novacron.vm.backups.manifest import Lineage
from novacron.vm.errors import VmNotFoundError

if TYPE_CHECKING:
    from novacron import responses

MAX_LISTINGS_PER_TARGET: Final = 2  # not in all, or a dead target would make others seem so
UNCACHED_SECONDS = 12.0  # of the 22 s in which a target must respond
NODE_SECONDS: Final = 3.0  # a node that is merely busy must not fail `--check`


class BackupOverview:
    def __init__(
        self,
        library: BackupLibrary,
        log: VerificationLog,
        neighbours: Neighbours,
    ) -> None:
        self._library = library
        self._log = log
        self._neighbours = neighbours
        self._slots: dict[str, trio.CapacityLimiter] = defaultdict(
            partial(trio.CapacityLimiter, MAX_LISTINGS_PER_TARGET)
        )

    async def read(
        self, request: ReadBackupStatus, scope: ProjectScope = EVERYTHING
    ) -> responses.BackupOverview:
        """Raises VmNotFoundError for an unknown VM. A target's failure is part of the response."""
        await self._library.cluster.load()
        await self._neighbours.query_all(NODE_SECONDS)
        census = self._library.census(just_asked=True)
        vms = {id: vm for id, vm in census.vms.items() if not is_test_project(project_of(vm.name))}
        if request.source is not None:
            one = _find_vm(census, request.source)
            vms = {one.id: one}
        listings = await self._list_targets()
        now = clock.wall()
        schedules = self._library.schedules.by_project(project_of(vm.name) for vm in vms.values())
        restored = {vm.id: vm for vm in self._library.vms() if vm.ancestors}
        views = [
            coverage.vm_view(
                vm,
                schedules[project_of(vm.name)],
                self._library.status(vm.id),
                [self._evidence(one, vm.id, restored.get(vm.id), census) for one in listings],
                now,
            )
            for vm in sorted(vms.values(), key=lambda vm: vm.name.lower())
        ]
        for view in views:
            view["has_attached_backup"] = self._library.holds.is_attached(view["id"])
        problems = self._doubts() + [text for one in listings for text in one.problems]
        return {
            "ok": not problems and all(one["state"] == "ok" for one in views),
            "checked_at": now,
            "checked_from": self._neighbours.own.name,
            "vms": views,
            "uncovered": [one["name"] for one in views if not one["schedules"]],
            "targets": [_target_view(one) for one in listings],
            "problems": problems,
            "backups": self._backups(listings, next(iter(vms))) if request.source else [],
            "away": [] if request.source else self._away(census, scope),
        }

    def _evidence(
        self, listing: Listing, id: VmId, restored: Lineage | None, census: Census
    ) -> tuple[Listing, Sequence[Finding]]:
        """Return what a target has of the VM *id*, and what verifications have found about that."""
        found = self._log.of(listing.target, id)
        if restored is None:
            return listing, found
        listing = coverage.with_inherited(listing, restored, census, self._library.cluster_id())
        earlier = [
            one
            for ancestor in {backup.vm_id for backup in listing.by_vm.get(id, ())} - {id}
            for one in self._log.of(listing.target, ancestor)
            if one.backup and one.backup_created_at <= restored.ancestors[ancestor]
        ]
        return listing, findings.merged((*earlier, *found), clock.wall())

    def _away(self, census: Census, scope: ProjectScope) -> list[responses.ScheduledVmAtSite]:
        views: list[responses.ScheduledVmAtSite] = []
        for vm in sorted(census.away.values(), key=lambda vm: vm.name.lower()):
            if vm.is_paired and vm.former and scope.lists(vm.name):
                tags = vm.former.get("tags", ())
                if names := active_schedules(self._library.cluster, vm.id, vm.name, tags):
                    views.append(
                        {"id": vm.id, "name": vm.name, "site": vm.site, "schedules": names}
                    )
        return views

    def _doubts(self) -> list[str]:
        """Say why the list of VMs, or what is recorded about them, may be incomplete."""
        doubts = [
            f"node {one.node.name} did not report its VMs, so some may be missing here: {one.why}"
            for one in self._neighbours.cached()
            if one.state != "answers"
        ]
        if not self._library.cluster.is_complete:
            doubts.append("this node has had no quorum since it started, so its records may be old")
        return doubts

    async def _list_targets(self) -> list[Listing]:
        found: dict[str, Listing] = {}

        async def list_one(target: Target) -> None:
            found[target.name] = await self._list(target)

        async with trio.open_nursery() as nursery:
            for target in self._library.targets.values():
                nursery.start_soon(list_one, target)
        return [found[name] for name in sorted(found)]

    async def _list(self, target: Target) -> Listing:
        index, free_bytes = None, None
        problems, is_cached = [], False
        try:
            repository = self._library.repository(target)
            with responding(target, self._library.restic_node.name):
                async with self._slots[target.name]:
                    with trio.move_on_after(UNCACHED_SECONDS):
                        index = await self._library.list_all(target, repository.uncached_index)
                    if index is None:
                        # Thousands of files, far away. The target still says which of them exist.
                        index = await self._library.list_all(target, repository.index)
                        is_cached = True
                    free_bytes = await repository.free_bytes()
        except NovaCronError as exc:
            unreachable = (
                f"backup target {target.name} is unreachable from {self._neighbours.own.name}: "
            )
            problems.append(f"{'' if index else unreachable}{exc}")
        if index and index.unreadable:
            problems.append(f"backup target {target.name} is damaged: {index.unreadable[0]}")
        if free_bytes == 0:
            problems.append(f"backup target {target.name} is full")
        index = index and self._library.with_owners(index)
        listing = coverage.listing_of(target, index, free_bytes, problems, clock.wall())
        return listing._replace(is_cached=is_cached)

    def _backups(self, listings: Sequence[Listing], vm_id: VmId) -> list[responses.VmBackup]:
        views = [
            backup_view(one.target.name, backup, whole=not one.listed.missing_files(backup))
            for one in listings
            if one.listed
            for backup in self._library.match(one.listed, vm_id).backups
        ]
        return sorted(views, key=lambda one: one["created_at"])


def _find_vm(census: Census, source: str) -> KnownVm:
    try:
        return find(source, census.vms, lambda vm: vm.name, "VM", "novacron vm list")
    except VmNotFoundError as exc:
        for vm in census.away.values():
            if vm.is_paired and vm.former and vm.name.lower() == as_name(source).lower():
                why, remedy = f"it has gone to site {vm.site}", "run the command at that site"
                raise VmNotFoundError(exc.what, why=why, remedy=remedy, missing="vm") from exc
        raise


def _target_view(listing: Listing) -> responses.CheckedBackupTarget:
    return {
        "name": listing.target.name,
        "location": listing.target.location.url,
        "reachable": listing.listed is not None,
        "cached": listing.is_cached,
        "free_bytes": listing.free_bytes,
        "backups": len(listing.listed.backups) if listing.listed else None,
    }
