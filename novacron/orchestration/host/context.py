"""The node that a host's features run in."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.record import Record

if TYPE_CHECKING:
    from novacron.cluster.state.component import StateComponent
    from novacron.component import NodeView
    from novacron.config.schema import OrchestrationSettings, VmSettings
    from novacron.data_directory import DataDirectory
    from novacron.orchestration.frame.cluster_records import ClusterRecords
    from novacron.orchestration.frame.peers import Node, Peers
    from novacron.orchestration.host.hooks import Hooks


class NodeContext(Record):
    """The node's identity and settings, and its ways to other nodes and to features."""

    own: Node
    settings: OrchestrationSettings
    vm_settings: VmSettings
    data: DataDirectory
    view: NodeView
    peers: Peers
    state: StateComponent | None
    cluster: ClusterRecords
    hooks: Hooks

    @property
    def is_standalone(self) -> bool:
        """Whether the node has never had a peer, and so has no records in a cluster state."""
        return not self.peers.all_nodes() if self.state is None else self.state.is_standalone
