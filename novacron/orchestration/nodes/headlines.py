"""Says in a few sentences what has happened to the cluster, causes before their effects. Pure.

``novacron status``, ``novacron nodes`` and the web page show these first. A time stands in a
sentence as ISO 8601 in UTC, which each of them replaces with the time of its reader.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final, Literal

from novacron.orchestration.nodes import consequences
from novacron.orchestration.nodes.condition import WORST_FIRST, worst
from novacron.orchestration.nodes.consequences import NO_QUORUM, NetworkFault, is_about_quorum
from novacron.record import Record

if TYPE_CHECKING:
    from novacron import responses

Absence = Literal["down", "cut_off", "unreachable", "silent", "stopped"]
"""cut_off: this node is in the minority, so it may be the one that is cut off. unreachable: other
nodes reach it. silent: it is connected, but has not responded. stopped: by plan."""
Fate = Literal[
    "running",
    "not_running",
    "imminent",
    "leased",
    "pending",
    "blocked",
    "no_failover",
    "was_stopped",
]
"""pending: it has fail-over, but whether another node can take it could not be checked."""

MAX_NAMES: Final = 3
MAX_SEPARATE: Final = 3
"""More nodes with the same kind of absence share one headline."""
MAX_FINDINGS: Final = 6
MAX_RECOVERABLE: Final = 10
MAX_CLAUSES: Final = 3
"""For the VMs of one fate that differ in their reason or time."""
RECENT_SECONDS: Final = 3600.0
"""For this long, a node's return is news."""
_ABSENCES: Final[Sequence[Absence]] = ("down", "cut_off", "unreachable", "silent", "stopped")
_FATES: Final[Sequence[Fate]] = (
    *("running", "not_running", "imminent", "leased"),
    *("pending", "blocked", "no_failover", "was_stopped"),
)
_OUTAGES: Final[Mapping[Absence, responses.Outage]] = {"down": "down", "stopped": "stopped"}
_CAUSES_FIRST: Final = ("disk", "pool", "host", "cluster", "kvm", "component", "vm", "alert")


class AffectedVm(Record):
    """A VM that is on an absent node, or has failed over from a node."""

    id: str
    name: str
    fate: Fate
    node: str = ""
    """The node that has taken it over."""
    at: float | None = None
    """When it failed over, or when it will."""
    why: str = ""
    """What blocks its fail-over."""
    is_recoverable: bool = False
    replica_node: str | None = None


class NodeFacts(Record):
    """What was checked of one node."""

    name: str
    responds: bool = True
    heard_at: float | None = None
    started_at: float | None = None
    seen_by: Sequence[str] = ()
    has_announced_stop: bool = False
    is_drained: bool = False
    """Cordoned and without VMs, by its last report."""
    is_fenced: bool = False
    """Whether the quorum has found its lease expired."""
    in_doubt: bool = False
    vms: Sequence[AffectedVm] = ()
    condition: responses.NodeCondition | None = None


class Situation(Record):
    headlines: list[responses.Headline]
    verdict: responses.ConditionState
    outages: dict[int, responses.Outage]
    """By the node's index."""


def describe_situation(
    nodes: Sequence[NodeFacts], now: float, *, of_some_vms: bool = False, is_member: bool = False
) -> Situation:
    """Return what has happened to the *nodes*, of which the first is this one.

    If the facts are *of_some_vms*, the sentences count no node's VMs. A member hears only of the
    nodes that concern those VMs, and gets no advice about hosts.
    """
    own = nodes[0]
    has_majority = 2 * sum(node.responds for node in nodes) > len(nodes)
    absences = {
        index: _absence(node, own.name, has_majority=has_majority)
        for index, node in enumerate(nodes)
        if not node.responds
    }
    up = [node for node in nodes if node.responds]
    reasons = [] if is_member else _reasons(up)
    can_recover = not is_member and not any(is_about_quorum(one) for one in _reasons([own]))
    outages = [
        _outage_headline(absence, group, own, of_some_vms=of_some_vms, can_recover=can_recover)
        for absence in _ABSENCES
        for group in _groups(
            [
                nodes[index]
                for index, found in absences.items()
                if found == absence and (nodes[index].vms or not is_member)
            ],
            # Probably one cable, and that of this node.
            at_most=1 if absence == "cut_off" else MAX_SEPARATE,
        )
    ]
    absent = {nodes[index].name for index in absences}
    for outage in outages:
        reasons = _explain_by_outage(outage, reasons, own.name, absent)
    networks = []
    for fault in consequences.network_faults(reasons):
        networks.append(_network_headline(fault))
        reasons = [one for one in reasons if one not in fault.consequences]
    headlines = [*outages, *networks, *_findings(reasons), *_returns(up, now)]
    if is_member:
        headlines = [{**one, "remedy": ""} for one in headlines]
    elif drained := [node.name for node in up if node.is_drained]:
        headlines.append(_drained_headline(drained))
    states = [
        *(node.condition["state"] for node in up if node.condition),
        *(one["severity"] for one in outages),
    ]
    shown = {index: _OUTAGES.get(absence, "unreachable") for index, absence in absences.items()}
    return Situation(headlines, worst(states), shown)


