"""Says which reasons in the nodes' conditions follow from a lost host or a lost network. Pure.

It reads their texts, because a node of an earlier release sends nothing else. A reason that it does
not recognise stands alone, so a changed text costs a line and hides no fault.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from typing import TYPE_CHECKING, Final

from novacron.network.outage_location import ALL_NODES, locate_outages, names_in
from novacron.record import Record

if TYPE_CHECKING:
    from novacron import responses

NO_QUORUM: Final = "cannot reach a quorum"
_PATHS_DOWN: Final = re.compile(r"the (\w+) network is down towards (.+)")
_ALERT: Final = re.compile(r"alert NovaCron(\w+) is firing: (.*)", re.DOTALL)
_ALERTS_ABOUT_PEERS: Final = ("NodeUnknown", "VmTakenOver")
"""Their summaries end with the host that they follow from."""
_TUNNELS: Final = "the link that carries private networks"
_OF_QUORUM: Final = ("cluster.state", "vm.paused", "vm.down", "vm.no_failover", "vm.no_replica")


class NetworkFault(Record):
    network: str
    hosts: tuple[str, ...]
    """The one host that has lost it, or else all that miss each other."""
    peers: list[str]
    """Those that the one host misses."""
    consequences: list[responses.Consequence]


def is_about_quorum(reason: responses.ConditionReason) -> bool:
    return reason["code"] == "cluster.state" and reason["text"].startswith(NO_QUORUM)


def follows_absence(
    reason: responses.ConditionReason, absent: Collection[str], all_absent: Collection[str]
) -> bool:
    """Return whether *reason* follows from the loss of the *absent* nodes, among *all_absent*."""
    code, text = reason["code"], reason["text"]
    if alert := _ALERT.fullmatch(text):
        parts = [one for one in alert[2].split("; ") if not re.fullmatch(r"and \d+ more", one)]
        named = {one.rpartition(" ")[2] for one in parts}
        is_known = named.issubset(all_absent) and not named.isdisjoint(absent)
        return alert[1] in _ALERTS_ABOUT_PEERS and is_known
    if code == "vm.no_failover" and "would have no quorum without" in text:
        return True
    if code in ("vm.no_failover", "vm.no_replica"):
        return _mentions(text.partition(": ")[2], absent)
    return code == "data.fallback" and _mentions(text, absent)


def follows_minority(reason: responses.ConditionReason) -> bool:
    """Return whether *reason* follows from its node reaching too few of the others."""
    if alert := _ALERT.fullmatch(reason["text"]):
        return alert[1] in ("NodeIsolated", "NodeUnknown", "GatewayMissing")
    return reason["code"] in _OF_QUORUM and "quorum" in reason["text"]


def network_faults(reasons: Iterable[responses.Consequence]) -> Iterator[NetworkFault]:
    """Yield each place where one of two networks has failed, with the *reasons* that follow."""
    left = list(reasons)
    reports: dict[str, dict[str, tuple[str, responses.Consequence]]] = defaultdict(dict)
    for reason in left:
        if reason["code"] == "network.down" and (found := _PATHS_DOWN.fullmatch(reason["text"])):
            reports[found[1]][reason["node"]] = found[2], reason
    for network, by_node in sorted(reports.items()):
        located = locate_outages({node: text for node, (text, _) in by_node.items()})
        for hosts in sorted(set(located.values())):
            nodes = [node for node, found in located.items() if found == hosts]
            named = {name for node in nodes for name in names_in(by_node[node][0])}
            peers = sorted((named if hosts[0] in nodes else set()).union(nodes) - set(hosts))
            of_paths = [by_node[node][1] for node in nodes]
            more = [one for one in left if one["node"] in nodes and _follows_network(one, hosts)]
            left = [one for one in left if one not in more]
            is_everyone = hosts[0] in by_node and by_node[hosts[0]][0] == ALL_NODES
            yield NetworkFault(
                network, hosts, [ALL_NODES] if is_everyone else peers, of_paths + more
            )


def _follows_network(reason: responses.Consequence, hosts: Collection[str]) -> bool:
    code, text = reason["code"], reason["text"]
    if code == "data.fallback":
        return "is down between the two nodes" in text
    return code == "host.cut_off" and reason["node"] in hosts and _TUNNELS in text


def _mentions(text: str, names: Collection[str]) -> bool:
    return any(word.rstrip(".") in names for word in re.findall(r"[\w.-]+", text))
