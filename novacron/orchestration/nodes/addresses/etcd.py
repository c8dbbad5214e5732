"""Asks etcd's members whether they use both networks, which they do some time after the nodes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from novacron.record import Record

if TYPE_CHECKING:
    from novacron import responses
    from novacron.cluster.state.messages import VoterReport
    from novacron.orchestration.frame.cluster_records import ClusterRecords


class EtcdMember(Record):
    node_id: str
    name: str
    second_address: str
    is_connected: bool
    """Whether it is this node, or has a session with it."""


async def etcd_networks(cluster: ClusterRecords) -> list[responses.EtcdNetworks]:
    """Return a row for each voter and learner; none unless the nodes run an etcd of two or more."""
    service = cluster.service
    voter_set = None if service is None else service.voter_list.current
    if service is None or voter_set is None or voter_set.engine != "etcd":
        return []
    network, own = service.network, service.node_id
    seconds = {
        node: network.paths.own_second if node == own else network.members.second_address_of(node)
        for node in (*voter_set.nodes, *voter_set.copies)
    }
    if len(seconds) < 2:
        return []
    reports = await service.voter_list.collect_reports(
        [node for node, second in seconds.items() if second and node != own]
    )
    reports[own] = service.status_report()
    name_of = network.members.name_of
    members = [
        EtcdMember(node, name_of(node), second, node == own or network.session(node) is not None)
        for node, second in seconds.items()
    ]
    return judge(members, reports)


def judge(
    members: list[EtcdMember], reports: Mapping[str, VoterReport]
) -> list[responses.EtcdNetworks]:
    """Return the rows for *members*, given the *reports* of those that have responded. Pure."""
    members = sorted(members, key=lambda member: (member.name, member.node_id))
    rows: list[responses.EtcdNetworks] = []
    for member in members:
        others = [other for other in members if other != member]
        state, why = _state_of(member, others, reports.get(member.node_id))
        rows.append({"node_id": member.node_id, "name": member.name, "state": state, "why": why})
    return rows


def _state_of(
    member: EtcdMember, others: list[EtcdMember], report: VoterReport | None
) -> tuple[responses.EtcdNetworksState, str]:
    if not member.second_address:
        return "first", "it has no second address"
    if report is None:
        if member.is_connected:
            return "pending", "the node does not respond"
        return "unknown", "the node is unreachable"
    if report.network_problem:
        return "pending", report.network_problem
    if report.is_restarting:
        return "pending", "its etcd is restarting, or waits for its turn"
    if report.state != "serves":
        return "pending", "its etcd is not running, or has no leader"
    if missed := [one.name for one in others if one.second_address not in report.both_networks_to]:
        return "pending", f"it does not reach {', '.join(missed)} over both networks"
    return "both", ""
