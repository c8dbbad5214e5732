"""What a command says about the backups of a VM that is restored, or changes site or project."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.orchestration.backups.records import STATUS, may_cover
from novacron.orchestration.backups.schedule_index import ScheduleIndex
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.host.hooks import RestoredVm
from novacron.parsing.project_names import project_of
from novacron.units import VmId
from novacron.vm.spec import NO_VM_ID


def note_on_leaving(
    cluster: ClusterRecords, vm_id: VmId, name: str, tags: Sequence[str], site: str
) -> str:
    """Return a sentence if a schedule covers the VM, which goes or has gone to *site*."""
    if not (schedules := active_schedules(cluster, vm_id, name, tags)):
        return ""
    return (
        f"{name} gets no backups by {_listed(schedules)} while it is at site {site}; "
        "see `novacron backup status` there"
    )


def notes_on_move(
    cluster: ClusterRecords, vm_id: VmId, old_name: str, new_name: str, tags: Sequence[str]
) -> list[str]:
    """Return what ends if the new name puts the VM into another project."""
    old, new = project_of(old_name), project_of(new_name)
    if old == new:
        return []
    before, after = (active_schedules(cluster, vm_id, name, tags) for name in (old_name, new_name))
    notes = []
    if ended := [name for name in before if name not in after]:
        rest = "" if after else ", and no other schedule covers it"
        notes.append(f"{new_name} gets no more backups by {_listed(ended)}{rest}")
    if (status := cluster.view(STATUS).get(vm_id)) and status.latest:
        notes.append(
            f"backups that were made in project {old} stay there, where the members of {new} "
            f"cannot use them; make a new one with `novacron backup create {new_name}`"
        )
    return notes


def notes_on_restore(cluster: ClusterRecords, restore: RestoredVm) -> list[str]:
    """Return a sentence for each schedule that names the original, but misses the restored VM."""
    name, original = restore.name, restore.original
    return [
        f"unlike the original, {name} gets no backups by schedule {schedule.name}"
        for _, schedule in sorted(ScheduleIndex.of(cluster).items())
        if not schedule.paused and not schedule.covers(NO_VM_ID, name, original.tags)
        # Another project's schedule is not the caller's business.
        if may_cover(schedule.name, original.name) and restore.is_left_out_by(schedule.vms or {})
    ]


def active_schedules(
    cluster: ClusterRecords, vm_id: VmId, name: str, tags: Sequence[str]
) -> list[str]:
    schedules = ScheduleIndex.of(cluster).for_vms([name])
    return sorted(one.name for one in schedules if not one.paused and one.covers(vm_id, name, tags))


def _listed(schedules: Sequence[str]) -> str:
    return f"{'schedule' if len(schedules) == 1 else 'the schedules'} {', '.join(schedules)}"
