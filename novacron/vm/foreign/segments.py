"""The segment that a foreign NIC is on: its network with the port group and the VLANs. Pure."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterable, Iterator

from novacron.vm.foreign.elements import Element
from novacron.vm.foreign.model import ForeignNic, ForeignVm, import_error, parse_vlan

ALL_VLANS = "all"
_MAX_SHOWN_CHARACTERS = 80


def read_vlan(id: Element) -> int:
    """Raises VmInvalidError, since a NIC whose tag is unreadable would pass for an untagged one."""
    if not (vlan := parse_vlan(id.text())) and id.value.strip("0"):
        raise import_error(f"the VLAN tag {id.value[:40]!r} is not a number", "correct the value")
    return vlan


def trunk_of(vlans: Iterable[str]) -> str:
    """Return VLANs and ranges of them in one spelling, such as ``10+20-29``."""
    ordered = sorted({one.strip() for one in vlans} - {""}, key=_lowest)
    return "+".join(ordered) or ALL_VLANS


def _lowest(vlans: str) -> tuple[int, str]:
    return len(re.split(r"\D", vlans)[0]), vlans


def segment_name(nic: ForeignNic) -> str:
    """Return ``NETWORK[/PORTGROUP][.VLAN][.trunk-VLANS]``, or "" if the NIC names no network."""
    if not (place := "/".join(filter(None, (nic.network, nic.port_group)))):
        return ""
    trunks = (f"trunk-{one}" for one in _trunks(nic))
    return ".".join((place, *map(str, _vlans(nic)), *trunks))


def segment_id(nic: ForeignNic) -> str:
    """Return what tells two segments apart even if their names are alike."""
    parts = nic.network_kind, nic.network, nic.port_group, _vlans(nic), _trunks(nic)
    return hashlib.sha256(ascii(parts).encode()).hexdigest()[:8]


def is_part_of_network(nic: ForeignNic) -> bool:
    """Return whether a port group or a VLAN keeps the NIC apart from others on its network."""
    return bool(nic.port_group or _vlans(nic) or _trunks(nic))


def _vlans(nic: ForeignNic) -> list[int]:
    return [one for one in (nic.of_network.vlan, nic.vlan) if one]


def _trunks(nic: ForeignNic) -> list[str]:
    return [one for one in (nic.of_network.trunk, nic.trunk) if one]


def lost_vlan(nic: ForeignNic) -> str:
    """Return the loss of an import that is not told which network here is the NIC's VLAN."""
    return f"VLAN {nic.vlan} of {nic.label}: its network here sets the VLAN"


def lost_tagging(nics: Iterable[ForeignNic]) -> Iterator[str]:
    for nic in nics:
        if nic.vlan:
            yield lost_vlan(nic)
        yield from _lost_trunk(nic, nic.trunk)


def _lost_trunk(nic: ForeignNic, trunk: str) -> Iterator[str]:
    if trunk:
        vlans = trunk[:_MAX_SHOWN_CHARACTERS].replace("+", ", ")
        yield f"the VLAN trunk of {nic.label} ({vlans}): set one after the import, with `novacron vm nic edit --trunk`"


def with_networks(
    vm: ForeignVm, define: Callable[[ForeignNic], tuple[ForeignNic, Iterable[str]]]
) -> ForeignVm:
    """Return *vm* with what its host says of its networks. *define* also returns a NIC's losses."""
    nics, omitted = {}, [*vm.omitted]
    for nic in vm.nics:
        nics[nic], losses = define(nic)
        omitted += (*_lost_trunk(nic, nics[nic].of_network.trunk), *losses)
    order = (nics[one] if isinstance(one, ForeignNic) else one for one in vm.boot_order)
    return vm._replace(nics=tuple(nics.values()), boot_order=tuple(order), omitted=tuple(omitted))
