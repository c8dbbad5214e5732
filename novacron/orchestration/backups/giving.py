"""Gives backups to a project. The targets stay unchanged, so this holds only in this cluster."""

from __future__ import annotations

from collections.abc import Container, Sequence
from functools import partial
from typing import TYPE_CHECKING

from novacron.orchestration.backups import core
from novacron.orchestration.backups.library import BackupLibrary
from novacron.orchestration.backups.lineage import own_backups
from novacron.orchestration.backups.ownership import Owners, gifts_of, with_gifts
from novacron.orchestration.backups.records import GIFTS, Gift
from novacron.orchestration.backups.requests import GiveBackups
from novacron.orchestration.backups.restore_selection import Choice, Selection
from novacron.orchestration.frame.records.projects import (
    DELETIONS,
    PROJECTS,
    or_default,
    project_id,
    project_name,
)
from novacron.orchestration.host.promises import Change, RecordChange
from novacron.parsing.project_names import in_project, project_of, short_name
from novacron.tasks.references import is_name
from novacron.units import VmId
from novacron.vm.backups.index import Backup
from novacron.vm.errors import VmInvalidError, VmNotFoundError

if TYPE_CHECKING:
    from novacron import responses


async def give_requested(
    library: BackupLibrary, backups: Sequence[Backup], request: GiveBackups
) -> responses.GivenBackups:
    """Give those of a target's *backups*, as it lists them, that *request* means. Raises VmError."""
    chosen, name = _choose(library, backups, request)
    await _give(library, backups, {one.id for one in chosen}, name)
    vms = sorted({in_project(name, one.vm_name) for one in chosen})
    return {"project": name, "backups": len(chosen), "vms": vms}


async def plan_giving(
    library: BackupLibrary, backups: Sequence[Backup], request: GiveBackups
) -> Change:
    chosen, name = _choose(library, backups, request)
    gifts = await _gifts(library, backups, {one.id for one in chosen}, name)
    given, vms = library.cluster.view(GIFTS), library.census().vms
    return Change(
        records=[
            RecordChange(GIFTS.name, id, with_gifts(new, given.get(id)))
            for id, new in gifts.items()
        ],
        concerns=[id for id, vm in vms.items() if not gifts.keys().isdisjoint((id, *vm.ancestors))],
        components=["backups"],
    )


def _choose(
    library: BackupLibrary, backups: Sequence[Backup], request: GiveBackups
) -> tuple[list[Backup], str]:
    """Return the backups that *request* means, and the name of the project that gets them."""
    what = f"cannot give backups to project {request.to}"
    if (request.source is None) == (request.made_in is None):
        raise VmInvalidError(
            what, remedy="name either a VM, a backup, or the project that made them"
        )
    if not (chosen := _requested(backups, library.owners(), request)):
        which = f"of {request.source}" if request.source else f"made in {request.made_in}"
        raise VmNotFoundError(
            what,
            why=f"backup target {request.target} has no backup {which} that is without a project",
            remedy=f"see `novacron backup list --from {request.target}`; for those that a project has, give the id of the VM or the backup",
            missing="backup",
        )
    return chosen, project_name(request.to, library.cluster.view(PROJECTS))


def _requested(backups: Sequence[Backup], owners: Owners, request: GiveBackups) -> list[Backup]:
    unowned = [one for one in backups if owners.owner(one) is None]
    if (source := request.source) is None:
        return [one for one in unowned if project_of(one.vm_name) == request.made_in]
    id = short_name(source).lower()
    found = [one for one in backups if one.vm_id == id]
    found = found or [one for one in unowned if is_name(source, one.vm_name)]
    by_id = core.with_id(backups, id)
    return found or (by_id if len(by_id) == 1 else [])


async def _give(
    library: BackupLibrary, backups: Sequence[Backup], chosen: Container[str], name: str
) -> None:
    collections = await library.cluster.start()
    for vm_id, gifts in (await _gifts(library, backups, chosen, name)).items():
        await collections.update(GIFTS, vm_id, partial(with_gifts, gifts))


async def _gifts(
    library: BackupLibrary, backups: Sequence[Backup], chosen: Container[str], name: str
) -> dict[VmId, list[Gift]]:
    record, _ = await (await library.cluster.start()).read(PROJECTS, name)
    if (project := or_default(name, record)) is None:
        raise VmNotFoundError(
            f"cannot give backups to project {name}",
            why="that project does not exist",
            remedy="see `novacron project list`",
            missing="project",
        )
    return gifts_of(backups, chosen, project_id(name, project))


def without_predecessors(library: BackupLibrary, selection: Selection) -> Selection:
    """Keep ``restore --all`` from handing the VMs of a deleted project to its later namesake."""
    owners, view = library.owners(), library.cluster.view
    cluster = library.cluster_id()
    seen_at = max((one.at for one in selection.clusters if one.cluster == cluster), default=0.0)

    def is_predecessors(choice: Choice) -> bool:
        backup, name = choice.backup, project_of(choice.vm.name)
        deletion = view(DELETIONS).get(name)
        if deletion is None or name not in view(PROJECTS) or backup.cluster != cluster:
            return False
        if not choice.deleted and seen_at > deletion.at:
            return False  # The VM has since been seen in the later project.
        return backup.created_at <= deletion.at and owners.owner(backup) != name

    notes = [
        f"left out {one.vm.name}: its backups are those of an earlier project of that name; see `novacron backup give`"
        for one in selection.choices
        if is_predecessors(one)
    ]
    choices = [one for one in selection.choices if not is_predecessors(one)]
    return selection._replace(choices=choices, notes=[*selection.notes, *notes])


async def give_restored(
    library: BackupLibrary,
    backups: Sequence[Backup],
    choices: Sequence[Choice],
    name: str,
    *,
    is_revived: bool,
) -> None:
    """Give the project *name* the unowned backups of the VMs that ``restore --all`` puts there.

    Unless the command has just created it, it gets none of a project that this cluster has deleted.
    """
    owners, cluster = library.owners(), library.cluster_id()
    deletion = None if is_revived else library.cluster.view(DELETIONS).get(name)
    unowned: dict[str, list[Backup]] = {}
    for backup in backups:
        if deletion and backup.cluster == cluster and backup.created_at <= deletion.at:
            continue
        if project_of(backup.vm_name) == name and owners.owner(backup) is None:
            unowned.setdefault(backup.vm_id, []).append(backup)
    chosen = set()
    for choice in choices:
        ids = {choice.vm.id, *choice.vm.ancestors}
        for backup in own_backups((one for id in ids for one in unowned.get(id, ())), choice.vm):
            # The VM may also have been in an earlier project of that name.
            makers = {backup.project_id, choice.backup.project_id} - {""}
            if backup.cluster != choice.backup.cluster or len(makers) < 2:
                chosen.add(backup.id)
    if chosen:
        await _give(library, backups, chosen, name)
