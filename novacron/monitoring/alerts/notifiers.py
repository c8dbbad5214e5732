"""Decides which node notifies a receiver of a fault that raises alerts on several.

The nodes elect nobody. Each asks those that it reaches for their alerts, and withholds its own only
while another node that can deliver to the same receiver has a better one for that fault. So a node
that is cut off, cannot deliver or runs an earlier release causes a second message, but never none.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from types import MappingProxyType
from typing import Final

from pydantic import FiniteFloat

from novacron.monitoring.alerts.core import Alert
from novacron.monitoring.alerts.grouping import AFTER_SECONDS, CAUSES, NodeAlert, find_groups
from novacron.monitoring.alerts.promql import Labels
from novacron.orchestration.frame.peer_calls import Empty, PeerCall, PeerMessage, ask_each
from novacron.orchestration.frame.peers import Peers
from novacron.record import Record

QUERY_SECONDS: Final = 3.0
MAX_BELOW: Final = 20
"""Of the summaries that a message lists below an alert."""
MAX_WAIT_SECONDS: Final = 480.0
"""How long an alert waits for one that is to lead it, but may flap and never fire. It is longer than
any cause is pending, and shorter than the alert of a fail-over lasts."""
_NETWORK, _TAKEN_OVER = "NovaCronNetworkDown", "NovaCronVmTakenOver"


class ActiveAlert(PeerMessage):
    labels: dict[str, str]
    summary: str
    since: FiniteFloat
    rank: int
    is_pending: bool = False
    sent_to: frozenset[str] = frozenset()
    """The audiences that have been notified of it."""

    @classmethod
    def of(cls, alert: Alert, sent_to: Collection[str] = ()) -> ActiveAlert:
        return cls(
            labels=alert.labels,
            summary=alert.summary,
            since=alert.since,
            rank=alert.rank,
            is_pending=alert.state != "firing",
            sent_to=frozenset(sent_to),
        )


class ActiveAlerts(PeerMessage):
    """A node's alerts that can belong to a group."""

    alerts: tuple[ActiveAlert, ...] = ()
    audiences: frozenset[str] = frozenset()
    """Those of its receivers whose last delivery has not failed."""
    min_rank: int = 0


READ_ACTIVE: Final = PeerCall("alert.active", Empty, ActiveAlerts)


class Share(Record):
    """What one node has to tell one receiver."""

    withheld: Collection[Labels] = ()
    below: Mapping[Labels, Sequence[str]] = MappingProxyType({})
    """For each alert that leads a group, the summaries of the others."""


def audience_of(destinations: Collection[tuple[str, ...]]) -> str:
    """Return what is equal for receivers that reach the same people, and reveals no secret."""
    return hashlib.sha256(repr(sorted(destinations)).encode()).hexdigest() if destinations else ""


async def ask_peers(peers: Peers) -> dict[str, ActiveAlerts]:
    """Return the alerts of the nodes that respond, by name."""
    connected = peers.round_trips()
    names = {node.id: node.name for node in peers.all_nodes() if node.id in connected}
    ask = partial(READ_ACTIVE.call, peers, request=Empty())
    found, _ = await ask_each(names, ask, limit_seconds=QUERY_SECONDS)
    return {names[id]: one for id, one in found.items()}


def share_of(node: str, audience: str, reports: Mapping[str, ActiveAlerts], now: float) -> Share:
    """Return what *node* has to tell *audience*, given the *reports* of all nodes, itself too."""
    rows = [(name, alert) for name, report in reports.items() for alert in report.alerts]
    # Not those that fire: two nodes must agree whichever of them runs its rules first.
    alerts = [
        NodeAlert(
            name, one.labels.get("alertname", ""), one.labels, one.since, audience in one.sent_to
        )
        for name, one in rows
    ]

    def can_lead(index: int) -> bool:
        name, alert = rows[index]
        delivers = name == node or audience in reports[name].audiences
        return delivers and alert.rank >= reports[name].min_rank and alerts[index].name in CAUSES

    def stands_for(lead: int, index: int) -> bool:
        cause, alert = rows[lead][1], rows[index][1]
        # Whoever is woken only by critical alerts must hear of a critical consequence.
        if alert.rank > cause.rank:
            return False
        if cause.is_pending:
            return now - alert.since < MAX_WAIT_SECONDS
        # It would be over before the next reminder lists it.
        return alerts[index].name != _TAKEN_OVER or alert.since <= cause.since + AFTER_SECONDS

    withheld, below = set(), {}
    for _, members in find_groups(alerts):
        # Paths that fail later are news, although the alert of an earlier cable stays the same.
        paths = [alerts[one].since for one in members if alerts[one].name == _NETWORK]
        recent = [
            one for one in members if not paths or alerts[one].since >= max(paths) - AFTER_SECONDS
        ]
        lead = next(filter(can_lead, recent), None)
        if lead is None:
            continue
        for index in (one for one in members if rows[one][0] == node):
            key = frozenset(rows[index][1].labels.items())
            if index == lead:
                below[key] = _summaries(
                    [rows[one][1] for one in members if one != lead], rows[lead][1]
                )
            elif stands_for(lead, index):
                withheld.add(key)
    return Share(withheld, below)


def _summaries(others: Sequence[ActiveAlert], lead: ActiveAlert) -> list[str]:
    found = list({one.summary: None for one in others if one.summary != lead.summary})
    if len(found) > MAX_BELOW:
        found[MAX_BELOW:] = [f"and {len(found) - MAX_BELOW} more"]
    return found
