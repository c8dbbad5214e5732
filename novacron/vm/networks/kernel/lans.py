"""Decides how taps join a lan, or why they cannot."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.record import Record
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.networks.description import VLAN_PREFIX, Lan, bridge_name
from novacron.vm.networks.kernel.interfaces import Interface, Interfaces, OwnLink, require_link_kind

# Without snooping, neighbour discovery reaches every port and node, whether or not there is a querier.
BRIDGE_SETTINGS = "mcast_snooping 0"


class Attachment(Record):
    """Where the taps of a network belong."""

    bridge: str
    mtu: int
    vlan: int | None = None  # their only VLAN, on a bridge that filters VLANs
    default_vlan: int = 0  # the one that such a bridge gives a new port


def plan_lan(
    lan: Lan, allowed: Sequence[str], interfaces: Interfaces
) -> tuple[Attachment, list[OwnLink]]:
    """Return where the taps of *lan* belong, and the links that it needs. Raises VmInvalidError."""
    found = _find_bridge(lan, allowed, interfaces)
    if lan.vlan is None:
        return Attachment(lan.bridge, found.mtu), []
    if found.settings.get("vlan_filtering"):
        default_vlan = found.settings.get("vlan_default_pvid", 1)
        return Attachment(lan.bridge, found.mtu, lan.vlan, default_vlan), []
    own, device = bridge_name(lan.id), f"{VLAN_PREFIX}{lan.id}"
    return Attachment(own, found.mtu), [
        # Without ARP: the host has no address in this VLAN, and must not offer its others there.
        OwnLink(own, "bridge", found.mtu, BRIDGE_SETTINGS, "arp off"),
        OwnLink(device, "vlan", found.mtu, f"id {lan.vlan}", f"link {lan.bridge}", own),
    ]


def _find_bridge(lan: Lan, allowed: Sequence[str], interfaces: Interfaces) -> Interface:
    what, found = _what(lan), interfaces.by_name.get(lan.bridge)
    if allowed and lan.bridge not in allowed:
        raise VmInvalidError(
            what,
            why=f"this node allows only {', '.join(allowed)}",
            remedy="add the bridge to the configuration and restart the node",
            key="vm.bridges",
        )
    if found is None:
        raise VmInvalidError(
            what,
            why="the bridge does not exist on this host",
            remedy="add it to the host's network configuration, or choose one from "
            "`ip link show type bridge`",
        )
    if found.kind != "bridge" or found.ours:
        raise VmInvalidError(
            what,
            why=f"{lan.bridge} "
            + ("belongs to another guest network" if found.ours else "is not a Linux bridge"),
            remedy="choose one of the host's own bridges from `ip link show type bridge`",
        )
    return found


def check_vlan(lan: Lan, interfaces: Interfaces) -> None:
    """Raise VmError if the VLAN of a lan that :func:`plan_lan` accepts would carry no traffic."""
    settings = _find_bridge(lan, (), interfaces).settings
    uplinks = [
        port.name
        for port in interfaces.by_name.values()
        if port.master == lan.bridge and port.kind != "tun"
    ]
    if not settings.get("vlan_filtering"):
        if lan.vlan is not None:
            _check_vlan_device(lan, uplinks, interfaces)
    elif lan.vlan is None:
        if settings.get("vlan_default_pvid") == 0:
            raise VmInvalidError(
                _what(lan),
                why="the bridge filters VLANs and has no default VLAN for untagged ports",
                remedy="create the network with --vlan",
            )
    elif not any(interfaces.carries(port, lan.vlan) for port in uplinks):
        raise VmInvalidError(
            _what(lan),
            why=f"no uplink port of the bridge carries VLAN {lan.vlan}",
            remedy="add the VLAN to the host's network configuration; until a reboot: "
            f"bridge vlan add vid {lan.vlan} dev {uplinks[0] if uplinks else 'UPLINK'}",
        )


def _check_vlan_device(lan: Lan, uplinks: Sequence[str], interfaces: Interfaces) -> None:
    own = f"{VLAN_PREFIX}{lan.id}"
    for other in interfaces.by_name.values():
        # A VLAN device on an uplink takes its frames before the bridge sees them.
        competes = other.kind == "vlan" and other.parent in (lan.bridge, *uplinks)
        if competes and other.name != own and other.settings.get("id") == lan.vlan:
            raise VmConflictError(
                _what(lan),
                why=f"{other.name} already receives VLAN {lan.vlan}"
                + (" for another guest network" if other.ours else ""),
                remedy="use that network"
                if other.ours
                else f"put {other.name} into a bridge, and use that bridge without --vlan",
            )
    if own not in interfaces.by_name:
        require_link_kind("vlan")


def _what(lan: Lan) -> str:
    return f"network {lan.name} cannot use the bridge {lan.bridge}"
