"""Finds the NICs of a source's VM that a VM here cannot have. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from novacron.orchestration.imports.sources.networks import mapping_option
from novacron.record import Record
from novacron.vm.devices.pci import DISK_SLOTS
from novacron.vm.foreign.model import ForeignNic
from novacron.vm.spec import MAX_NICS, NIC_SLOTS

_EXAMPLES = 4


class Excess(Record):
    nics: Sequence[ForeignNic]
    why: str
    remedy: str


def excess_nics(
    networks: Mapping[ForeignNic, str], unmapped: Sequence[ForeignNic], disk_count: int
) -> Iterator[Excess]:
    """The *unmapped* NICs count too, so that a listing names the limit before any is mapped."""
    nics = [*networks, *unmapped]
    limit = sum(slot not in DISK_SLOTS[:disk_count] for slot in NIC_SLOTS)
    if len(nics) > limit:
        subject = "a VM" if limit == MAX_NICS else f"a VM with {disk_count} disks"
        yield Excess(
            nics[limit:],
            f"it has {len(nics)} NICs, and {subject} can have at most {limit}",
            f"omit {len(nics) - limit} of them, as with {_mappings(nics[limit:][:_EXAMPLES], 'none')}",
        )
    by_network: dict[str, list[ForeignNic]] = {}
    for nic, network in networks.items():
        by_network.setdefault(network.lower(), []).append(nic)
    for network, (first, *later) in by_network.items():
        if later:
            labels = " and ".join(nic.label for nic in (first, *later))
            yield Excess(
                later,
                f"{labels} would join network {network}, and a VM can have only one NIC in each",
                f"choose another with {_mappings(later[:1], 'NETWORK')}, or omit NICs with {_mappings(later[:_EXAMPLES], 'none')}",
            )


def _mappings(nics: Iterable[ForeignNic], network: str) -> str:
    return " ".join(mapping_option(nic.label, network) for nic in nics)
