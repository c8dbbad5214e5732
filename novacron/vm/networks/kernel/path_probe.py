"""Sends packets along a guest's path through this host, and finds what stops them.

Temporary taps play the guests, and temporary rules stop each packet at the last moment before it
would leave the host. Both end with this process, however it ends.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import select
import socket
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from ipaddress import ip_address, ip_network
from typing import Final

from novacron.pacing import clock
from novacron.record import Record
from novacron.vm.errors import VmError, VmUnavailableError
from novacron.vm.networks import tap
from novacron.vm.networks.description import Address, Subnet, domain_of, gateway_mac
from novacron.vm.networks.kernel import foreign_firewall, interfaces, probe_packets
from novacron.vm.networks.kernel.commands import find_program, run
from novacron.vm.networks.kernel.foreign_firewall import Loss, Passage
from novacron.vm.networks.kernel.gateway_plan import GatewayPlan
from novacron.vm.networks.kernel.host_interfaces import read_interfaces
from novacron.vm.networks.kernel.nat import IP
from novacron.vm.networks.kernel.nftables import Family
from novacron.vm.networks.kernel.packet_trace import Trace, temporary_tables
from novacron.vm.networks.messages import UNIT, Obstacle, PathReport

PATIENCE_SECONDS: Final = 1.5
"""For all packets together, since the service renews no gateway meanwhile."""
RESEND_SECONDS: Final = 0.1
_VIRTIO_HEADER: Final = bytes(10)
# Reserved for documentation, so that no machine has these addresses.
_NOWHERE: Final = {
    4: (ip_network("203.0.113.0/24"), ip_network("198.51.100.0/24")),
    6: (ip_network("2001:db8:4e43::/64"), ip_network("3fff:4e43::/64")),
}
_FIRST, _LAST = "priority -2000000000", "priority 2000000000"


class _Port(Record):
    descriptor: int
    name: str
    mac: str


class _Step(Record):
    traffic: str
    passage: Passage
    packet: bytes
    is_answer: Callable[[bytes], bool] | None = None
    """Recognises the frame that ends the step; without it, reaching a temporary rule does."""

    @property
    def version(self) -> int:
        return self.packet[0] >> 4

    @property
    def title(self) -> str:
        return self.traffic if self.version == 4 else f"IPv6 {self.traffic}"


def bridge_down(name: str) -> Obstacle:
    return Obstacle(
        "bridge.down",
        f"{name} is down, so its VMs have no network",
        "bring the bridge up",
        [f"ip link set {name} up"],
    )


def probe(bridge: str, gateway: GatewayPlan | None) -> PathReport:
    """Test the way across *bridge*, and to and through its *gateway*, if any. Raises VmError."""
    found = interfaces.Interfaces().by_name.get(bridge)
    if found is not None and not found.up:
        return PathReport(obstacle=bridge_down(bridge))
    if found is not None and found.settings.get("stp_state"):
        # A new port would wait for the forward delay, and then announce a change of the topology.
        return PathReport(untested=f"no probe was sent, because {bridge} runs STP")
    if find_program("nft") is None:
        return PathReport(untested="no probe was sent, because nft is not installed")
    needs_vlan = found is not None and found.settings.get("vlan_default_pvid") == 0
    try:
        with contextlib.ExitStack() as stack:
            ports = [stack.enter_context(_port(bridge, needs_vlan=needs_vlan)) for _ in range(2)]
            return _Probe(bridge, gateway, ports, stack).run()
    except OSError as exc:
        raise VmUnavailableError(f"cannot send a probe across {bridge}", why=str(exc)) from exc


@contextlib.contextmanager
def _port(bridge: str, *, needs_vlan: bool) -> Iterator[_Port]:
    descriptor, name = tap.open_named_tap(bridge)
    try:
        os.set_blocking(descriptor, False)
        if needs_vlan:
            interfaces.bridge(f"vlan add dev {name} vid 1 pvid untagged")
        yield _Port(descriptor, name, (b"\x06" + os.urandom(5)).hex(":"))
    finally:
        os.close(descriptor)


class _Probe:
    """One guest, its neighbour on the bridge, and what they send. *stack* undoes its changes."""

    def __init__(
        self,
        bridge: str,
        gateway: GatewayPlan | None,
        ports: Sequence[_Port],
        stack: contextlib.ExitStack,
    ) -> None:
        self._bridge, self._gateway, self._stack = bridge, gateway, stack
        self._guest, self._neighbour = ports
        self._id = random.randrange(2**16, 2**31)
        self._host = read_interfaces()
        self._borrowed: list[Address] = []
        self._untested: list[str] = []
        self._steps = [*self._bridged_steps(), *(self._gateway_steps(gateway) if gateway else ())]
        self._trace = stack.enter_context(contextlib.closing(Trace()))
        self._table = stack.enter_context(temporary_tables(self._rules()))

    def run(self) -> PathReport:
        deadline = clock.monotonic() + PATIENCE_SECONDS
        outcomes = {step.title: self._take(step, deadline) for step in self._steps}
        passed = [title for title, loss in outcomes.items() if loss is None]
        losses = [loss for loss in outcomes.values() if loss is not None]
        report = PathReport(passed, "; ".join(self._untested))
        if not losses:
            return report
        obstacle = foreign_firewall.blame(losses, self._bridge) or Obstacle(
            "path.lost",
            f"the guests' {', '.join(loss.traffic for loss in losses)} gets no answer on "
            f"{self._bridge}, although no firewall of the host drops it",
            "look for a hung dnsmasq, and at the host's routing rules and traffic filters",
            [
                f"journalctl -u {UNIT} -n 20",
                "ip rule",
                f"tc filter show dev {self._bridge} ingress",
            ],
        )
        return report._replace(obstacle=obstacle, is_certain=all(loss.hop for loss in losses))

    def _bridged_steps(self) -> Iterator[_Step]:
        # From the bridge's own subnets, which a firewall may admit by address.
        own = [a for one in self._host if one.name == self._bridge for a in one.addresses]
        subnets: dict[int, Subnet] = {4: _NOWHERE[4][0]}
        subnets |= {
            one.version: one.network
            for one in own
            if one.network.num_addresses > 4 and not one.is_link_local
        }
        for subnet in subnets.values():
            free = _free_addresses(subnet, {one.ip for one in own})
            if len(free) > 1:
                packet = probe_packets.connection_request(free[0], free[1], self._id + 1)
                arrives = partial(_contains, (self._id + 1).to_bytes(4))
                yield _Step("bridged traffic", "bridged", packet, arrives)

    def _gateway_steps(self, gateway: GatewayPlan) -> Iterator[_Step]:
        # A guest without anti-spoofing may use an address that it has not reserved.
        neighbours = json.loads(run("ip", "-json", "neighbour", "show", "dev", self._bridge))
        taken = {ip_address(one["dst"]) for one in neighbours}
        taken |= {address for host in gateway.gateway.hosts for address in host.addresses}
        domain, id = domain_of(gateway.network.name), self._id
        for router in gateway.network.routers:
            if not (free := _free_addresses(router.network, {router.ip, *taken})):
                self._untested.append(f"{router.network} has no free address for a probe")
                continue
            guest = self._borrow(free[0])
            if router.version == 6:
                question = probe_packets.neighbour_solicitation(guest, router.ip)
                is_found = partial(probe_packets.is_neighbour_advertisement, target=router.ip)
                yield _Step("neighbour discovery", "input", question, is_found)
            # DHCPv6 answers only clients that it knows, so there arriving is enough.
            answer = partial(probe_packets.is_dhcp_answer, id=id) if router.version == 4 else None
            yield _Step("DHCP", "input", probe_packets.dhcp_inquiry(guest, id), answer)
            query = probe_packets.dns_query(guest, router.ip, domain, id)
            yield _Step("DNS", "input", query, partial(probe_packets.is_dns_answer, id=id))
            if not gateway.gateway.nat:
                continue
            if (outside := self._outside_address(router.version)) is None:
                self._untested.append(f"the host has no IPv{router.version} default route")
                continue
            packet = probe_packets.connection_request(guest, outside, id)
            yield _Step("outbound traffic", "forward", packet)

    def _borrow(self, address: Address) -> Address:
        """Tell the host where *address* is, so that it asks no guest. The entry expires by itself."""
        entry = f"{address} lladdr {self._guest.mac} dev {self._bridge}"
        interfaces.ip(f"neighbour replace {entry} nud reachable")
        self._stack.callback(_ip_if_possible, f"neighbour delete {entry}")
        self._borrowed.append(address)
        return address

    def _outside_address(self, version: int) -> Address | None:
        local = [address.network for one in self._host for address in one.addresses]
        family = socket.AF_INET if version == 4 else socket.AF_INET6
        for address in (subnet[1] for subnet in _NOWHERE[version]):
            if not any(address in subnet for subnet in local):
                with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as one:
                    one.connect((str(address), 9))  # only looks up the route
                    return address
        return None

    def _rules(self) -> dict[Family, dict[str, list[str]]]:
        guest, neighbour, routed, bridged = self._guest, self._neighbour, self._id, self._id + 1
        both = f"{{ {routed}, {bridged} }}"
        return {
            "bridge": {
                "start": [
                    f"type filter hook prerouting {_FIRST}",
                    f'iifname "{guest.name}" meta nftrace set 1',
                ],
                "confine": [
                    f"type filter hook postrouting {_LAST}",
                    f'oifname "{neighbour.name}" accept',
                    f"ether saddr {{ {guest.mac}, {neighbour.mac} }} drop",
                    f"tcp sequence {bridged} drop",
                ],
            },
            "inet": {
                "delivered": [
                    f"type filter hook input {_LAST}",
                    f"tcp sequence {both} drop",  # redirected to a proxy
                    f"ether saddr {guest.mac} udp dport 547 drop",
                ],
                "answers": [
                    f"type filter hook output {_FIRST}",
                    # A firewall that rejects would answer the borrowed addresses.
                    f"tcp ackseq {{ {routed + 1}, {bridged + 1} }} drop",
                    f"meta l4proto icmp @th,256,32 {both} drop",
                    f"meta l4proto ipv6-icmp @th,416,32 {both} drop",
                    *(
                        f"{IP[one.version]} daddr {one} {answer} meta nftrace set 1"
                        for one in self._borrowed
                        for answer in ("meta l4proto udp", "icmpv6 type nd-neighbor-advert")
                        if one.version == 6 or "icmpv6" not in answer
                    ),
                ],
                "leaving": [
                    f"type filter hook postrouting {_LAST}",
                    f"tcp sequence {routed} drop",
                    f'tcp sequence {bridged} oifname != "{self._bridge}" drop',
                ],
            },
        }

    def _take(self, step: _Step, deadline: float) -> Loss | None:
        """Send the packet until its fate is known, and once even after the *deadline*."""
        guest, neighbour, passage = self._guest, self._neighbour, step.passage
        receiver, target = neighbour, neighbour.mac
        if passage != "bridged" and self._gateway is not None:
            receiver, target = guest, gateway_mac(self._gateway.network.id)
        self._trace.take()
        resend = 0.0
        while True:
            if clock.monotonic() >= resend:
                # The bridge learns from this frame where the neighbour is, and passes it nowhere.
                _send(neighbour, probe_packets.ethernet(neighbour.mac, neighbour.mac, b""))
                _send(guest, probe_packets.ethernet(guest.mac, target, step.packet))
                resend = clock.monotonic() + RESEND_SECONDS
            is_late = clock.monotonic() >= deadline
            watched = [receiver.descriptor, self._trace.socket.fileno()]
            select.select(watched, [], [], RESEND_SECONDS)
            frames = _receive(receiver)
            if step.is_answer is not None and any(map(step.is_answer, frames)):
                return None
            for hop in self._trace.take():
                is_own = (hop.family, hop.table) == ("inet", self._table)
                if is_own and hop.drops and step.is_answer is None:
                    return None
                if is_own and hop.chain == "answers" and passage == "input":
                    passage = "output"
                if hop.drops and not hop.table.startswith("novacron"):
                    return Loss(step.title, step.version, passage, hop)
            if is_late:
                return Loss(step.title, step.version, passage, None)


def _free_addresses(subnet: Subnet, taken: Collection[Address]) -> list[Address]:
    """Return two or more, in random order, if the subnet has that many."""
    offsets = range(1, min(subnet.num_addresses - 1, 2**24))
    drawn = random.sample(offsets, min(len(offsets), len(taken) + 2))
    return [subnet[offset] for offset in drawn if subnet[offset] not in taken]


def _contains(part: bytes, frame: bytes) -> bool:
    return part in frame


def _ip_if_possible(line: str) -> None:
    with contextlib.suppress(VmError):
        interfaces.ip(line)


def _send(port: _Port, frame: bytes) -> None:
    os.write(port.descriptor, _VIRTIO_HEADER + frame)


def _receive(port: _Port) -> list[bytes]:
    frames = []
    with contextlib.suppress(BlockingIOError):
        for _ in range(1000):  # a tap's whole queue; a LAN's broadcasts may never end
            data = os.read(port.descriptor, 65536)
            frames.append(data[len(_VIRTIO_HEADER) :])
    return frames
