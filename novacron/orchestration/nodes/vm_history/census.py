"""Reads a :class:`Census` from this node's VMs, the cluster's records and the nodes' reports."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from novacron.orchestration.frame.records.pairings import PAIRINGS
from novacron.orchestration.frame.records.primaries import PRIMARIES
from novacron.orchestration.nodes.vm_catalog.records import VMS, VmRecord
from novacron.orchestration.nodes.vm_history.core import (
    AwayVm,
    Census,
    KnownVm,
    ancestors_of,
    locate,
)
from novacron.pacing import clock
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron.orchestration.frame.cluster_records import ClusterRecords
    from novacron.orchestration.frame.peers import Node
    from novacron.orchestration.nodes.neighbours import Neighbour
    from novacron.vm.spec import Vm

ARRIVAL_SECONDS: Final = 900.0
"""How long a VM is awaited. An arrival may fail, and release b6d326f0 records none."""


def take_census(
    cluster: ClusterRecords,
    own: Node,
    local: Mapping[VmId, Vm],
    neighbours: Sequence[Neighbour] = (),
    *,
    just_asked: bool = False,
    records: Mapping[VmId, VmRecord] | None = None,
) -> Census:
    """Return the cluster's VMs, also those of nodes that are down; this node's come first.

    It asks nobody, and visits every VM. If the *neighbours* were *just_asked*, a VM that its node
    did not list is gone, whatever the catalog still says. *records* replaces this node's catalog.
    """
    records = cluster.view(VMS) if records is None else records
    catalog = {id: _from_record(id, record) for id, record in records.items()}
    responding = [one for one in neighbours if one.state == "answers"]
    silent = [one for one in neighbours if one.state != "answers"]
    confirmed = [*(_from_local(vm, own) for vm in local.values()), *_reported(responding, catalog)]
    current = {own.id, *(one.node.id for one in responding if just_asked)}
    listed = {vm.id for vm in confirmed}
    recorded = {
        id: catalog[id]
        for id, record in records.items()
        # Also one that is between two nodes, or that its node has lost.
        if id in listed or record.node not in current or record.destination or record.missing
    }
    vms = locate(confirmed, recorded, _reported(silent, catalog))
    return Census(
        vms, away_vms(cluster), is_complete=cluster.is_complete, arriving=_arriving(cluster)
    )


def _arriving(cluster: ClusterRecords) -> set[str]:
    """Return the ids of the VMs that this site has taken from another, and has yet to create."""
    earliest = clock.wall() - ARRIVAL_SECONDS
    return {
        id
        for id, primary in cluster.view(PRIMARIES).items()
        if primary.is_here and not primary.has_arrived and primary.since > earliest
        if 0 < primary.installed == primary.generation  # Not one whose departure was called off.
    }


def away_vms(cluster: ClusterRecords, *, with_disowned: bool = False) -> dict[VmId, AwayVm]:
    """Return the VMs that other sites have, by id; those of deleted projects only on request."""
    pairings = {pairing.id: pairing for pairing in cluster.view(PAIRINGS).values()}
    found = {}
    for id, primary in cluster.view(PRIMARIES).items():
        if not primary.is_here and (with_disowned or not primary.is_disowned):
            former, pairing = primary.former or {}, pairings.get(primary.pairing)
            site = pairing.name if pairing else primary.pairing[:8]
            is_paired = pairing is not None and pairing.state != "revoked"
            name = former.get("name", primary.name)
            found[id] = AwayVm(id, name, primary.pairing, site, is_paired, former)
    return found


def _from_local(vm: Vm, own: Node) -> KnownVm:
    ancestors, taken = ancestors_of(vm.id, vm.ancestors, vm.instance_id), vm.last_takeover()
    taken_from = taken.node_name if taken else None
    return KnownVm(
        vm.id,
        vm.name,
        vm.tags,
        own.id,
        own.name,
        ancestors,
        vm.instance_id,
        taken_from,
        vm.former_names,
        vm.created_at,
        copied_from=vm.copied_from,
        inherits_rules=vm.inherits_rules,
    )


def _from_record(id: VmId, record: VmRecord) -> KnownVm:
    spec = record.spec
    taken = spec.get("taken") or spec.get("earlier_takeover") or {}
    return KnownVm(
        id,
        record.name,
        spec.get("tags", ()),
        record.node,
        record.node_name,
        ancestors_of(id, spec.get("ancestors", {}), spec.get("instance_id")),
        spec.get("instance_id"),
        taken.get("node_name"),
        spec.get("former_names", ()),
        spec.get("created_at", 0.0),
        copied_from=spec.get("copied_from", ""),
        inherits_rules=spec.get("inherits_rules", False),
    )


def _reported(
    neighbours: Sequence[Neighbour], catalog: Mapping[VmId, KnownVm]
) -> Iterator[KnownVm]:
    for neighbour in neighbours:
        for vm in neighbour.vms:
            recorded = catalog.get(vm["id"])  # A report has no ancestors.
            # The catalog may not have the latest rename yet.
            names = (*recorded.former_names, recorded.name.lower()) if recorded else ()
            yield KnownVm(
                vm["id"],
                vm["name"],
                vm.get("tags", ()),
                neighbour.node.id,
                neighbour.node.name,
                recorded.ancestors if recorded else {},
                recorded.instance_id if recorded else None,
                vm.get("taken_from"),
                [name for name in names if name != vm["name"].lower()],
                vm.get("created_at", 0.0),
                copied_from=recorded.copied_from if recorded else "",
                inherits_rules=recorded is not None and recorded.inherits_rules,
            )
