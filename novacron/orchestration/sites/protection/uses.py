"""What sites keep on a node and in a project, for those who drain or remove one."""

from __future__ import annotations

from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.pairings import PAIRINGS
from novacron.orchestration.host.hooks import HeldSiteCopy
from novacron.orchestration.sites.copies.records import COPIES, live_copies
from novacron.orchestration.sites.protection.records import PROTECTIONS, protections_of
from novacron.parsing.project_names import project_of
from novacron.vm.spec import Vm


def copies_on(cluster: ClusterRecords, node: str) -> list[HeldSiteCopy]:
    sites = {one.id: one.name for one in cluster.view(PAIRINGS).values()}
    return sorted(
        HeldSiteCopy(one.name, sites.get(one.pairing, one.pairing), one.pool)
        for one in live_copies(cluster.view(COPIES))
        if one.holder == node
    )


def uses_of_project(cluster: ClusterRecords, project: str) -> dict[str, set[str]]:
    """A later project of the same name would inherit these, and send its VMs or admit a site's."""
    protections, pairings = cluster.view(PROTECTIONS).values(), cluster.view(PAIRINGS).values()
    found = {
        "site protections": {
            one.name for one in protections if project in (one.project, project_of(one.name))
        },
        "grants to sites": {one.name for one in pairings if project in one.grants.projects},
    }
    return {kind: names for kind, names in found.items() if names}


def round_seconds(cluster: ClusterRecords, vm: Vm) -> float:
    """Return the shortest interval at which *vm* is copied to another site, or 0."""
    applying = protections_of(cluster.view(PROTECTIONS).values(), vm.id, vm.name, vm.tags)
    return min((one.policy.every_seconds for one in applying.values()), default=0)
