"""Which backups are a VM's own. Pure.

A name proves nothing: it may have been given anew, and clusters may share a target.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence

from novacron.orchestration.backups import core
from novacron.orchestration.nodes.vm_history.core import FOREVER
from novacron.parsing.project_names import project_of, short_name
from novacron.record import Record
from novacron.tasks.references import as_name, is_within
from novacron.vm.backups.index import Backup
from novacron.vm.backups.manifest import Lineage

Projects = frozenset[str] | None
"""The projects that a caller may use; None stands for all. The node itself names none."""


def is_own(backup: Backup, vm: Lineage) -> bool:
    # First, because the outlines of release b6d326f0 list a VM from another site as its own ancestor.
    if backup.vm_id == vm.id:
        return True
    # An imported archive may claim any ancestors.
    return project_of(backup.vm_name) == project_of(vm.name) and is_claimed(backup, vm)


def is_claimed(backup: Backup, vm: Lineage) -> bool:
    """Return whether *backup* is of an ancestor of *vm*, and from before the two parted."""
    until = vm.ancestors.get(backup.vm_id, -math.inf)
    if until == FOREVER and backup.cluster:
        return False  # The older release's VM was restored before its original was upgraded.
    return backup.created_at <= until


def own_backups(backups: Iterable[Backup], vm: Lineage) -> list[Backup]:
    """Return the backups of *vm* and its ancestors, oldest first, whatever their clocks said."""
    own = (one for one in backups if is_own(one, vm))
    return sorted(own, key=lambda one: (vm.ancestors.get(one.vm_id, math.inf), one.created_at))


def with_namesakes_marked(backups: Iterable[Backup], vms: Iterable[Lineage]) -> list[Backup]:
    """Mark the backups that bear the name of one of *vms*, but are not its own."""
    by_name = {vm.name.lower(): vm for vm in vms}
    return [
        one._replace(namesake=not is_own(one, vm))
        if (vm := by_name.get(one.vm_name.lower()))
        else one
        for one in backups
    ]


class Match(Record):
    backups: Sequence[Backup]
    """Those that the request means; the last is the one to use."""
    namesakes: Sequence[Backup] = ()
    """Those of other VMs that had the name of the existing VM."""


def existing_vm(source: str, vms: Iterable[Lineage]) -> Lineage | None:
    """Return the one of *vms* that has *source* as its name or whole id."""
    name, id = as_name(source).lower(), short_name(source).lower()
    within = (vm for vm in vms if is_within(source, vm.name))
    return next((vm for vm in within if id == vm.id or name == vm.name.lower()), None)


def is_usable(backup: Backup, usable: Projects) -> bool:
    return usable is None or (not backup.is_unowned and project_of(backup.vm_name) in usable)


def without_unowned(backups: Sequence[Backup], usable: Projects) -> Sequence[Backup]:
    """To a caller who is confined to projects, the administrators' backups do not exist."""
    return [one for one in backups if not one.is_unowned] if usable else backups


def match(
    backups: Sequence[Backup],
    source: str,
    vms: Sequence[Lineage],
    cluster: str,
    usable: Projects = frozenset(),
) -> Match:
    """Return what *source* means in *cluster*, which has *vms*: a VM's name or id, or a backup's id.

    A *source* with a project in front means only the backups of that project, and those
    that an existing VM has left in *usable* projects.
    """
    vm, backups = existing_vm(source, vms), without_unowned(backups, usable)
    reached = (b for b in backups if is_within(source, b.vm_name) or (vm and is_usable(b, usable)))
    backups = with_namesakes_marked(reached, (one for one in vms if is_within(source, one.name)))
    name, id = as_name(source).lower(), short_name(source).lower()
    named = [one for one in backups if one.vm_name.lower() == name]
    if vm:
        return Match(own_backups(backups, vm), [one for one in named if not is_own(one, vm)])
    # A VM that was deleted here comes before another cluster's.
    named.sort(key=lambda one: bool(cluster) and one.cluster == cluster)
    by_id = [one for one in backups if one.vm_id == id]
    return Match(named or by_id or core.with_id(backups, id))
