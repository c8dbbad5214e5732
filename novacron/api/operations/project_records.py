"""Reads the records of projects for a call, and ties tokens to them."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Final

from novacron.api.errors import UnauthenticatedError
from novacron.cluster.state.errors import StateError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.projects import (
    DELETIONS,
    ID_LENGTH,
    PROJECTS,
    Project,
    project_name,
)
from novacron.orchestration.projects.core import not_found_error
from novacron.orchestration.projects.namesakes import history_start
from novacron.parsing.project_names import DEFAULT_PROJECT
from novacron.security.access.resources import STAMP, projects_in, without_stamp
from novacron.vm.errors import VmUnavailableError

if TYPE_CHECKING:
    from novacron.api.operations.operation import Services
    from novacron.security import Principal

READ_SECONDS: Final = 3.0


class ProjectRecords:
    """This node's replica of the projects. Only a project that it lacks needs a quorum."""

    def __init__(self, services: Services) -> None:
        orchestration = services.orchestration
        is_up = orchestration is not None and orchestration.available
        self.cluster = (
            orchestration.context.cluster
            if orchestration and is_up
            else ClusterRecords(services.state)
        )

    @property
    def known(self) -> Mapping[str, Project]:
        return self.cluster.view(PROJECTS)

    def history_starts(self, names: Iterable[str]) -> frozenset[tuple[str, float]]:
        """Return when the tasks and events of each of these projects begin."""
        known, deletions = self.known, self.cluster.view(DELETIONS)
        starts = {}
        for name in names:
            if name in known:
                starts[name] = history_start(known[name], deletions.get(name))
            elif name in deletions:  # A forwarded call may arrive before the new project's record.
                starts[name] = deletions[name].at
        return frozenset(starts.items())

    async def load(self) -> None:
        await self.cluster.load(READ_SECONDS)

    async def name_of(self, reference: str) -> str:
        """Return the name of the project that *reference* means, which need not exist."""
        if len(reference) == ID_LENGTH:
            await self.load()
        return project_name(reference, self.known)

    async def require(self, name: str) -> None:
        """Raise VmNotFoundError unless the project exists."""
        await self.load()
        if name != DEFAULT_PROJECT and name not in self.known and not await self._read(name):
            raise not_found_error(name)

    async def require_default(self) -> None:
        """Raise VmUnavailableError if a missing record could pass for ``default`` having no limits."""
        if self.cluster.is_starting:
            raise VmUnavailableError(
                "cannot check the quota and the rules of project default",
                why="this node has not loaded the cluster state",
                remedy="try again in a moment; `novacron status` shows an administrator why",
            )
        if not self.cluster.is_complete and DEFAULT_PROJECT not in self.known:
            # A node that has just joined. One that has restarted has its replica, and needs no quorum.
            with contextlib.suppress(StateError):
                await self._read(DEFAULT_PROJECT)

    async def stamp(self, patterns: Iterable[str]) -> list[str]:
        """Return a new token's *patterns*, each tied to the project that has the name now."""
        stamped = []
        for pattern in map(without_stamp, patterns):
            for name in set(projects_in([pattern])) - {DEFAULT_PROJECT}:
                if (record := await self._read(name)) is None:
                    raise not_found_error(name, "cannot create the token")
                pattern += STAMP + _stamp_of(record)
            stamped.append(pattern)
        return stamped

    async def check_token(self, principal: Principal) -> Principal:
        """Return a token's *principal* without stamps, if the projects that it was made for exist."""
        await self.load()
        for pattern in principal.resources:
            [name], stamp = projects_in([pattern]), pattern.partition(STAMP)[2]
            if stamp and not await self._has_stamp(name, stamp):
                raise UnauthenticatedError(
                    "authentication failed",
                    why=f"the token's project {name} was deleted",
                    remedy="create a token with `novacron token create --project PROJECT`",
                )
        return principal._replace(resources=tuple(map(without_stamp, principal.resources)))

    async def _has_stamp(self, name: str, stamp: str) -> bool:
        record = self.known.get(name)
        if record is None or _stamp_of(record) != stamp:
            # It may have been created a moment ago, on another node.
            record = await self._read(name)
        return record is not None and _stamp_of(record) == stamp

    async def _read(self, name: str) -> Project | None:
        if self.cluster.started is None and not self.cluster.is_starting:
            return None  # A standalone node starts the state for its first project.
        collections = await self.cluster.start()
        return (await collections.read(PROJECTS, name, within=READ_SECONDS))[0]


def _stamp_of(record: Project) -> str:
    return str(round(record.created_at * 1e6))
