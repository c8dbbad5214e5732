"""The calls from a VM's node to the holder of its replica."""

from __future__ import annotations

from novacron.orchestration.frame.peer_calls import Empty, PeerCall, PeerMessage
from novacron.orchestration.vms.replica_index import Round


class BeginResponse(PeerMessage):
    service: str
    moment: str
    """Point-in-time id of the last complete round; empty if there is none."""
    known: tuple[str, ...]
    """Ids of the disks that the holder has as of that moment."""


class ReplicaRef(PeerMessage):
    id: str


class FindRequest(ReplicaRef):
    check_files: bool = False


class FindResponse(PeerMessage):
    held: bool
    """Whether the node has a record of a replica, even of an incomplete one."""
    why: str = ""
    copied_at: float | None = None
    """With ``check_files``: the time of the last complete round, if all its disk files exist."""


BEGIN = PeerCall("replica.begin", Round, BeginResponse)
AMEND = PeerCall("replica.amend", Round, Empty)
"""Replaces the state files of the round that is under way."""
FIND = PeerCall("replica.find", FindRequest, FindResponse)
DROP = PeerCall("replica.drop", ReplicaRef, Empty)
