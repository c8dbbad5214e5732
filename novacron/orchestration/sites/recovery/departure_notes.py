"""Says what no longer protects the VMs that a switch or a migration takes to another site."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from novacron.orchestration.backups.schedule_notes import note_on_leaving
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.sites.protection.records import PROTECTIONS, protections_of
from novacron.orchestration.sites.recovery.primaries import site_name
from novacron.vm.spec import Vm


def what_ends(cluster: ClusterRecords, vms: Sequence[Vm], pairing: str) -> list[str]:
    """Call it before the VMs leave for *pairing*: their reversed protections are removed then."""
    site, protections = site_name(cluster, pairing), cluster.view(PROTECTIONS).values()
    copied = defaultdict(list)
    for vm in vms:
        for other in protections_of(protections, vm.id, vm.name, vm.tags).keys() - {pairing}:
            copied[site_name(cluster, other)].append(vm.name)
    copies = (
        f"this site's copies of {', '.join(names)} to site {other} stop; unless {site} sends its own, "
        f"run there: novacron site protect {' '.join(names)} --to {other}"
        for other, names in sorted(copied.items())
    )
    backups = (note_on_leaving(cluster, vm.id, vm.name, vm.tags, site) for vm in vms)
    return [*copies, *filter(None, backups)]
