"""Checks that every node enforces the projects, and that nothing has outlived its project."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING

from novacron.orchestration.checks.doctor.findings import Finding, failed, ok, warning
from novacron.orchestration.checks.doctor.runner import Check
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.projects import PROJECTS, all_projects
from novacron.orchestration.projects.administration import listed

if TYPE_CHECKING:
    from novacron.orchestration.projects.wiring import ProjectServices


def project_checks(services: ProjectServices, cluster: ClusterRecords) -> Mapping[str, Check]:
    """Return no check on a cluster that does not use projects."""
    records = cluster.view(PROJECTS)
    used = [name for name, use in services.project_usage.by_project().items() if any(use)]
    missing = {*used} - all_projects(records).keys()
    return {"projects": partial(_check, services, missing)} if records or missing else {}


async def _check(services: ProjectServices, missing: set[str]) -> Finding:
    if older := await services.projects.older_nodes():
        return failed(
            "projects.older_nodes",
            f"the release on {listed(older)} has no projects, and enforces no quota",
            "upgrade those nodes; until then they take no VM of a project other than default",
        )
    if missing:
        return warning(
            "projects.missing",
            f"VMs or images belong to projects that do not exist: {listed(missing)}",
            "create the projects again, or restore a cluster backup; until then those VMs cannot grow",
            *(f"novacron project create {name}" for name in sorted(missing)),
        )
    return ok("every node enforces the projects")
