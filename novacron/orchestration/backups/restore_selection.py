"""Which backups ``restore --all`` uses, and which of their VMs had been deleted. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence

from novacron.orchestration.backups.lineage import is_own, own_backups
from novacron.record import Record
from novacron.vm.backups.index import Backup
from novacron.vm.backups.manifest import ClusterOutline, Lineage


class LastSeen(Record):
    """A cluster as its newest backup describes it."""

    cluster: str
    at: float
    outline: ClusterOutline


class Choice(Record):
    vm: Lineage  # under its last known name
    backup: Backup
    cluster: str
    deleted: bool = False


class Selection(Record):
    choices: Sequence[Choice]
    """In the order in which they win what they compete for."""
    clusters: Sequence[LastSeen]  # in the same order
    notes: Sequence[str]


def select(
    backups: Sequence[Backup], clusters: Sequence[LastSeen], own_cluster: str, only: str = ""
) -> Selection:
    """Choose one of *backups*, which are oldest first, for each VM and each name.

    *only* limits that to the cluster whose id begins with it.
    """
    by_vm: dict[str, list[Backup]] = defaultdict(list)
    for backup in backups:
        by_vm[backup.vm_id].append(backup)
    ranked = sorted(
        (one for one in clusters if one.cluster.startswith(only)),
        key=lambda one: (one.cluster != own_cluster, -one.at),
    )
    notes: list[str] = []
    living: list[Choice] = []
    holders: dict[str, Lineage] = {}
    for seen in ranked:
        found, without_backup = _living(seen, by_vm)
        living += sorted(found, key=lambda one: -one.backup.created_at)
        holders |= {vm.name.lower(): vm for vm in without_backup}
        notes += [f"{vm.name} was in the cluster, but has no backup here" for vm in without_backup]
    others = [one for one in _unlisted(by_vm, living, clusters) if one.cluster.startswith(only)]
    others.sort(key=lambda one: -one.backup.created_at)
    unknown, deleted = ([one for one in others if one.deleted is flag] for flag in (False, True))
    # An older node may have backed up a VM that was created after the last outline.
    winners = _winners([*unknown, *living], {}, notes)
    holders |= {one.vm.name.lower(): one.vm for one in winners}
    if not clusters and len(winners) > 1:
        notes.append(
            "these backups are from an older release, and do not say which VMs were deleted"
        )
    if len(ranked) > 1:
        ids = ", ".join(one.cluster[:8] for one in ranked)
        notes.append(f"the target has backups of several clusters: {ids}; --cluster chooses one")
    return Selection([*winners, *_winners(deleted, holders, notes)], ranked, notes)


def _living(seen: LastSeen, by_vm: dict[str, list[Backup]]) -> tuple[list[Choice], list[Lineage]]:
    """Return a cluster's VMs with their backups, and those that have none."""
    listed = {vm.id for vm in seen.outline.vms}
    found, without_backup = [], []
    for vm in seen.outline.vms:
        # The backups of an original that lives beside its copy stand for the original alone.
        ids = [vm.id, *(id for id in vm.ancestors if id not in listed)]
        if own := own_backups((one for id in ids for one in by_vm.get(id, ())), vm):
            found.append(Choice(vm, own[-1], seen.cluster))
        else:
            without_backup.append(vm)
    return found, without_backup


def _unlisted(
    by_vm: dict[str, list[Backup]], living: Sequence[Choice], clusters: Sequence[LastSeen]
) -> Iterator[Choice]:
    """Yield the VMs that no outline lists. One that is newer than a VM's backups proves its end."""
    heirs: dict[str, list[Lineage]] = defaultdict(list)
    for choice in living:
        for id in (choice.vm.id, *choice.vm.ancestors):
            heirs[id].append(choice.vm)
    for id, (*_, last) in by_vm.items():
        if not any(is_own(last, vm) for vm in heirs.get(id, ())):
            # The backups of older releases name no cluster.
            later = (
                one.at >= last.created_at for one in clusters if last.cluster in ("", one.cluster)
            )
            yield Choice(Lineage(id=id, name=last.vm_name), last, last.cluster, any(later))


def _winners(
    choices: Sequence[Choice], holders: dict[str, Lineage], notes: list[str]
) -> list[Choice]:
    """Leave out the VMs whose name is taken, and those that went on in a later cluster."""
    holders, winners = dict(holders), []
    heirs: dict[str, Choice] = {}
    for choice in choices:
        name, backup = choice.vm.name, choice.backup
        heir = heirs.get(choice.vm.id)
        if heir is not None and heir.cluster != choice.cluster and is_own(backup, heir.vm):
            if heir.vm.name != name:
                notes.append(f"skipped {name}, which went on as {heir.vm.name} in another cluster")
        elif (holder := holders.get(name.lower())) is None:
            holders[name.lower()] = choice.vm
            heirs |= dict.fromkeys(choice.vm.ancestors, choice)
            winners.append(choice)
        elif not is_own(backup, holder):
            notes.append(f"skipped backup {backup.id[:8]} of another VM that was named {name}")
    return winners
