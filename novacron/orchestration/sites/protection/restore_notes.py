"""Tells the operator which sites had copies of a VM, but get none of the VM that restores it."""

from __future__ import annotations

from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.pairings import PAIRINGS
from novacron.orchestration.host.hooks import RestoredVm
from novacron.orchestration.sites.protection.records import PROTECTIONS, protections_of
from novacron.vm.spec import NO_VM_ID


def notes_on_restore(cluster: ClusterRecords, restore: RestoredVm) -> list[str]:
    name, protections = restore.name, cluster.view(PROTECTIONS).values()
    ended = {one.pairing for one in protections if restore.is_left_out_by(one.vms)}
    ended -= protections_of(protections, NO_VM_ID, name, restore.original.tags).keys()
    return [
        f"unlike the original, {name} is not copied to site {site.name} "
        f"until `novacron site protect {name} --to {site.name}`"
        for _, site in sorted(cluster.view(PAIRINGS).items())
        if site.id in ended and site.state != "revoked"
    ]
