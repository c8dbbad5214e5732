"""What a changed or revoked pairing ends: for the VMs here, those away, and the partner's."""

from __future__ import annotations

from collections.abc import Iterator

from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.pairings import PAIRINGS, Pairing
from novacron.orchestration.frame.records.primaries import PRIMARIES
from novacron.orchestration.host.promises import Change, Ending, RecordChange
from novacron.orchestration.nodes.vm_history.census import away_vms
from novacron.orchestration.sites.copies import rules
from novacron.orchestration.sites.copies.records import COPIES, live_copies
from novacron.orchestration.sites.protection.known_vms import KnownVms
from novacron.orchestration.sites.protection.records import PROTECTIONS
from novacron.orchestration.sites.protection.selection import applying


def change_of_pairing(cluster: ClusterRecords, vms: KnownVms, old: Pairing, new: Pairing) -> Change:
    protections = [one for one in cluster.view(PROTECTIONS).values() if one.pairing == old.id]
    # Its grants are for the partner's VMs, so only its state concerns those here.
    here = vms.all().values() if protections and new.state != old.state else ()
    return Change(
        records=[RecordChange(PAIRINGS.name, old.name, new)],
        concerns=[vm.id for vm in here if applying(protections, vm)],
        endings=[*_of_held_copies(cluster, old, new), *_of_away_vms(cluster, old, new)],
        components=["site_protection"],
    )


def _takes_rounds(pairing: Pairing) -> bool:
    return pairing.state == "paired" and bool(pairing.grants.storage_bytes)


def _of_held_copies(cluster: ClusterRecords, old: Pairing, new: Pairing) -> Iterator[Ending]:
    for copy in live_copies(cluster.view(COPIES), old.id) if _takes_rounds(old) else ():
        if copy.ended_at is not None or copy.locked:
            continue
        primary = cluster.view(PRIMARIES).get(copy.vm_id)
        was, now = (rules.missing_grant(one, copy, primary).why for one in (old, new))
        if not _takes_rounds(new):
            title = f"further rounds from site {old.name} to its copy here"
        elif now and not was:
            title = f"its recovery at this site: {now}"
        else:
            continue
        yield Ending(copy.name, copy.vm_id, "site_copy", old.name, title)


def _of_away_vms(cluster: ClusterRecords, old: Pairing, new: Pairing) -> Iterator[Ending]:
    could, can = (one.state == "paired" and one.grants.admits_returns for one in (old, new))
    for vm in away_vms(cluster).values() if could and not can else ():
        if vm.pairing == old.id and vm.former:
            yield Ending(
                vm.name, vm.id, "site_copy", old.name, f"its way back from site {old.name}"
            )
