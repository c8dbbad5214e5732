"""The task of a cluster shutdown, and the peer calls by which it drives each node."""

from __future__ import annotations

from typing import Final

from novacron.orchestration.frame.peer_calls import Empty, PeerCall, PeerMessage
from novacron.tasks.record import TaskArguments
from novacron.tasks.traits import Traits
from novacron.units import VmId


class ShutdownTask(TaskArguments):
    KIND = "cluster.shutdown"
    TRAITS = Traits(
        title="Shutting down the cluster",
        report="shutdown",
        resource=None,
        visible_to="no member",
        takes_slot=False,
        delays_balancing="the shutdown",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    timeout: float | None = None
    force: bool = False
    skip_unreachable: bool = False


class VmStatus(PeerMessage):
    id: str
    name: str
    after: tuple[str, ...] = ()
    running: bool = False
    stopping: bool = False
    """Whether an attempt to shut the guest down is under way."""
    autostart: str = "last"
    result: str = ""
    """shut_down, powered_off or still_running; empty until an attempt has ended."""
    why: str = ""


class NodeStatus(PeerMessage):
    held: bool = False
    """Whether the node starts no VM. A restart of the node ends that."""
    task: str = ""
    """Id of the cluster shutdown that this node runs."""
    vms: tuple[VmStatus, ...] = ()


class GuestsRequest(PeerMessage):
    """Start no more VMs, and begin to shut down those with these ids."""

    ids: tuple[VmId, ...] = ()
    timeout: float | None = None
    force: bool = False


READ: Final = PeerCall("shutdown.read", Empty, NodeStatus)
SHUT_DOWN_GUESTS: Final = PeerCall("shutdown.guests", GuestsRequest, Empty)
STOP_NODE: Final = PeerCall("shutdown.node", Empty, Empty)
CANCEL: Final = PeerCall("shutdown.cancel", Empty, Empty)
