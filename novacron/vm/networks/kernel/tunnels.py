"""The VXLAN devices that join the bridges of a private network, in clear text or inside WireGuard."""

from __future__ import annotations

import contextlib
import json
import socket
from functools import cached_property
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.networks.description import (
    VXLAN_PORT,
    WIREGUARD_DEVICE,
    WIREGUARD_PORT,
    HostDescription,
    PrivateNetwork,
    bridge_name,
    vxlan_name,
)
from novacron.vm.networks.kernel.commands import CommandError, run
from novacron.vm.networks.kernel.interfaces import (
    MIN_IPV6_MTU,
    Interfaces,
    OwnLink,
    bridge,
    ip,
    set_ipv6_option,
)
from novacron.vm.networks.kernel.wireguard import WireGuard, inner_address, is_supported

_FLOOD_MAC: Final = "00:00:00:00:00:00"
_VXLAN_IN_IPV6_BYTES: Final = 70


class Tunnels:
    """One pass over the tunnels of a description. Methods raise VmError or OSError."""

    def __init__(self, description: HostDescription, wireguard: WireGuard) -> None:
        self._description = description
        self._peers = [peer for peer in description.peers if peer.address != description.address]
        self._wireguard = wireguard
        self._wireguard_ready = False

    def plan(self, network: PrivateNetwork) -> list[OwnLink]:
        """Return the links that join *network* to the peers, the VXLAN device last."""
        address = self._description.address
        if address is None:
            return []
        if network.encrypted:
            links = [self._wireguard_link]
            source = f"local {inner_address(self._wireguard.public_key)} dev {WIREGUARD_DEVICE}"
        else:
            # Behind NAT, peers know the node by an address from which it cannot send.
            links, source = [], f"local {address if _is_local(address) else type(address)(0)}"
        settings = f"id {network.id} dstport {VXLAN_PORT} {source} learning"
        name, master = vxlan_name(network.id), bridge_name(network.id)
        return [*links, OwnLink(name, "vxlan", network.mtu, settings, master=master)]

    @cached_property
    def _wireguard_link(self) -> OwnLink:
        if not is_supported():
            raise VmUnavailableError(
                "this host cannot join an encrypted network",
                why="its kernel lacks WireGuard, or IPv6, which the tunnel uses inside",
                remedy="run `modprobe wireguard`, or boot a kernel that has both",
            )
        mtu = max(one.mtu for one in self._description.private_networks() if one.encrypted)
        return OwnLink(WIREGUARD_DEVICE, "wireguard", max(MIN_IPV6_MTU, mtu + _VXLAN_IN_IPV6_BYTES))

    def connect(self, network: PrivateNetwork, interfaces: Interfaces) -> None:
        """Create or repair the tunnel of *network*, whose bridge exists."""
        if not (links := self.plan(network)):
            return
        if network.encrypted and not self._wireguard_ready:
            self._ensure_wireguard(interfaces)
        _check_identifier_free(network, interfaces)
        _ensure_listening(links[-1], interfaces)
        if network.encrypted:
            # A peer without a key is left out: it must not get the traffic in clear text.
            inner = {inner_address(key) for key in self._keyed_peers()}
            _sync_flood_entries(links[-1].name, set(inner), f"via {WIREGUARD_DEVICE}")
        else:
            reachable = {peer.address for peer in self._peers if self._same_version(peer.address)}
            _sync_flood_entries(links[-1].name, reachable, "")

    def unreachable_peers(self, network: PrivateNetwork) -> VmUnavailableError | None:
        """Return a problem if the tunnel of *network* cannot reach some peers."""
        others = [str(peer.address) for peer in self._peers if not self._same_version(peer.address)]
        if network.encrypted or self._description.address is None or not others:
            return None
        return VmUnavailableError(
            f"network {network.name} does not reach the nodes at {', '.join(others[:5])}",
            why=f"VXLAN cannot mix IP versions, and this node is at {self._description.address}",
            remedy="give all nodes addresses of one IP version",
        )

    def _same_version(self, address: IPv4Address | IPv6Address) -> bool:
        return type(address) is type(self._description.address)

    def _keyed_peers(self) -> dict[str, IPv4Address | IPv6Address]:
        return {peer.wireguard_key: peer.address for peer in self._peers if peer.wireguard_key}

    def _ensure_wireguard(self, interfaces: Interfaces) -> None:
        interfaces.ensure(self._wireguard_link)
        try:
            self._wireguard.configure(self._keyed_peers())
        except OSError as exc:
            raise VmUnavailableError(
                f"cannot configure WireGuard on UDP port {WIREGUARD_PORT}",
                why=exc.strerror or str(exc),
                remedy="check that the port is free: ss -ulpn",
            ) from exc
        address = str(inner_address(self._wireguard.public_key))
        found = interfaces.by_name.get(WIREGUARD_DEVICE)
        if found is None or address not in found.addresses:
            set_ipv6_option(WIREGUARD_DEVICE, "disable_ipv6", 0)
            ip(f"address replace {address}/64 dev {WIREGUARD_DEVICE} nodad")
        self._wireguard_ready = True


def _is_local(address: IPv4Address | IPv6Address) -> bool:
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.bind((str(address), 0))
        return True
    return False


def _check_identifier_free(network: PrivateNetwork, interfaces: Interfaces) -> None:
    for other in interfaces.by_name.values():
        used = other.settings.get("id"), other.settings.get("port")
        if other.kind == "vxlan" and not other.ours and used == (network.id, VXLAN_PORT):
            raise VmConflictError(
                f"network {network.name} cannot use the VXLAN identifier (VNI) {network.id}",
                why=f"the interface {other.name} of this host uses it",
                remedy=f"give {other.name} another VNI or UDP port, or create the network again",
            )


def _ensure_listening(link: OwnLink, interfaces: Interfaces) -> None:
    try:
        interfaces.ensure(link)
    except CommandError as exc:
        if "Address already in use" not in exc.why:
            raise
        raise VmConflictError(
            f"the tunnel {link.name} cannot listen on UDP port {VXLAN_PORT}",
            why="another program, or a VXLAN device with other options, uses the port",
            remedy="find it: ss -ulpn; ip -d link show type vxlan",
        ) from exc


def _sync_flood_entries(device: str, peers: set[IPv4Address | IPv6Address], via: str) -> None:
    """Flood to exactly *peers*, and forget the guests that were learned behind anybody else."""
    listed = json.loads(run("bridge", "-json", "fdb", "show", "dev", device))
    entries = [(entry["mac"], ip_address(entry["dst"])) for entry in listed if "dst" in entry]
    flooded = {address for mac, address in entries if mac == _FLOOD_MAC}

    def lines(verb: str, mac: str, addresses: set[IPv4Address | IPv6Address]) -> list[str]:
        return [f"fdb {verb} {mac} dev {device} dst {one} {via} self" for one in addresses]

    bridge(
        *lines("append", _FLOOD_MAC, peers - flooded), *lines("del", _FLOOD_MAC, flooded - peers)
    )
    learned = [
        line
        for mac, address in entries
        if mac != _FLOOD_MAC and address not in peers
        for line in lines("del", mac, {address})
    ]
    if learned:
        with contextlib.suppress(CommandError):  # some may have expired meanwhile
            run("bridge", "-force", "-batch", "-", stdin="\n".join(learned) + "\n")
