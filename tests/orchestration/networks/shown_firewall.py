"""Reads what `novacron vm firewall` prints, and judges packets by it as the manual tells a reader to.

It shares no code with the product, so that it can disagree with it.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field, replace
from ipaddress import ip_address, ip_network

_MAC = re.compile(r"\b(?:[0-9a-f]{2}:){5}[0-9a-f]{2}\b")


@dataclass(frozen=True)
class Packet:
    """A packet at one of the VM's NICs."""

    nic: str
    direction: str
    protocol: str
    port: int | None
    own: tuple[str, str]
    """The MAC and IP address at the VM's end."""
    peer: tuple[str, str]
    kinds: frozenset[str] = frozenset()
    """The names in the column TRAFFIC that apply to it, such as dhcp."""
    peer_names: frozenset[str] = frozenset()
    """The VM and the network that are really at the other end, whichever address they use."""
    peer_port: int | None = None
    """The port at which an outgoing packet really arrives."""


@dataclass
class ShownFirewall:
    text: str
    rows: list[dict[str, str]] = field(init=False)

    def __post_init__(self) -> None:
        table, _, rest = self.text.partition("\npolicy: ")
        head, *lines = table.splitlines()
        starts = {found[0]: found.start() for found in re.finditer(r"\S+", head)}
        ends = [*list(starts.values())[1:], None]
        self.rows = [
            {
                name: line[at:end].strip()
                for (name, at), end in zip(starts.items(), ends, strict=True)
            }
            for line in lines
        ]
        policies = re.match(r"(\w+) inbound, (\w+) outbound", rest).groups()
        self.policy = dict(zip(("in", "out"), policies, strict=True))

    def admits(self, packet: Packet) -> bool:
        actions = (row["ACTION"] for row in self.rows if _matches(row, packet))
        return next(actions, self.policy[packet.direction]) == "allow"

    def admits_through_nat(self, packet: Packet, nat: tuple[str, str]) -> bool:
        """A guest behind NAT is stopped by a rule that names it, and otherwise has NAT's address."""
        for row in self.rows:
            is_named = row["PEER"] in packet.peer_names
            if (row["ACTION"] == "allow" or is_named) and _matches(row, packet):
                if row["ACTION"] == "deny":
                    return False
                break
        return self.admits(replace(packet, peer=nat, peer_names=frozenset()))


def _matches(row: dict[str, str], packet: Packet) -> bool:
    if row["DIRECTION"] not in ("both", packet.direction):
        return False
    if row["NIC"] != "all" and packet.nic not in row["NIC"].split(","):
        return False
    if row["TRAFFIC"] == "spoofed":
        return _is_spoofed(row["DETAILS"], *packet.own)
    # A denied peer is denied at every address, whether or not the row lists it.
    is_denied_peer = row["ACTION"] == "deny" and row["PEER"] in packet.peer_names
    is_rule_itself = "publishes" not in row["DETAILS"]
    port = packet.peer_port or packet.port
    if is_denied_peer and is_rule_itself and _is_traffic(row["TRAFFIC"], packet, port):
        return True
    return _is_traffic(row["TRAFFIC"], packet, packet.port) and _is_peer(row, *packet.peer)


def _is_traffic(traffic: str, packet: Packet, port: int | None) -> bool:
    if found := re.fullmatch(r"(tcp|udp):(\d+)(?:-(\d+))?", traffic):
        first, last = int(found[2]), int(found[3] or found[2])
        return packet.protocol == found[1] and port is not None and first <= port <= last
    if traffic == "dns":
        return packet.protocol in ("tcp", "udp") and port == 53
    return traffic in ("any", packet.protocol, *packet.kinds)


def _is_peer(row: dict[str, str], mac: str, address: str) -> bool:
    if row["PEER"] == "any":
        return True
    listed = re.match(r"at ([^;]+)", row["DETAILS"])
    for entry in listed[1].split(", ") if listed else [row["PEER"]]:
        if entry != "no address" and all(_is(one, mac, address) for one in entry.split(" at ")):
            return True
    return False


def _is(entry: str, mac: str, address: str) -> bool:
    if _MAC.fullmatch(entry):
        return entry == mac
    return bool(address) and ip_address(address) in ip_network(entry)


def _is_spoofed(details: str, mac: str, address: str) -> bool:
    if forbidden := re.fullmatch(r"from the gateway's (.+)", details):
        return any(_is(one, mac, address) for one in forbidden[1].split(", "))
    own_mac, addresses = re.fullmatch(r"not from (\S+) with (.+?)(?: \(.*\))?", details).groups()
    is_own = not address or any(_is(one, mac, address) for one in addresses.split(", "))
    return mac != own_mac or not is_own
