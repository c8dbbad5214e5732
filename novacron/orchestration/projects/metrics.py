"""Exports each project's use and quota. Every node exports the figures of the whole cluster."""

from __future__ import annotations

from typing import Final

from novacron.observe import Gauge
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.frame.records.projects import PROJECTS, all_projects
from novacron.orchestration.frame.watches import whole
from novacron.orchestration.projects.core import NOTHING
from novacron.orchestration.projects.usage import Usage

INTERVAL_SECONDS: Final = 10.0
_LABELS: Final = ("project",)
_USED: Final = {
    "vms": Gauge("novacron_project_used_vms", "VMs of a project, running or not.", _LABELS),
    "cpus": Gauge("novacron_project_used_cpus", "vCPUs of a project's VMs.", _LABELS),
    "memory_bytes": Gauge(
        "novacron_project_used_memory_bytes", "Memory of a project's VMs.", _LABELS
    ),
    "disk_bytes": Gauge(
        "novacron_project_used_disk_bytes", "Size of a project's disks and images.", _LABELS
    ),
}
_QUOTA: Final = {
    "vms": Gauge("novacron_project_quota_vms", "A project's limit on VMs, if any.", _LABELS),
    "cpus": Gauge("novacron_project_quota_cpus", "A project's limit on vCPUs, if any.", _LABELS),
    "memory_bytes": Gauge(
        "novacron_project_quota_memory_bytes", "A project's limit on memory, if any.", _LABELS
    ),
    "disk_bytes": Gauge(
        "novacron_project_quota_disk_bytes",
        "A project's limit on disks and images, if any.",
        _LABELS,
    ),
}


def export_metrics(cluster: ClusterRecords, usage: Usage) -> Controller:
    async def update(key: str) -> float | None:
        for gauge in (*_USED.values(), *_QUOTA.values()):
            gauge.values.clear()
        if not (records := cluster.view(PROJECTS)):
            return None
        used = usage.by_project()
        for name, project in all_projects(records).items():
            for field, value in used.get(name, NOTHING)._asdict().items():
                _USED[field].set(value, name)
                if (limit := getattr(project.quota, field)) is not None:
                    _QUOTA[field].set(limit, name)
        return INTERVAL_SECONDS

    return Controller(
        "update the metrics of projects",
        update,
        watches=[cluster.watch(PROJECTS, whole)],
        after=cluster.wait_started,
    )