def _absence(node: NodeFacts, own: str, *, has_majority: bool) -> Absence:
    # The sessions of a host that has lost power outlast its lease.
    if node.seen_by and not node.is_fenced:
        return "silent" if own in node.seen_by else "unreachable"
    if node.has_announced_stop or node.is_drained:
        return "stopped"
    if any(name != own for name in node.seen_by) and own not in node.seen_by:
        return "unreachable"
    return "down" if has_majority or node.is_fenced else "cut_off"


def _groups(nodes: Sequence[NodeFacts], at_most: int = MAX_SEPARATE) -> list[list[NodeFacts]]:
    ordered = sorted(nodes, key=lambda node: (node.heard_at or 0.0, node.name))
    return [ordered] if len(ordered) > at_most else [[node] for node in ordered]


def _outage_headline(
    absence: Absence,
    nodes: Sequence[NodeFacts],
    own: NodeFacts,
    *,
    of_some_vms: bool,
    can_recover: bool,
) -> responses.Headline:
    names = [node.name for node in nodes]
    vms = [vm for node in nodes for vm in node.vms]
    is_gone = absence in ("down", "cut_off", "stopped")
    if not is_gone:
        # Its other VMs may well be running.
        vms = [vm for vm in vms if vm.node]
    sentences = [_absence_sentence(absence, nodes, own)]
    if vms:
        sentences += _vm_sentences(vms, names, of_some_vms=of_some_vms)
    elif is_gone and not of_some_vms:
        subject = "It was" if len(nodes) == 1 else "They were"
        if all(node.is_drained for node in nodes):
            sentences.append(f"{subject} drained, so no VM is affected.")
        elif all(node.heard_at for node in nodes):
            sentences.append(f"{'It has' if len(nodes) == 1 else 'They have'} no VMs.")
    is_harmful = absence in ("down", "cut_off") or any(
        vm.fate in ("blocked", "not_running") for vm in vms
    )
    headline = _headline(
        f"node.{absence}",
        "critical" if is_harmful else "warning",
        " ".join(sentences),
        _outage_remedy(absence, nodes),
        names,
    )
    if is_gone and can_recover:
        recoverable: list[responses.RecoverableVm] = [
            {"id": vm.id, "name": vm.name, "node": node.name, "replica_node": vm.replica_node}
            for node in nodes
            for vm in sorted(node.vms, key=lambda vm: vm.name)
            if vm.is_recoverable and vm.fate in ("blocked", "pending", "no_failover")
        ]
        headline["recoverable"] = recoverable[:MAX_RECOVERABLE]
    return headline


def _absence_sentence(absence: Absence, nodes: Sequence[NodeFacts], own: NodeFacts) -> str:
    names, first = _listed(node.name for node in nodes), nodes[0]
    has, is_, it = ("has", "is", "it") if len(nodes) == 1 else ("have", "are", "them")
    if first.heard_at is not None:
        since = f"since {_stamp(first.heard_at)}"
        since = f" {since}" if len(nodes) == 1 else f", the first {since}"
        unheard = ""
    else:
        start = f" at {_stamp(own.started_at)}" if own.started_at else ""
        of = it if all(node.heard_at is None for node in nodes) else "some"
        since, unheard = "", f" {own.name} has not heard from {of} since its own start{start}."
    verb = f"{has} been" if since else is_
    witnesses = _listed(sorted({name for node in nodes for name in node.seen_by} - {own.name}))
    # A drained host can lose its power too.
    plan = " for a planned stop" if all(node.has_announced_stop for node in nodes) else ""
    text = {
        "down": f"{verb} down{since}",
        "cut_off": f"{verb} down, or cut off from {own.name}{since and ','}{since.lstrip(',')}",
        "unreachable": f"{verb} unreachable from {own.name}{since}, but not from {witnesses}",
        "silent": f"{is_} connected, but {has} not responded{since}",
        "stopped": f"{verb} down{plan}{since}",
    }[absence]
    return f"{names} {text}.{unheard}"


