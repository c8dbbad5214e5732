"""Writes schedules, and keeps those of administrators and those of members apart.

In a project both kinds share the names, since its members see all of them. An administrator's
schedule without a project may be hidden from the members of ``default``, so theirs are named
``default_NAME``, as no other is.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from novacron.cluster.collections.service import Collections
from novacron.cluster.state.errors import StateUnavailableError
from novacron.cluster.state.store import Delete, Put
from novacron.errors import DeniedError
from novacron.orchestration.backups.records import MEMBER_SCHEDULES, SCHEDULES, Schedule
from novacron.orchestration.backups.schedule_index import belongs_to, collection_of
from novacron.orchestration.frame.records.projects import (
    PROJECTS,
    RESERVATIONS,
    Project,
    Reservations,
    or_default,
)
from novacron.orchestration.projects.core import not_found_error
from novacron.parsing.project_names import (
    DEFAULT_PROJECT,
    SEPARATOR,
    project_of,
    short_name,
    with_project,
)
from novacron.tasks import conditions
from novacron.vm.errors import ProjectQuotaError, VmNotFoundError

MAX_MEMBER_SCHEDULES: Final = 10
"""Of one project. Each runs at most once a day."""
MAX_ATTEMPTS: Final = 10


class ScheduleStore:
    """Takes full names in lower case. Each method raises StateError without a quorum.

    In a *dry_run* they check and return the same, and write nothing.
    """

    def __init__(self, collections: Collections, *, dry_run: bool = False) -> None:
        self._collections = collections
        self._is_dry_run = dry_run

    async def save(self, new: Schedule) -> Schedule:
        """Create or replace a schedule. An administrator's takes the place of the members'."""
        save = self._save_for_members if new.by_members else self._save_for_administrators
        for _ in range(MAX_ATTEMPTS):
            if saved := await save(new):
                return saved
        raise StateUnavailableError(
            f"cannot save backup schedule {new.name}",
            why="too many concurrent updates from other nodes",
            remedy="try again",
        )

    async def _save_for_administrators(self, new: Schedule) -> Schedule | None:
        old, revision = await self._collections.read(SCHEDULES, new.name)
        expected, replaced = [SCHEDULES.expect(new.name, revision)], old
        if old is None and SEPARATOR in new.name and conditions.is_conditional("backup schedule"):
            replaced, of_members = await self._collections.read(MEMBER_SCHEDULES, new.name)
            expected.append(MEMBER_SCHEDULES.expect(new.name, of_members))
        conditions.check("backup schedule", replaced)
        saved = _replacing(new, old)
        changes: list[Put | Delete] = [SCHEDULES.put(new.name, saved)]
        # Nothing of theirs is kept: members could otherwise leave it paused.
        changes += [MEMBER_SCHEDULES.delete(new.name)] if SEPARATOR in new.name else []
        is_saved = self._is_dry_run or await self._collections.commit(expected, changes)
        return saved if is_saved else None

    async def _save_for_members(self, new: Schedule) -> Schedule | None:
        name, project = new.name, project_of(new.name)
        what, read = f"cannot save backup schedule {name}", self._collections.read
        reservations, growth = await read(RESERVATIONS, project)
        if (record := await self._project(project)) is None:
            raise not_found_error(project, what)
        taken, taken_revision = await read(SCHEDULES, name)
        old, revision = await read(MEMBER_SCHEDULES, name)
        old = old if old and belongs_to(old, record) else None
        if taken or old is None:
            await self._refuse_administrators(name, what, of_cluster=False)
        conditions.check("backup schedule", old)
        saved = _replacing(new, old).model_copy(update={"project_created_at": record.created_at})
        expected = [MEMBER_SCHEDULES.expect(name, revision), SCHEDULES.expect(name, taken_revision)]
        changes: list[Put | Delete] = [MEMBER_SCHEDULES.put(name, saved)]
        if old is None:
            changes += await self._make_room(name, record, what)
            # This revision orders all that is added to a project, and its deletion.
            expected.append(RESERVATIONS.expect(project, growth))
            changes.append(RESERVATIONS.put(project, reservations or Reservations()))
        is_saved = self._is_dry_run or await self._collections.commit(expected, changes)
        return saved if is_saved else None

    async def _make_room(self, name: str, project: Project, what: str) -> list[Delete]:
        """Check the limit, and return the deletion of what a former project of the name has left."""
        stored = await self._collections.read_all(MEMBER_SCHEDULES)
        others = [key for key in stored if project_of(key) == project_of(name) and key != name]
        left_over = [key for key in others if not belongs_to(stored[key], project)]
        if len(others) - len(left_over) >= MAX_MEMBER_SCHEDULES:
            raise ProjectQuotaError(
                what,
                why=f"the members of a project can have {MAX_MEMBER_SCHEDULES} schedules",
                remedy="add the VMs to one of those, or delete one",
            )
        return [MEMBER_SCHEDULES.delete(key) for key in left_over[:MAX_MEMBER_SCHEDULES]]

    async def change(
        self, name: str, verb: str, change: Callable[[Schedule], Schedule | None], *, members: bool
    ) -> Schedule:
        """Change or delete a schedule, and return it. With *members*, only one of theirs.

        Raises VmNotFoundError, or DeniedError.
        """
        found = await self._find(name, f"cannot {verb} backup schedule {name}", members=members)

        def changed(old: Schedule | None) -> Schedule | None:
            if old is None:
                raise not_found(name)
            conditions.check("backup schedule", old)
            return change(old)

        if self._is_dry_run:
            return changed(found) or found
        saved = await self._collections.update(collection_of(found), found.name, changed)
        if saved is None and not found.by_members and SEPARATOR in name:
            # An older node has put the administrator's in front of it.
            await self._collections.update(MEMBER_SCHEDULES, name, lambda _: None)
        return saved or found

    async def _find(self, name: str, what: str, *, members: bool) -> Schedule:
        taken, _ = await self._collections.read(SCHEDULES, name)
        if taken and not members:
            return taken
        own, _ = await self._collections.read(MEMBER_SCHEDULES, with_project(name))
        is_hidden = taken is not None and SEPARATOR in name
        if own and not is_hidden and belongs_to(own, await self._project(project_of(name))):
            return own
        if members:
            await self._refuse_administrators(name, what, of_cluster=True)
        raise not_found(name)

    async def _project(self, name: str) -> Project | None:
        return or_default(name, (await self._collections.read(PROJECTS, name))[0])

    async def _refuse_administrators(self, name: str, what: str, *, of_cluster: bool) -> None:
        """Raise DeniedError if members see an administrator's schedule under *name*.

        With *of_cluster*, also if it is one without a project that has the same short name.
        """
        project, short = project_of(name), short_name(name)
        keys = [name, short] if of_cluster or project == DEFAULT_PROJECT else [name]
        for key in keys:
            schedule, _ = await self._collections.read(SCHEDULES, key)
            if schedule and (SEPARATOR in key or _concerns(schedule, project)):
                raise DeniedError(
                    what,
                    why=f"{key} is a schedule of the administrators, and only they can change it",
                    remedy="ask an administrator, or create a schedule with another name",
                )


def _concerns(schedule: Schedule, project: str) -> bool:
    """Return whether a schedule without a project is listed for the members of *project*."""
    return (
        bool(schedule.tags) or not schedule.vms or project in map(project_of, schedule.vms.values())
    )


def not_found(name: str) -> VmNotFoundError:
    return VmNotFoundError(
        f"backup schedule {name} does not exist",
        remedy="see `novacron backup schedule`",
        missing="backup_schedule",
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
