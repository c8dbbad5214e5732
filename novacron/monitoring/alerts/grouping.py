"""Groups the alerts that one fault raises, on one node or many. Pure.

A lost host raises the same alert on each survivor, and more for its VMs. One alert leads such a
group, and the others stand below it. Groups are found anew from the active alerts each time, so an
alert that outlasts its cause stands alone again. configs/alertmanager.yaml groups alike.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final, TypeVar, cast

from novacron.network.outage_location import locate_outages
from novacron.record import Record

if TYPE_CHECKING:
    from novacron import responses

Listed = TypeVar("Listed", bound="responses.Alert")

_LOST, _ISOLATED = "NovaCronNodeLost", "NovaCronNodeIsolated"
_UNKNOWN, _NETWORK = "NovaCronNodeUnknown", "NovaCronNetworkDown"
CAUSES: Final = (_LOST, _ISOLATED, _UNKNOWN, _NETWORK)
"""The alerts that can lead a group, the most telling first."""
_ABOUT_PEER: Final = frozenset({_LOST, _UNKNOWN, "NovaCronVmTakenOver", "NovaCronReplicaBehind"})
"""Their label `peer` names the host that they follow from."""
_ANYWHERE: Final = frozenset(
    f"NovaCron{name}"
    for name in ("VmExposed", "MovesFailed", "TransfersFailed", "TransferStalled", "StreamsLost")
)
_ON_CUT_HOST: Final = _ANYWHERE | {"NovaCronHostCutOff", "NovaCronGuestsCutOff"}
_ON_LOST_HOST: Final = _ON_CUT_HOST | {
    f"NovaCron{name}"
    for name in ("VoterDown", "NodeDegraded", "ComponentUnhealthy", "VmDown", "GatewayMissing")
}
GROUPED: Final = frozenset({*CAUSES, *_ABOUT_PEER, *_ON_LOST_HOST})
BEFORE_SECONDS: Final = 90.0
AFTER_SECONDS: Final = 180.0
"""An alert that names no host follows from a fault only if it began this close to it. Otherwise it
is a fault of its own. It may begin first, as the nodes notice a loss and run their rules in turn."""


class NodeAlert(Record):
    """An active alert of some node."""

    node: str
    name: str
    labels: Mapping[str, str]
    since: float
    is_preferred: bool
    """Whether it leads before others of the same rule."""


class Group(Record):
    subject: str
    """The host or network at fault, in words."""
    members: list[int]
    """Indexes of its alerts: the leading one first, and all :data:`CAUSES` before the others."""


class _Fault(Record):
    hosts: tuple[str, ...]
    network: str = ""
    """Empty if the host is lost altogether."""

    def __str__(self) -> str:
        if not self.network:
            return f"host {self.hosts[0]}"
        return f"{self.network} network" + ("" if self.hosts[1:] else f" of {self.hosts[0]}")


def find_groups(alerts: Sequence[NodeAlert]) -> list[Group]:
    """Return the groups of two or more *alerts*."""
    causes = dict(_faults_of_causes(alerts))
    began: dict[_Fault, float] = {}
    for index, fault in causes.items():
        began[fault] = min(alerts[index].since, began.get(fault, alerts[index].since))
    members: dict[_Fault, list[int]] = defaultdict(list)
    for index, alert in enumerate(alerts):
        if (found := causes.get(index) or _fault_behind(alert, began)) is not None:
            members[found].append(index)

    def order(fault: _Fault, index: int) -> tuple[object, ...]:
        alert = alerts[index]
        tier = CAUSES.index(alert.name) if index in causes else len(CAUSES)
        is_elsewhere = (alert.node,) != fault.hosts
        return tier, not alert.is_preferred, is_elsewhere, alert.name, alert.node, index

    return [
        Group(str(fault), sorted(indexes, key=lambda index: order(fault, index)))
        for fault, indexes in members.items()
        if len(indexes) > 1
    ]


def _faults_of_causes(alerts: Sequence[NodeAlert]) -> Iterator[tuple[int, _Fault]]:
    isolated = {alert.node for alert in alerts if alert.name == _ISOLATED}
    by_network: dict[str, dict[int, NodeAlert]] = defaultdict(dict)
    for index, alert in enumerate(alerts):
        if alert.name == _ISOLATED:
            yield index, _Fault((alert.node,))
        elif alert.node in isolated:
            continue  # It blames the others for its own fault.
        elif alert.name in (_LOST, _UNKNOWN) and "peer" in alert.labels:
            yield index, _Fault((alert.labels["peer"],))
        elif alert.name == _NETWORK and alert.labels.keys() >= {"network", "nodes"}:
            by_network[alert.labels["network"]][index] = alert
    for network, found in by_network.items():
        hosts = locate_outages({one.node: one.labels["nodes"] for one in found.values()})
        yield from ((index, _Fault(hosts[one.node], network)) for index, one in found.items())


def _fault_behind(alert: NodeAlert, began: Mapping[_Fault, float]) -> _Fault | None:
    """Return the fault that *alert* follows from, given when each fault *began*."""
    own = _Fault((alert.node,))
    if alert.name in _ABOUT_PEER:
        peer = alert.labels.get("peer", "")
        if _Fault((peer,)) in began:
            return _Fault((peer,))
        if own in began and alert.name != "NovaCronVmTakenOver":
            return own
    for fault, at in began.items():
        if not at - BEFORE_SECONDS <= alert.since <= at + AFTER_SECONDS:
            continue
        if alert.name == "NovaCronVmTakenOver":
            # A host gives up the VMs whose network or pool it has lost.
            follows = fault.hosts == (alert.labels.get("peer"),)
        elif alert.node in fault.hosts:
            follows = alert.name in (_ON_CUT_HOST if fault.network else _ON_LOST_HOST)
        else:
            follows = alert.name in _ANYWHERE and not fault.network
        if follows:
            return fault
    return None


def with_groups(listed: Sequence[Listed]) -> list[Listed]:
    """Return the *listed* alerts with their groups, in place of those that one node alone saw."""
    alerts = [
        NodeAlert(
            str(one.get("node", one["labels"].get("instance", ""))),
            one["name"],
            one["labels"],
            one["since"],
            is_preferred=one["state"] == "firing",
        )
        for one in listed
    ]
    found = [
        cast("Listed", {key: one for key, one in row.items() if key not in ("group", "leads")})
        for row in listed
    ]
    # A pending cause leads too: a fail-over fires at once, and its lost host a minute later.
    for subject, members in find_groups(alerts):
        for index in members:
            found[index]["group"], found[index]["leads"] = subject, index == members[0]
    return found
