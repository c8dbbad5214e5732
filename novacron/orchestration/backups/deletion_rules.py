"""Which backups the members of a project may delete, by hand or by a schedule's retention."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator

import trio

from novacron.errors import DeniedError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.projects import DELETE_BACKUPS, PROJECTS, Project
from novacron.vm.backups.index import Backup


class DeletionNotAllowedError(DeniedError):
    """The project lacks the permission to delete backups."""


def may_delete(cluster: ClusterRecords, project: str) -> bool:
    """Return what this node's replica says, which is enough to show, and to refuse."""
    return allows(cluster.view(PROJECTS).get(project))


def allows(record: Project | None) -> bool:
    return record is not None and DELETE_BACKUPS in record.allows


async def check_permitted(cluster: ClusterRecords, project: str, what: str) -> None:
    """Raises DeletionNotAllowedError, or StateError without a quorum."""
    record, _ = await (await cluster.start()).read(PROJECTS, project)
    if not allows(record):
        raise _not_allowed(project, what)


@contextlib.asynccontextmanager
async def while_permitted(cluster: ClusterRecords, project: str, what: str) -> AsyncIterator[None]:
    """Like :func:`check_permitted`, and also end the block when the permission is withdrawn.

    A deletion may wait hours for the target's lock.
    """

    def cancel_if_withdrawn(changed: str = project) -> None:
        if changed == project and not may_delete(cluster, project):
            nursery.cancel_scope.cancel()

    await check_permitted(cluster, project, what)
    failure: Exception | None = _not_allowed(project, what)
    async with trio.open_nursery() as nursery:
        await nursery.start(cluster.follow, [(PROJECTS, cancel_if_withdrawn)], cancel_if_withdrawn)
        cancel_if_withdrawn()
        try:
            yield
            failure = None
        except Exception as exc:
            failure = exc  # The nursery would wrap it in a group.
        nursery.cancel_scope.cancel()
    if failure:
        raise failure


def _not_allowed(project: str, what: str) -> DeletionNotAllowedError:
    return DeletionNotAllowedError(
        what,
        why=f"project {project} does not allow its members to delete backups",
        remedy=f"ask an administrator to delete them, or to allow {DELETE_BACKUPS} in the project",
    )


def check_deletable(backup: Backup, cluster_id: str, what: str) -> None:
    """Raise DeniedError unless a project has *backup*, made in this cluster by hand or by members."""
    if backup.is_unowned:
        why = "it belongs to no project of this cluster"
    elif backup.schedule and not backup.by_members:
        why = f"it was made by {backup.schedule}, a schedule of the administrators"
    elif backup.cluster != cluster_id:
        # A project of the same name in a cluster that shares the target is another team.
        why = "it was made by another cluster, or by an earlier release"
    else:
        return
    raise DeniedError(what, why=why, remedy="ask an administrator to delete it")
