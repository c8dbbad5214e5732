"""Whether the cluster state survives the loss of a node, which fail-over rests on."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from novacron.cluster.state.service import ClusterStateService

MIN_VOTERS: Final = 3


def is_witness(service: ClusterStateService) -> bool:
    """Return whether this node watches all others for them: a voter, or one of three in its place."""
    if not service.external:
        return service.is_voter(service.node_id)
    return sum(one.node_id < service.node_id for one in service.network.sessions()) < MIN_VOTERS


def why_no_failover(service: ClusterStateService) -> str:
    """Return why the cluster state cannot tolerate a node loss, or an empty string if it can."""
    if service.external:
        return ""
    if service.mode.forced:
        return service.mode.gossip_reason
    voters = service.voter_list.current
    count = len(voters.nodes) if voters is not None else 0
    if voters is not None and voters.engine == "etcd" and count >= MIN_VOTERS:
        return ""
    return f"at least {MIN_VOTERS} voters are needed to tolerate a node loss, but the cluster has {count}"
