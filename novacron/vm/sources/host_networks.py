"""What a source's host defines for the networks of its VMs, which no descriptor repeats. Pure.

Each NIC gets the VLANs that its network gives it, and its VM the losses of that network.
"""

from __future__ import annotations

import contextlib
import csv
import functools
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from novacron.vm.errors import VmInvalidError
from novacron.vm.foreign import segments
from novacron.vm.foreign.elements import Element
from novacron.vm.foreign.libvirt import read_tagging
from novacron.vm.foreign.model import ForeignNic, Tagging, parse_vlan
from novacron.vm.foreign.xml_tree import parse_xml
from novacron.vm.sources.model import SourceVm, printable

PROXMOX_SDN: Final = "cat /etc/pve/sdn/zones.cfg /etc/pve/sdn/vnets.cfg 2>/dev/null; :"
ESXI_PORT_GROUPS: Final = "esxcli --formatter=csv network vswitch standard portgroup list"
_ESXI_TRUNK: Final = 4095

_Defined = tuple[ForeignNic, list[str]]


def libvirt_networks(vms: Iterable[SourceVm]) -> list[str]:
    """Return the names of the libvirt networks that *vms* are on."""
    nics = (nic for vm in vms if vm.foreign for nic in vm.foreign.nics)
    return sorted({nic.network for nic in nics if nic.network_kind == "network"})


def with_libvirt_networks(vms: Iterable[SourceVm], texts: Mapping[str, str]) -> list[SourceVm]:
    """*texts* has the output of ``virsh net-dumpxml`` by the network's name."""

    @functools.cache
    def parse(name: str) -> Element:
        return parse_xml(texts.get(name, "").strip())

    def define(nic: ForeignNic) -> _Defined:
        if nic.network_kind != "network":
            return nic, []
        with contextlib.suppress(VmInvalidError):
            return _in_libvirt_network(nic, parse(nic.network))
        return nic, [_unknown_vlan(nic)]

    return _each_defined(vms, define)


def _in_libvirt_network(nic: ForeignNic, network: Element) -> _Defined:
    groups = network.look("portgroup")
    if nic.port_group:
        groups = [one for one in groups if one.text("@name") == nic.port_group]
    else:
        groups = [one for one in groups if one.peek("@default") == "yes"]
    # The NIC's own VLAN wins over its port group's, and that over the network's.
    owners = [*groups[:1], network]
    if not (nic.vlan or nic.trunk):
        vlan = next(filter(None, (one.one("vlan") for one in owners)), Element(""))
        nic = nic._replace(of_network=read_tagging(vlan))
    if network.peek("forward/@mode") == "bridge" and network.text("bridge/@name") == nic.network:
        nic = nic._replace(network_kind="bridge")  # It is only another way to that bridge.
    losses = [_unknown_vlan(nic)] if nic.port_group and not groups else []
    if any(one.look("bandwidth") for one in owners):
        losses.append(f"the bandwidth limit of the network of {nic.label}")
    if network.peek("port/@isolated") == "yes":
        losses.append(_lost_isolation(nic))
    return nic, losses


def with_proxmox_vnets(vms: Iterable[SourceVm], sdn: str) -> list[SourceVm]:
    """*sdn* is the output of ``PROXMOX_SDN``."""
    sections = {(kind, name): options for kind, name, options in _sections(sdn)}

    def define(nic: ForeignNic) -> _Defined:
        vnet = sections.get(("vnet", nic.network), {})
        # In the other kinds of zone the tag is that of a VXLAN.
        if any((kind, vnet.get("zone", "")) in sections for kind in ("vlan", "qinq")):
            nic = nic._replace(of_network=Tagging(parse_vlan(vnet.get("tag", ""))))
        return nic, [_lost_isolation(nic)] if vnet.get("isolate-ports") == "1" else []

    return _each_defined(vms, define)


def _sections(text: str) -> Iterator[tuple[str, str, dict[str, str]]]:
    for kind, name, body in re.findall(r"(?m)^(\w+):[ \t]*(\S+)[ \t]*((?:\n[ \t].*)*)", text):
        yield kind, name, dict(re.findall(r"(?m)^[ \t]+(\S+)[ \t]+(\S+)", body))


def with_esxi_port_groups(vms: Iterable[SourceVm], listed: str) -> list[SourceVm]:
    """*listed* is the output of ``ESXI_PORT_GROUPS``. Only vCenter knows distributed ones."""
    vlans = {}
    with contextlib.suppress(csv.Error):
        rows = csv.DictReader(listed.splitlines(), restval="")
        vlans = {row.get("Name"): parse_vlan(row.get("VLANID", "")) for row in rows}

    def define(nic: ForeignNic) -> _Defined:
        if nic.port_group or not nic.network:
            return nic, []
        if (vlan := vlans.get(nic.network)) is None:
            return nic, [_unknown_vlan(nic)]
        tagging = Tagging(trunk=segments.ALL_VLANS) if vlan == _ESXI_TRUNK else Tagging(vlan)
        return nic._replace(of_network=tagging), []

    return _each_defined(vms, define)


def _each_defined(
    vms: Iterable[SourceVm], define: Callable[[ForeignNic], _Defined]
) -> list[SourceVm]:
    return [
        vm._replace(foreign=segments.with_networks(vm.foreign, define)) if vm.foreign else vm
        for vm in vms
    ]


def _unknown_vlan(nic: ForeignNic) -> str:
    name = printable(segments.segment_name(nic), 80)
    return f"any VLAN or trunk that {name} gives {nic.label}: the source does not describe it"


def _lost_isolation(nic: ForeignNic) -> str:
    return f"the isolation of {nic.label} from the other VMs on its network"
