"""Creating, listing, pausing and deleting backup schedules."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

import trio

from novacron.orchestration.backups import core, deletion_rules, findings
from novacron.orchestration.backups.library import BackupLibrary
from novacron.orchestration.backups.records import MEMBER_SCHEDULES, Schedule, may_cover
from novacron.orchestration.backups.requests import SetBackupSchedule
from novacron.orchestration.backups.schedule_index import collection_of
from novacron.orchestration.backups.schedule_store import ScheduleStore, not_found
from novacron.orchestration.backups.verification_log import VerificationLog
from novacron.orchestration.frame.records.projects import DELETE_BACKUPS
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.host.promises import Change, RecordChange
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.nodes.vm_history.core import Census, Fate, KnownVm
from novacron.pacing import clock
from novacron.parsing.project_names import SEPARATOR, project_of, with_project
from novacron.system.time_zones import find_time_zone, host_time_zone
from novacron.tasks import conditions
from novacron.tasks.references import find
from novacron.units import VmId
from novacron.vm.errors import VmInvalidError

if TYPE_CHECKING:
    from novacron import responses

OVERDUE_SECONDS = 6 * 3600  # as in the alert
SPEC_VERSION_WITH_MEMBER_SCHEDULES = 8
_RETENTION = {"keep_last", "keep_daily", "keep_weekly", "keep_monthly"}


class BackupSchedules:
    def __init__(
        self,
        library: BackupLibrary,
        log: VerificationLog,
        inventory: Inventory,
        neighbours: Neighbours,
    ) -> None:
        self._library = library
        self._log = log
        self._inventory = inventory
        self._neighbours = neighbours

    async def list(
        self, is_listed: Callable[[str], bool] = lambda name: True
    ) -> responses.BackupScheduleList:
        """List the schedules without a project, and those whose name *is_listed*."""
        await self._library.cluster.load()
        schedules = sorted(self._library.schedules.items())
        shown = [one for name, one in schedules if SEPARATOR not in name or is_listed(name)]
        return {"schedules": [*self._views(shown)]}

    async def named(self, name: str) -> Sequence[responses.BackupSchedule]:
        """Return the schedules with this full name: that of administrators, that of members."""
        await self._library.cluster.load()
        schedules, keys = self._library.schedules, {name.lower(), with_project(name).lower()}
        return self._views([schedules[key] for key in sorted(keys) if key in schedules])

    async def set(self, request: SetBackupSchedule) -> responses.BackupSchedule:
        """Create or replace a schedule. Raises VmError, or StateError without a quorum."""
        return self._views([await self._set(request, dry_run=False)])[0]

    async def plan_set(self, request: SetBackupSchedule) -> Change:
        saved = await self._set(request, dry_run=True)
        return self._change(saved, saved)

    async def _set(self, request: SetBackupSchedule, *, dry_run: bool) -> Schedule:
        if request.all == bool(request.vms or request.tags):
            raise VmInvalidError(
                f"cannot save backup schedule {request.name}",
                why="a schedule covers either all VMs or some",
                remedy="pass either --all, or --vm and --tag",
            )
        name = (with_project(request.name) if request.by_members else request.name).lower()
        new = Schedule(
            name=name,
            target=(await self._library.find_target(request.target)).name,
            vms=None if request.all else await self._find_vms(name, request.vms),
            tags=tuple(sorted(set(request.tags))),
            at=request.at.zfill(5),
            days=tuple(day for day in core.WEEKDAYS if day in request.days),
            time_zone=await trio.to_thread.run_sync(_find_time_zone, request.time_zone),
            since=clock.wall(),
            verify=request.verify,
            verify_since=clock.wall(),
            managed_by=request.managed_by,
            by_members=request.by_members,
            **request.model_dump(include=_RETENTION),
        )
        return await (await self._store(new.name, dry_run)).save(new)

    async def set_paused(
        self, name: str, paused: bool, *, by_members: bool = False
    ) -> responses.BackupSchedule:
        """Pause or resume a schedule. Raises as :meth:`ScheduleStore.change`."""
        return self._views([await self._set_paused(name, paused, by_members, dry_run=False)])[0]

    async def plan_paused(self, name: str, paused: bool, *, by_members: bool) -> Change:
        saved = await self._set_paused(name, paused, by_members, dry_run=True)
        return self._change(saved, saved)

    async def _set_paused(
        self, name: str, paused: bool, by_members: bool, *, dry_run: bool
    ) -> Schedule:
        def change(old: Schedule) -> Schedule:
            resumed_at = clock.wall() if old.paused and not paused else old.resumed_at
            return old.model_copy(update={"paused": paused, "resumed_at": resumed_at})

        store, verb = await self._store(name, dry_run), "pause" if paused else "resume"
        return await store.change(name.lower(), verb, change, members=by_members)

    async def delete(self, name: str, *, by_members: bool = False) -> responses.Deleted:
        """Delete a schedule. Its backups stay, and no longer expire."""
        return {"deleted": (await self._delete(name, by_members, dry_run=False)).name}

    async def plan_delete(self, name: str, *, by_members: bool) -> Change:
        return self._change(await self._delete(name, by_members, dry_run=True), None)

    async def _delete(self, name: str, by_members: bool, *, dry_run: bool) -> Schedule:
        store = await self._store(name, dry_run)
        return await store.change(name.lower(), "delete", lambda _: None, members=by_members)

    def _change(self, schedule: Schedule, new: Schedule | None) -> Change:
        name = schedule.name
        either = [*filter(None, (self._library.schedules.get(name), schedule))]
        # An administrator's schedule takes the members' of its name with it.
        records = [RecordChange(MEMBER_SCHEDULES.name, name, None)]
        return Change(
            records=[*records, RecordChange(collection_of(schedule).name, name, new)],
            concerns=[
                id
                for id, vm in self._library.census().vms.items()
                if any(one.covers(id, vm.name, vm.tags) for one in either)
            ],
            components=["backups"],
        )

    async def _store(self, name: str, dry_run: bool) -> ScheduleStore:
        if dry_run and not self._library.cluster.is_in_cluster:
            raise not_found(name.lower())  # Looking for it would start the cluster state.
        return ScheduleStore(await self._library.cluster.start(), dry_run=dry_run)

    async def _find_vms(self, schedule: str, references: Sequence[str]) -> dict[str, str]:
        await self._neighbours.query_all()
        census = self._library.census(just_asked=True)
        old = self._library.schedules.get(schedule)
        named = (old and old.vms) or {}
        here = {id: vm.name for id, vm in census.vms.items()}
        names = _away_names(census, named) | here
        vms = {id: (id, name) for id, name in names.items() if may_cover(schedule, name)}
        found = dict(
            find(one, vms, lambda vm: vm[1], "VM", "novacron vm list") for one in references
        )
        # No request can name a VM at another site whose name means another VM.
        hiding = {name.lower() for name in (here | found).values()}
        away = {id: vm.name for id, vm in census.away.items() if vm.is_paired and id in named}
        away |= _arriving_names(census, named)
        hidden = [id for id, name in away.items() if name.lower() in hiding and id not in names]
        return {id: named[id] for id in hidden} | found

    def _problem(self, schedule: Schedule, vm_id: VmId) -> str:
        """From the shared status, so that it also covers a node that is down or too old."""
        status = self._library.status(vm_id)
        done = status.done.get(schedule.name)
        if schedule.paused:
            return ""
        if done and is_overdue(schedule, done, clock.wall()):
            return status.errors.get(schedule.target, "its backup is overdue")
        target = self._library.targets.get(schedule.target)
        failed = target and findings.failure(self._log.of(target, vm_id), self._library.schedules)
        return status.errors.get(
            schedule.target, findings.describe(failed, schedule.target) if failed else ""
        )

    def _older_nodes(self) -> Container[str]:
        """Return the ids of the nodes whose release knows no schedules of members."""
        return {
            one.node.id
            for one in self._neighbours.cached()
            if one.host and one.host.spec_version < SPEC_VERSION_WITH_MEMBER_SCHEDULES
        }

    def _views(self, schedules: Sequence[Schedule]) -> Sequence[responses.BackupSchedule]:
        census = self._library.census()
        ids = set(self._inventory.vms).union(*(n.vms.ids() for n in self._neighbours.cached()))
        reported = [vm for id, vm in census.vms.items() if id in ids]
        by_project = defaultdict(list)
        for vm in reported:
            by_project[project_of(vm.name)].append(vm)
        return [
            self._view(
                one, census, by_project[project_of(one.name)] if SEPARATOR in one.name else reported
            )
            for one in schedules
        ]

    def _view(
        self, schedule: Schedule, census: Census, reported: Sequence[KnownVm]
    ) -> responses.BackupSchedule:
        conditions.show("backup schedule", schedule)
        vms = {vm.id: vm for vm in reported if may_cover(schedule.name, vm.name)}
        named = schedule.vms or {}
        absent = [(name, census.fate(id, name)) for id, name in named.items() if id not in vms]
        # Clients save what they have read, so the list also has the VMs that may come back.
        silent = {one.node.id for one in self._neighbours.cached() if one.state == "silent"}
        known = (census.vms[id] for id in named if id in census.vms)
        names = _away_names(census, named) | {
            vm.id: vm.name for vm in known if vm.id in vms or vm.node in silent
        }
        listed = {
            id: names[id] for id in named if id in names and may_cover(schedule.name, names[id])
        }
        older = self._older_nodes() if schedule.by_members and not schedule.paused else ()
        unused = [tag for tag in schedule.tags if not any(tag in vm.tags for vm in vms.values())]
        errors = {
            vm.name: f"its node {vm.node_name} runs no schedules of members until it is upgraded"
            if vm.node in older
            else self._problem(schedule, id)
            for id, vm in vms.items()
            if schedule.covers(id, vm.name, vm.tags)
        }
        may_delete = not schedule.by_members or deletion_rules.may_delete(
            self._library.cluster, project_of(schedule.name)
        )
        return {
            "name": schedule.name,
            "target": schedule.target,
            "tags": [*schedule.tags],
            "at": schedule.at,
            "days": [*schedule.days],
            "time_zone": schedule.time_zone,
            "keep_last": schedule.keep_last,
            "keep_daily": schedule.keep_daily,
            "keep_weekly": schedule.keep_weekly,
            "keep_monthly": schedule.keep_monthly,
            "verify": schedule.verify,
            "paused": schedule.paused,
            "all": schedule.vms is None,
            "managed_by": schedule.managed_by,
            "by_members": schedule.by_members,
            "may_delete": may_delete,
            "vms": sorted(listed.values()),
            "vms_by_id": listed,
            "next_run_at": core.next_run(schedule, clock.wall()),
            "problems": [f"{name}: {error}" for name, error in sorted(errors.items()) if error]
            + [_describe_absent(schedule, name, fate) for name, fate in absent]
            + [f"no VM has the tag {tag}" for tag in unused]
            + [*_members_problems(schedule, may_delete=may_delete)],
        }


def _members_problems(schedule: Schedule, *, may_delete: bool) -> Iterator[str]:
    if schedule.by_members and schedule.vms == {} and not schedule.tags:
        yield "it covers no VM, because all its VMs have left the project"
    if not may_delete and core.retention_rules(schedule):
        yield (
            f"it keeps all backups until an administrator allows {DELETE_BACKUPS} "
            f"in project {project_of(schedule.name)}"
        )


def _away_names(census: Census, named: Mapping[VmId, str]) -> dict[str, str]:
    """Return the names, by id, that mean a VM at another site, or a *named* one on its way back.

    Among namesakes, *named* ids win.
    """
    away = {id: vm.name for id, vm in census.away.items()} | _arriving_names(census, named)
    taken = {vm.name.lower() for vm in census.vms.values()} if away else ()
    by_name = {away[id].lower(): id for id in sorted(away, key=named.__contains__)}
    return {id: away[id] for name, id in by_name.items() if name not in taken}


def _arriving_names(census: Census, named: Mapping[VmId, str]) -> dict[VmId, str]:
    return {id: name for id, name in named.items() if census.is_arriving(id)}


def _describe_absent(schedule: Schedule, name: str, fate: Fate) -> str:
    if schedule.by_members and not may_cover(schedule.name, fate.name):
        return f"{name}: it has left the project"
    return f"{fate.name}: {_why_absent(schedule, fate)}"


def _why_absent(schedule: Schedule, fate: Fate) -> str:
    if fate.state == "away":
        return f"it has gone to site {fate.site}, where this schedule does not run"
    if fate.state == "deleted":
        return "the cluster no longer has this VM"
    if not may_cover(schedule.name, fate.name):
        return f"it has moved to project {project_of(fate.name)}, which this schedule cannot cover"
    if fate.state == "restored":
        return "it was restored, and its node has not added it to this schedule yet"
    return "no node reports this VM"


def is_overdue(schedule: Schedule, covered_at: float, now: float) -> bool:
    """Return whether a VM that needed no backup at *covered_at* has waited too long for one."""
    due_at = core.next_run(schedule, max(covered_at, schedule.since))
    return max(due_at, schedule.resumed_at) < now - OVERDUE_SECONDS


def _find_time_zone(name: str | None) -> str:
    """Return the IANA name of a time zone, or of this host's. Blocks."""
    found = host_time_zone() if name is None else find_time_zone(name)
    if found is None:
        raise VmInvalidError(
            f"unknown time zone {name}", remedy="use a name like Europe/Berlin or UTC"
        )
    return found
