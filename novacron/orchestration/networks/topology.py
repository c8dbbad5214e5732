"""This node's replica of the guest networks' records, which needs no quorum and may be stale."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.projects import PROJECTS, or_default
from novacron.orchestration.networks.records import (
    CLAIMS,
    GATEWAYS,
    NETWORKS,
    NICS,
    NODES,
    Claim,
    GatewayRecord,
    GuestNetwork,
    NicRecord,
    NodeRecord,
)
from novacron.orchestration.nodes.vm_catalog.records import VMS, VmRecord
from novacron.parsing.project_names import project_of
from novacron.units import VmId
from novacron.vm.errors import VmNotFoundError


class NetworkTopology:
    """Live views by key; never iterate one across ``await``. They are empty until loaded."""

    def __init__(self, cluster: ClusterRecords) -> None:
        self.cluster = cluster

    @property
    def networks(self) -> Mapping[str, GuestNetwork]:
        return self.cluster.view(NETWORKS)

    @property
    def nics(self) -> Mapping[str, NicRecord]:
        return self.cluster.view(NICS)

    @property
    def claims(self) -> Mapping[str, Claim]:
        return self.cluster.view(CLAIMS)

    @property
    def vms(self) -> Mapping[VmId, VmRecord]:
        return self.cluster.view(VMS)

    @property
    def own_id(self) -> str:
        """This node's id in the records; empty while the cluster state is not running."""
        service = self.cluster.service
        return "" if service is None else service.node_id

    @property
    def nodes(self) -> Mapping[str, NodeRecord]:
        return self.cluster.view(NODES)

    @property
    def gateways(self) -> Mapping[str, GatewayRecord]:
        return self.cluster.view(GATEWAYS)

    def shared_with(self, project: str) -> Collection[str]:
        """Return the names of the other projects' networks that *project* may use."""
        record = self.cluster.view(PROJECTS).get(project)
        return record.networks if record else ()

    def may_reach_hosts(self, vm_name: str) -> bool:
        """Return whether a VM's project allows a way into the hosts' own network."""
        name = project_of(vm_name)
        project = or_default(name, self.cluster.view(PROJECTS).get(name))
        return project is not None and not {"user-network", "bridges"}.isdisjoint(project.allows)

    def default_for(self, vm_name: str) -> GuestNetwork | None:
        """Return the default network of a VM's project, or else one that is shared with it."""
        project = project_of(vm_name)
        defaults = [one for one in self.networks.values() if one.default]
        own = [one for one in defaults if project_of(one.name) == project]
        usable = own or [one for one in defaults if one.name in self.shared_with(project)]
        # Restoring a backup may bring an earlier default back.
        return max(usable, key=lambda one: one.created_at, default=None)

    def find(self, name: str) -> GuestNetwork:
        """Return the network *name*, in any letter case. Raises VmNotFoundError."""
        network = self.networks.get(name.lower())
        if network is None:
            raise VmNotFoundError(
                f"network {name} does not exist",
                remedy="see `novacron network list`; an administrator can run `novacron network create`, or share a network with `novacron project edit --networks`",
                missing="network",
            )
        return network
