"""Says what is wrong with a probed path, and what to do about it. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from novacron.orchestration.nodes.addresses.probe import Crossing, PathResult
from novacron.record import Record

MAX_TESTED_MTU: Final = 16384
"""Above any Ethernet's. A new TCP connection sends no packets as large as the loopback's."""
MAX_LISTED: Final = 5
REMEDIES: Final = {
    "wrong_node": "give each host an address of its own",
    "unreachable": "check the cable, the VLAN, the addresses, and that the firewalls allow the nodes' ports on this network",
    "packets_lost": "allow that size on every switch port between the hosts, or lower the MTU of their NICs",
    "mtu_differs": "give the NICs of all hosts on this network the same MTU",
    "mtu_reduced": "raise the MTU of the route or router between the hosts, or lower that of their NICs",
}
"""By the kind of fault, the worst first."""


class PathFault(Record):
    kind: str
    """A key of :data:`REMEDIES`."""
    text: str

    @property
    def is_fatal(self) -> bool:
        """Whether the path cannot carry data. With the other faults, TCP uses smaller packets."""
        return self.kind in ("wrong_node", "unreachable", "packets_lost")


def find_faults(own: str, results: Iterable[PathResult]) -> list[PathFault]:
    """Return the faults in *results*, the worst first. *own* is this node's name."""
    found = [fault for result in results for fault in _faults_of(own, result)]
    return sorted(found, key=lambda one: (list(REMEDIES).index(one.kind), one.text))


def remedy_for(faults: Iterable[PathFault]) -> str:
    return "; ".join(dict.fromkeys(REMEDIES[one.kind] for one in faults))


def listed(texts: Sequence[str], separator: str = "; ") -> str:
    more = len(texts) - MAX_LISTED
    return separator.join([*texts[:MAX_LISTED], *([f"and {more} more"] if more > 0 else [])])


def _faults_of(own: str, result: PathResult) -> Iterator[PathFault]:
    peer, inbound, outbound = result.peer.name, result.inbound, result.outbound
    directions = [
        (f"from {sender} to {receiver}", crossing)
        for sender, receiver, crossing in ((own, peer, outbound), (peer, own, inbound))
        if crossing is not None
    ]
    mtus = [crossing.nic_mtu for _, crossing in directions if crossing.nic_mtu]
    if inbound is not None and outbound is not None and len(set(mtus)) > 1:
        yield PathFault(
            "mtu_differs",
            f"{outbound.nic} of {own} has the MTU {outbound.nic_mtu}, but {inbound.nic} of {peer} has {inbound.nic_mtu}",
        )
    # Without both MTUs, smaller packets may just be what the other end has asked for.
    expected_bytes = min(*mtus, MAX_TESTED_MTU) if len(mtus) == 2 else 0
    for direction, crossing in directions:
        if fault := _fault_of_direction(direction, crossing, expected_bytes):
            yield fault


def _fault_of_direction(direction: str, crossing: Crossing, expected: int) -> PathFault | None:
    if crossing.why:
        kind = "wrong_node" if crossing.stranger else "unreachable"
        return PathFault(kind, f"{direction}: {crossing.why}")
    if crossing.is_lost:
        return PathFault(
            "packets_lost",
            f"{direction}: packets of {crossing.sent_bytes} bytes are lost, while those of {crossing.arrived_bytes} arrive",
        )
    if crossing.sent_bytes and crossing.arrived_bytes < expected:
        return PathFault(
            "mtu_reduced",
            f"{direction}: the path carries packets of {crossing.arrived_bytes} bytes, although the NICs allow {expected}",
        )
    return None
