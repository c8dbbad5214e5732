"""What a command says about the backups of a VM that is restored."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.orchestration.backups.records import may_cover
from novacron.orchestration.backups.schedule_index import ScheduleIndex
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.host.hooks import RestoredVm
from novacron.units import VmId
from novacron.vm.spec import NO_VM_ID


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
