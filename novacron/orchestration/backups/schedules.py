"""Creating, listing, pausing and deleting backup schedules."""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

import trio

from novacron.orchestration.backups import core, findings
from novacron.orchestration.backups.library import BackupLibrary
from novacron.orchestration.backups.records import SCHEDULES, Schedule, may_cover
from novacron.orchestration.backups.requests import SetBackupSchedule
from novacron.orchestration.backups.verification_log import VerificationLog
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.system.time_zones import find_time_zone, host_time_zone
from novacron.tasks.references import find
from novacron.vm.errors import VmInvalidError, VmNotFoundError

if TYPE_CHECKING:
    from novacron import responses

OVERDUE_SECONDS = 6 * 3600  # as in the alert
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

    async def list(self) -> responses.BackupScheduleList:
        await self._library.cluster.load()
        return {
            "schedules": [self._view(one) for _, one in sorted(self._library.schedules.items())]
        }

    async def set(self, request: SetBackupSchedule) -> responses.BackupSchedule:
        """Create or replace a schedule. Raises VmError, or StateError without a quorum."""
        if request.all == bool(request.vms or request.tags):
            raise VmInvalidError(
                f"cannot save backup schedule {request.name}",
                why="a schedule covers either all VMs or some",
                remedy="pass either --all, or --vm and --tag",
            )
        new = Schedule(
            name=request.name.lower(),
            target=(await self._library.find_target(request.target)).name,
            vms=None if request.all else await self._find_vms(request.name, request.vms),
            tags=tuple(sorted(set(request.tags))),
            at=request.at.zfill(5),
            days=tuple(day for day in core.WEEKDAYS if day in request.days),
            time_zone=await trio.to_thread.run_sync(_find_time_zone, request.time_zone),
            since=time.time(),
            verify=request.verify,
            verify_since=time.time(),
            managed_by=request.managed_by,
            **request.model_dump(include=_RETENTION),
        )
        collections = await self._library.cluster.start()
        saved = await collections.update(SCHEDULES, new.name, partial(_replacing, new))
        return self._view(saved or new)

    async def set_paused(self, name: str, paused: bool) -> responses.BackupSchedule:
        """Pause or resume a schedule. Raises VmNotFoundError, or StateError without a quorum."""

        def change(old: Schedule | None) -> Schedule:
            if old is None:
                raise _not_found(name)
            resumed_at = time.time() if old.paused and not paused else old.resumed_at
            return old.model_copy(update={"paused": paused, "resumed_at": resumed_at})

        saved = await (await self._library.cluster.start()).update(SCHEDULES, name.lower(), change)
        assert saved is not None
        return self._view(saved)

    async def delete(self, name: str) -> responses.Deleted:
        """Delete a schedule. Its backups stay, and no longer expire."""

        def remove(old: Schedule | None) -> None:
            if old is None:
                raise _not_found(name)

        await (await self._library.cluster.start()).update(SCHEDULES, name.lower(), remove)
        return {"deleted": name.lower()}

    def _vm_names(self) -> dict[str, str]:
        names = {vm["id"]: vm["name"] for one in self._neighbours.cached() for vm in one.vms}
        return names | {id: vm.name for id, vm in self._inventory.vms.items()}

    async def _find_vms(self, schedule: str, references: Sequence[str]) -> dict[str, str]:
        await self._neighbours.query_all()
        vms = {id: (id, name) for id, name in self._vm_names().items() if may_cover(schedule, name)}
        return dict(
            find(one, vms, lambda vm: vm[1], "VM", "novacron vm list") for one in references
        )

    def _problem(self, schedule: Schedule, vm_id: str) -> str:
        """From the shared status, so that it also covers a node that is down or too old."""
        status = self._library.status(vm_id)
        done = status.done.get(schedule.name)
        if schedule.paused:
            return ""
        if done and is_overdue(schedule, done, time.time()):
            return status.errors.get(schedule.target, "its backup is overdue")
        target = self._library.targets.get(schedule.target)
        failed = target and findings.failure(self._log.of(target, vm_id), self._library.schedules)
        return status.errors.get(
            schedule.target, findings.describe(failed, schedule.target) if failed else ""
        )

    def _view(self, schedule: Schedule) -> responses.BackupSchedule:
        names = {
            id: name for id, name in self._vm_names().items() if may_cover(schedule.name, name)
        }
        tags: dict[str, Sequence[str]] = {
            vm["id"]: vm.get("tags", ()) for one in self._neighbours.cached() for vm in one.vms
        }
        tags |= {id: vm.tags for id, vm in self._inventory.vms.items()}
        covered = {id: name for id, name in names.items() if schedule.covers(id, name, tags[id])}
        covered |= schedule.vms or {}
        unused = [tag for tag in schedule.tags if not any(tag in tags[id] for id in names)]
        errors = {names[id]: self._problem(schedule, id) for id in covered.keys() & names.keys()}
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
            "vms": sorted(names[id] for id in schedule.vms or () if id in names),
            "next_run_at": core.next_run(schedule, time.time()),
            "problems": [f"{name}: {error}" for name, error in sorted(errors.items()) if error]
            + [f"{covered[id]}: no node reports this VM" for id in covered if id not in names]
            + [f"no VM has the tag {tag}" for tag in unused],
        }


def is_overdue(schedule: Schedule, covered_at: float, now: float) -> bool:
    """Return whether a VM that needed no backup at *covered_at* has waited too long for one."""
    due_at = core.next_run(schedule, max(covered_at, schedule.since))
    return max(due_at, schedule.resumed_at) < now - OVERDUE_SECONDS


def _not_found(name: str) -> VmNotFoundError:
    return VmNotFoundError(
        f"backup schedule {name} does not exist", remedy="see `novacron backup schedule`"
    )


def _replacing(new: Schedule, old: Schedule | None) -> Schedule:
    """An edit never resumes. One that leaves the times alone must not drop an overdue run."""
    if old is None:
        return new
    same_times = (old.at, old.days, old.time_zone) == (new.at, new.days, new.time_zone)
    kept = {"paused": old.paused, "resumed_at": old.resumed_at, "managed_by": old.managed_by}
    kept |= {"since": old.since} if same_times else {}
    kept |= {"verify_since": old.verify_since} if old.verify == new.verify else {}
    return new.model_copy(update=kept)


def _find_time_zone(name: str | None) -> str:
    """Return the IANA name of a time zone, or of this host's. Blocks."""
    found = host_time_zone() if name is None else find_time_zone(name)
    if found is None:
        raise VmInvalidError(
            f"unknown time zone {name}", remedy="use a name like Europe/Berlin or UTC"
        )
    return found
