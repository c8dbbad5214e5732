"""Lets the taps of trunks carry tagged frames, and announces them in their VLANs.

The port filter decides which tags pass, on any bridge. A bridge that filters VLANs must also be told.
"""

from __future__ import annotations

import json
import socket
import struct
from collections.abc import Iterator
from typing import Final

from novacron.vm.networks.description import HostDescription, Lan, Port, port_name
from novacron.vm.networks.kernel import beacons
from novacron.vm.networks.kernel.commands import TIMEOUT_SECONDS, run
from novacron.vm.networks.kernel.interfaces import Interfaces, bridge
from novacron.vm.networks.kernel.nftables import chain_text, set_text
from novacron.vm.networks.trunks import Trunk, format_trunk, ids_of, ranges_of

_TAG, _RARP = 0x8100, 0x8035
_TAGS_AND_BEACONS: Final = f"{{ {_TAG:#x}, 0x88a8, 0x9100, {beacons.ETHER_TYPE:#x} }}"


def tag_filter_text(description: HostDescription) -> Iterator[str]:
    """Yield the chains ``tags_from_guest`` and ``tags_to_guest``, which return for allowed frames."""
    # In a lan's own VLAN, a second tag would mean something else on each kind of bridge.
    untagged = {one.id for one in description.networks if isinstance(one, Lan) and not one.vlan}
    chains: dict[Trunk, str] = {}
    verdicts = []
    for port in description.ports:
        if port.network in untagged and (trunk := ranges_of(ids_of(port.trunk))):
            name = chains.setdefault(trunk, f"trunk_{len(chains)}")
            verdicts.append(f'"{port_name(port.mac)}" : goto {name}')
    for trunk, name in chains.items():
        # A second tag would hide the packet from the firewall, and may lead into another VLAN.
        listed = f"vlan id {{ {format_trunk(trunk)} }} vlan type != {_TAGS_AND_BEACONS} return"
        yield chain_text(name, [listed, "drop"])
    yield set_text("trunks", "type ifname : verdict", verdicts, kind="map")
    for name, tap in (("tags_from_guest", "iifname"), ("tags_to_guest", "oifname")):
        rules = [f"ether type {_TAG:#x} {tap} vmap @trunks", f"ether type {_TAGS_AND_BEACONS} drop"]
        yield chain_text(name, rules)


def sync_tagged_vlans(port: Port, interfaces: Interfaces) -> None:
    """Give an attached tap exactly its trunk's VLANs, beside the untagged one. Raises VmError."""
    name = port_name(port.mac)
    if not _filters_vlans(name, interfaces):
        return
    tagged, untagged = interfaces.vlans(name)
    wanted = ids_of(port.trunk) - untagged
    bridge(
        *(
            f"vlan {verb} dev {name} vid {format_trunk((one,))}"
            for verb, ids in (("del", tagged - wanted), ("add", wanted - tagged))
            for one in ranges_of(ids)
        )
    )


def announce_trunk(port: Port) -> None:
    """Tell the switches that a trunk's MAC is now behind this host. Raises VmError or OSError.

    They learn addresses per VLAN, and QEMU announces a migrated guest only in the untagged one.
    """
    name, interfaces = port_name(port.mac), Interfaces()
    master = interfaces.by_name[name].master if name in interfaces.by_name else None
    if master is None or interfaces.by_name[master].ours or not port.trunk:
        return
    vlans = ids_of(port.trunk)
    # The host's own bridge may have learned the address from the guest's previous host.
    stale = [
        f"fdb del {port.mac} dev {entry['ifname']} vlan {entry['vlan']} master"
        for entry in json.loads(run("bridge", "-json", "fdb", "show", "br", master, "dynamic"))
        if entry["mac"] == port.mac and entry["ifname"] != name and entry.get("vlan") in vlans
    ]
    mac = bytes.fromhex(port.mac.replace(":", ""))
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as link:
        link.settimeout(TIMEOUT_SECONDS)
        for uplink in _forwarding_uplinks(master, interfaces):
            filters = _filters_vlans(uplink, interfaces)
            tagged, untagged = interfaces.vlans(uplink) if filters else (vlans, set())
            for vlan in sorted(vlans & (tagged | untagged)):
                link.sendto(_rarp_request(mac, vlan if vlan in tagged else None), (uplink, 0))
    bridge(*stale)


def _filters_vlans(port: str, interfaces: Interfaces) -> bool:
    found = interfaces.by_name.get(port)
    master = interfaces.by_name.get(found.master or "") if found else None
    return master is not None and bool(master.settings.get("vlan_filtering"))


def _forwarding_uplinks(master: str, interfaces: Interfaces) -> list[str]:
    """Return the bridge's ports that are neither taps, nor down, nor blocked by STP."""
    forwarding = {
        port["ifname"]
        for port in json.loads(run("bridge", "-json", "link", "show"))
        if port.get("master") == master and port.get("state") == "forwarding"
    }
    return [
        name for name, one in interfaces.by_name.items() if name in forwarding and one.kind != "tun"
    ]


def _rarp_request(mac: bytes, vlan: int | None) -> bytes:
    tag = b"" if vlan is None else struct.pack("!HH", _TAG, vlan)
    request = struct.pack("!HHHBBH", _RARP, 1, 0x0800, 6, 4, 3) + (mac + bytes(4)) * 2
    return b"\xff" * 6 + mac + tag + request.ljust(48, b"\0")
