"""Chooses a guest network for each NIC of a source's VM, and keeps segments apart. Pure.

The choice for a VM depends on that VM alone, so it is the same in a wave's plan and in the VM's own
task. What the other VMs of the source add is only reasons to refuse it.
"""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from novacron.orchestration.imports.sources.requests import NetworkMapping
from novacron.parsing.network_maps import escape_commas
from novacron.parsing.project_names import SEPARATOR, in_project
from novacron.vm.foreign.model import ForeignNic, Tagging
from novacron.vm.foreign.segments import segment_id, segment_name
from novacron.vm.networks.drivers import USER_NETWORK
from novacron.vm.sources.model import Blocker, SourceVm, printable


def network_of(nic: ForeignNic) -> str:
    """Return what maps a NIC with all others of its network, port group and VLAN."""
    return printable(segment_name(nic)) or nic.label


def _unique_name(nic: ForeignNic) -> str:
    return f"{network_of(nic)}#{segment_id(nic)}" if segment_name(nic) else nic.label


def _name_in_descriptor(nic: ForeignNic) -> str:
    """Return the name without the VLAN that the source's host adds, which is the same for all."""
    return network_of(nic._replace(of_network=Tagging()))


def mapping_of(nic: ForeignNic, mappings: Sequence[NetworkMapping]) -> NetworkMapping | None:
    """Return the entry for a NIC. That of a network never covers its port groups and tagged NICs."""
    for name in (nic.label, _unique_name(nic), network_of(nic), _name_in_descriptor(nic)):
        exact = [one for one in mappings if one.source == name]
        if found := exact or [one for one in mappings if one.source.lower() == name.lower()]:
            return found[-1]
    return None


def _namesake(nic: ForeignNic, project: str, vlans: Mapping[str, int]) -> str | None:
    """Return the guest network that has the name of a NIC's segment."""
    if not segment_name(nic) or SEPARATOR in network_of(nic):
        return None
    if (name := in_project(project, network_of(nic).lower())) in vlans:
        return name
    # The name need not repeat the VLAN if the network is in that VLAN.
    name = in_project(project, _name_in_descriptor(nic).lower())
    is_alike = nic.of_network.vlan and vlans.get(name) == nic.of_network.vlan
    return name if is_alike and not nic.of_network.trunk else None


def choose_networks(
    nics: Sequence[ForeignNic],
    mappings: Sequence[NetworkMapping],
    project: str,
    vlans: Mapping[str, int],
) -> tuple[dict[ForeignNic, str], list[ForeignNic]]:
    """Return the network of each NIC that is kept, and the NICs for which none is known.

    *vlans* has the VLAN of each guest network, or 0.
    """
    chosen, unmapped = {}, []
    for nic in nics:
        if (mapping := mapping_of(nic, mappings)) is not None:
            if mapping.network is not None:
                chosen[nic] = mapping.network
        elif namesake := _namesake(nic, project, vlans):
            chosen[nic] = namesake
        else:
            unmapped.append(nic)
    return chosen, unmapped


def mapping_option(name: str, network: str = "NETWORK") -> str:
    """Return the option that maps *name*, as it is typed in a shell."""
    return f"--map-network {shlex.quote(f'{escape_commas(name)}={network}')}"


def _nics(vm: SourceVm) -> tuple[ForeignNic, ...]:
    return vm.foreign.nics if vm.foreign else ()


def _segment(vm: SourceVm, nic: ForeignNic) -> str:
    """A NIC that names no network may be on any, so it shares its segment with no other."""
    return segment_id(nic) if segment_name(nic) else f"{vm.id} {nic.label}"


class Segments:
    """The segments that the VMs of a source are on."""

    def __init__(self, vms: Iterable[SourceVm]) -> None:
        self._nics = [nic for vm in vms for nic in _nics(vm) if segment_name(nic)]
        self._by_name: dict[str, set[str]] = defaultdict(set)
        self._by_likeness: dict[str, set[str]] = defaultdict(set)
        for nic in self._nics:
            self._by_name[network_of(nic)].add(segment_id(nic))
            for name in (network_of(nic), _name_in_descriptor(nic)):
                self._by_likeness[name.lower()].add(segment_id(nic))

    def name_of(self, nic: ForeignNic) -> str:
        """Return the shortest name that maps the NIC's segment and no other."""
        others = self._by_name[network_of(nic)] - {segment_id(nic)}
        return _unique_name(nic) if others else network_of(nic)

    def names_of(self, vm: SourceVm) -> list[str]:
        return [self.name_of(nic) for nic in _nics(vm)]

    def unasked_joins(
        self,
        wave: Sequence[tuple[SourceVm, Mapping[ForeignNic, str]]],
        mappings: Sequence[NetworkMapping],
    ) -> Iterator[tuple[SourceVm, Blocker]]:
        """Yield why NICs of a *wave* may not have the networks that were chosen for them."""
        joining = [
            (vm, nic, network, mapping_of(nic, mappings))
            for vm, chosen in wave
            for nic, network in chosen.items()
            if network != USER_NETWORK  # Every VM has its own.
        ]
        covered: dict[str, dict[str, str]] = defaultdict(dict)
        sent: dict[str, dict[str, str]] = defaultdict(dict)
        # Also outside the wave: the same command may have imported those before.
        for nic in self._nics:
            mapping = mapping_of(nic._replace(label=""), mappings)
            if mapping is not None and mapping.network is not None:
                sent[mapping.network][segment_id(nic)] = self.name_of(nic)
        for vm, nic, network, mapping in joining:
            if mapping is not None:
                shown = self.name_of(nic) if segment_name(nic) else f"{nic.label} of {vm.name}"
                covered[mapping.source][_segment(vm, nic)] = shown
                sent[network][_segment(vm, nic)] = shown
        for vm, nic, network, mapping in joining:
            if mapping is None:
                others = [name for id, name in sent[network].items() if id != segment_id(nic)]
                why = self._why_no_namesake(nic, network, others)
            else:
                why = self._why_not_mapped(nic, mapping.source, [*covered[mapping.source].values()])
            if why and segment_name(nic):
                yield vm, Blocker(why, f"name its own with {mapping_option(self.name_of(nic))}")
            elif why:
                yield vm, Blocker(why, f"import it alone, since its {nic.label} names no network")

    def _why_no_namesake(self, nic: ForeignNic, network: str, mapped_there: Sequence[str]) -> str:
        if mapped_there:
            return f"{self.name_of(nic)} would join {mapped_there[0]}, which is mapped to {network}"
        if self._by_likeness[network.rpartition(SEPARATOR)[2]] - {segment_id(nic)}:
            return f"the source has several networks with a name like {network}"
        return ""

    def _why_not_mapped(self, nic: ForeignNic, source: str, covered: Sequence[str]) -> str:
        if len(covered) > 1:
            more = f" and {len(covered) - 2} more" if len(covered) > 2 else ""
            return f"the mapping of {printable(source)} would join different networks: {covered[0]}, {covered[1]}{more}"
        is_own = source in (nic.label, _unique_name(nic), network_of(nic))
        if not is_own and self._by_name[source] - {segment_id(nic)}:
            return f"{printable(source)} is another network than {self.name_of(nic)}"
        return ""