def _outage_remedy(absence: Absence, nodes: Sequence[NodeFacts]) -> str:
    names, is_one = _listed(node.name for node in nodes), len(nodes) == 1
    if absence == "unreachable":
        return f"check the network between this node and {names}; see runbook peer-refused"
    if absence == "silent":
        return f"if this lasts, check the load and the power of {names}; see runbook dead-node"
    first = "check this host's network, or else " if absence == "cut_off" else ""
    which = "it" if is_one else "one"
    remedy = f"{first}start {names}; if {which} cannot return, see runbook dead-node"
    if doubtful := next((node.name for node in nodes if node.in_doubt), None):
        return f"{remedy}. Nothing fails over until you confirm a loss with `novacron node remove {doubtful}`"
    return remedy


def _vm_sentences(
    vms: Sequence[AffectedVm], nodes: Sequence[str], *, of_some_vms: bool
) -> Iterator[str]:
    """Yield a sentence for the VMs of each fate. Those that run are counted, the others named."""
    its = "its" if len(nodes) == 1 else "their"
    for fate in _FATES:
        alike: dict[tuple[str, int], list[AffectedVm]] = defaultdict(list)
        for vm in (vm for vm in vms if vm.fate == fate):
            alike[vm.why, int((vm.at or 0) // 60) if fate == "leased" else 0].append(vm)
        groups = sorted(alike.values(), key=len, reverse=True)
        for group in groups[:MAX_CLAUSES]:
            if fate != "running" or of_some_vms:
                subject = _named(group)
            elif len(vms) == 1:
                subject = f"{its.title()} VM {group[0].name}"
            elif len(group) == len(vms):
                subject = f"{its.title()} {len(vms)} VMs"
            else:
                subject = f"{len(group)} of {its} {len(vms)} VMs"
            yield f"{subject} {_predicate(group, nodes)}."
        if rest := [vm for group in groups[MAX_CLAUSES:] for vm in group]:
            yield f"{_named(rest)} {'waits' if len(rest) == 1 else 'wait'} too."


def _predicate(vms: Sequence[AffectedVm], nodes: Sequence[str]) -> str:
    first, is_one = vms[0], len(vms) == 1
    s, is_, has, was = ("s", "is", "has", "was") if is_one else ("", "are", "have", "were")
    former = nodes[0] if len(nodes) == 1 else f"{'its node' if is_one else 'their nodes'}"
    match first.fate:
        case "running":
            return f"run{s} on {_places(vms)}"
        case "not_running":
            return f"failed over to {_places(vms)}, but {is_} not running"
        case "imminent":
            return f"{is_} about to fail over"
        case "leased" if first.at is None:
            return f"will fail over once the lease of {former} has expired"
        case "leased":
            back = f"{former} {'is' if is_one or len(nodes) == 1 else 'are'} back"
            return f"will fail over at {_stamp(first.at or 0)}, unless {back} by then"
        case "pending":
            return f"{has} not failed over yet"
        case "blocked":
            return f"cannot fail over: {first.why}"
        case "no_failover":
            return f"{has} no fail-over, and wait{s} for {former}"
        case "was_stopped":
            return f"{was} stopped already"


def _reasons(nodes: Sequence[NodeFacts]) -> list[responses.Consequence]:
    return [
        {**reason, "node": node.name}
        for node in nodes
        for reason in (node.condition["reasons"] if node.condition else ())
    ]


def _explain_by_outage(
    outage: responses.Headline, reasons: Sequence[responses.Consequence], own: str, absent: set[str]
) -> list[responses.Consequence]:
    """Put the *reasons* that follow from an *outage* below it, and return the others."""
    is_minority = outage["code"] == "node.cut_off"
    found, others = [], []
    for one in reasons:
        if consequences.follows_absence(one, outage["nodes"], absent) or (
            is_minority and consequences.follows_minority(one)
        ):
            found.append(one)
        else:
            others.append(one)
    if any(is_about_quorum(one) and one["node"] == own for one in found):
        first, _, rest = outage["text"].partition(". ")
        outage["text"] = f"{first.rstrip('.')}, so {own} {NO_QUORUM}. {rest}".rstrip()
    _put_below(outage, found)
    return others


def _network_headline(fault: NetworkFault) -> responses.Headline:
    network, hosts = f"the {fault.network} network", fault.hosts
    if len(hosts) == 1:
        text = f"{hosts[0]} is cut off from {_listed(fault.peers)} on {network}"
        remedy = f"check the cable, NIC and switch port of {hosts[0]} on that network; see runbook network-down"
    else:
        text = f"{network.capitalize()} is down between {_listed(hosts)}"
        remedy = "check its switch and cables; see runbook network-down"
    text += ", and only the other network connects them."
    headline = _headline("network.down", "warning", text, remedy, hosts)
    _put_below(headline, fault.consequences)
    return headline


def _put_below(headline: responses.Headline, found: Sequence[responses.Consequence]) -> None:
    if found:
        headline["consequences"] = sorted(
            found, key=lambda one: WORST_FIRST.index(worst([one["severity"]]))
        )
        if any(one["severity"] == "critical" for one in found):
            headline["severity"] = "critical"


def _findings(found: Sequence[responses.Consequence]) -> Iterator[responses.Headline]:
    """Yield the critical ones of the reasons *found*. Nodes with the same fault share a headline."""
    alike: dict[tuple[str, str], list[tuple[str, responses.ConditionReason]]] = defaultdict(list)
    for one in found:
        if one["severity"] == "critical":
            # What follows the colon has figures, which differ from node to node.
            alike[one["code"], one["text"].partition(":")[0]].append((one["node"], one))

    def rank(key: tuple[str, str]) -> int:
        kind = key[0].partition(".")[0]
        return _CAUSES_FIRST.index(kind if kind in _CAUSES_FIRST else "component")

    keys = sorted(alike, key=rank)
    for code, subject in keys[:MAX_FINDINGS]:
        names = list(dict.fromkeys(name for name, _ in alike[code, subject]))
        reasons = [reason for _, reason in alike[code, subject]]
        fault = reasons[0]["text"] if len({one["text"] for one in reasons}) == 1 else subject
        text = f"{_listed(names)} {fault}" if is_about_quorum(reasons[0]) else ""
        text = text or f"On {_listed(names)}, {fault}"
        yield _headline(code, "critical", f"{text.rstrip('.')}.", reasons[0]["remedy"], names)
    if rest := keys[MAX_FINDINGS:]:
        names = sorted({name for key in rest for name, _ in alike[key]})
        count = "1 more fault is" if len(rest) == 1 else f"{len(rest)} more faults are"
        text = f"{count} critical, on {_listed(names)}."
        yield _headline("more", "critical", text, "run `novacron nodes`", names)


def _returns(nodes: Sequence[NodeFacts], now: float) -> Iterator[responses.Headline]:
    """Yield the nodes that are up again, while VMs that failed over from them are elsewhere."""
    recent = [
        node
        for node in nodes
        if node.vms
        and now - max(node.started_at or 0, *(vm.at or 0 for vm in node.vms)) < RECENT_SECONDS
    ]
    for group in _groups(recent):
        names, vms = [node.name for node in group], [vm for node in group for vm in node.vms]
        started_at, taken_at = group[0].started_at, max(vm.at or 0 for vm in vms)
        if len(group) > 1:
            text = f"{_listed(names)} are up again."
        elif started_at and started_at > taken_at:
            text = f"{names[0]} has been back since {_stamp(started_at)}."
        else:
            text = f"{names[0]} is up after a fail-over at {_stamp(taken_at)}."
        moved = f"{_named(vms)} failed over, and {'stays' if len(vms) == 1 else 'stay'}"
        remedy = "to even out the load, run `novacron rebalance`"
        yield _headline("node.back", "info", f"{text} {moved} on {_places(vms)}.", remedy, names)


def _drained_headline(names: Sequence[str]) -> responses.Headline:
    is_, s = ("is", "s") if len(names) == 1 else ("are", "")
    text = f"{_listed(names)} {is_} drained, and accept{s} no VMs."
    remedy = f"after the maintenance, run `novacron node undrain {names[0]}`"
    return _headline("node.drained", "info", text, remedy, names)


def _headline(
    code: str,
    severity: Literal["critical", "warning", "info"],
    text: str,
    remedy: str,
    nodes: Sequence[str],
) -> responses.Headline:
    return {
        "code": code,
        "severity": severity,
        "text": text,
        "remedy": remedy,
        "nodes": [*nodes],
        "recoverable": [],
    }


def _named(vms: Sequence[AffectedVm]) -> str:
    return f"{'VM' if len(vms) == 1 else 'VMs'} {_listed(sorted(vm.name for vm in vms))}"


def _places(vms: Iterable[AffectedVm]) -> str:
    names = sorted({vm.node for vm in vms})
    return _listed(names) if len(names) <= MAX_NAMES else f"{len(names)} other nodes"


def _listed(names: Iterable[str]) -> str:
    found = list(names)
    if len(found) > MAX_NAMES + 1:
        found[MAX_NAMES:] = [f"{len(found) - MAX_NAMES} more"]
    return " and ".join(filter(None, (", ".join(found[:-1]), *found[-1:])))


def _stamp(at: float) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(at))
