"""Chooses a guest network for each NIC of a source's VM. Pure."""

from __future__ import annotations

from collections.abc import Container, Sequence

from novacron.orchestration.imports.sources.requests import NetworkMapping
from novacron.parsing.project_names import SEPARATOR, in_project
from novacron.vm.foreign.model import ForeignNic
from novacron.vm.sources.model import printable


def network_of(nic: ForeignNic) -> str:
    """Return what maps a NIC with all others of its network and VLAN."""
    if not nic.network:
        return nic.label
    return printable(nic.network) + (f".{nic.vlan}" if nic.vlan else "")


def mapping_of(nic: ForeignNic, mappings: Sequence[NetworkMapping]) -> NetworkMapping | None:
    """Return the entry for a NIC. That of a bridge never covers a VLAN, which it would merge."""
    for name in (nic.label, network_of(nic)):
        exact = [one for one in mappings if one.source == name]
        if found := exact or [one for one in mappings if one.source.lower() == name.lower()]:
            return found[-1]
    return None


def choose_networks(
    nics: Sequence[ForeignNic],
    mappings: Sequence[NetworkMapping],
    project: str,
    existing: Container[str],
) -> tuple[dict[ForeignNic, str], list[ForeignNic]]:
    """Return the network of each NIC that is kept, and the NICs for which none is known."""
    chosen, unmapped = {}, []
    for nic in nics:
        name = network_of(nic).lower()
        if (mapping := mapping_of(nic, mappings)) is not None:
            if mapping.network is not None:
                chosen[nic] = mapping.network
        elif SEPARATOR not in name and in_project(project, name) in existing:
            chosen[nic] = in_project(project, name)
        else:
            unmapped.append(nic)
    return chosen, unmapped
