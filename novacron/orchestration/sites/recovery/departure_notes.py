"""Says what no longer protects the VMs that a switch or a migration takes to another site."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from novacron.orchestration.backups.schedule_notes import note_on_leaving
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.pairings import Pairing
from novacron.orchestration.host.promises import Change, Loss, Promise
from novacron.orchestration.sites.protection.records import PROTECTIONS, protections_of
from novacron.orchestration.sites.recovery.primaries import site_name
from novacron.vm.spec import Vm


def change_of_departure(vms: Sequence[Vm], site: Pairing, *, restarts: bool) -> Change:
    """The settings of *vms* go along to *site*, which judges them by its own hosts and grants."""
    names = {vm.name.lower() for vm in vms}

    def travels(promise: Promise) -> bool:
        if promise.kind in ("start_order", "near", "away_from"):
            return promise.subject.lower() in names or promise.is_suspended
        if promise.kind == "port" and promise.key:  # A firewall rule that names a VM.
            return promise.subject.lower() in names or not promise.holds
        if promise.kind == "site_copy":
            return promise.subject == site.name  # That site copies the VM back.
        return promise.kind != "schedule"

    return Change(
        vms={vm.id: None for vm in vms},
        removal="keeps",
        travels=travels,
        power={vm.id: "restarts" for vm in vms if restarts and vm.wanted == "running"},
        losses=[
            Loss(vm.name, vm.id, "snapshot", one.name, f"snapshot {one.name}", to_trash=True)
            for vm in vms
            for one in vm.visible_snapshots()
        ],
        notes=[
            f"the fail-over or replica of {vm.name} holds at site {site.name} only if that has a "
            f"second node for it; run there: novacron vm check {vm.name}"
            for vm in vms
            if vm.on_node_loss == "restart" or vm.replicate_seconds
        ],
    )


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
