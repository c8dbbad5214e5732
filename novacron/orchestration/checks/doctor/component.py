"""The component that runs `novacron doctor`. It requires no feature, since any may be broken."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.dwcp import Dwcp
from novacron.environment import Resources
from novacron.network import Network
from novacron.orchestration.backups.component import Backups
from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.networks.component import GuestNetworks
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.projects.component import Projects
from novacron.orchestration.sites.pairing.component import SitePairing
from novacron.orchestration.storage.lvm.component import Lvm
from novacron.security import Security

if TYPE_CHECKING:
    from novacron.orchestration.checks.doctor.wiring import DoctorServices


class HostDoctor(Feature["DoctorServices"]):
    name: ClassVar[str] = "doctor"
    loads: ClassVar[Loads] = Loads.AFTER_READY
    peer_calls: ClassVar[tuple[str, ...]] = ("host.versions", "host.probe_path")

    def __init__(
        self,
        orchestration: Orchestration,
        networks: GuestNetworks | None,
        backups: Backups | None,
        resources: Resources,
        projects: Projects | None,
        sites: SitePairing | None,
        network: Network | None,
        security: Security | None,
        dwcp: Dwcp | None,
        lvm: Lvm | None,
        nodes: Nodes | None,
    ) -> None:
        super().__init__(orchestration)
        self._networks = networks
        self._backups = backups
        self._projects = projects
        self._sites = sites
        self._lvm = lvm
        self._nodes = nodes
        self._network, self._security, self._dwcp = network, security, dwcp
        self._reserve = resources.reserve

    def build(self) -> DoctorServices:
        from novacron.orchestration.checks.doctor.wiring import DoctorServices
        from novacron.orchestration.nodes.addresses.probe import PathProbe

        probe = None
        if self._network is not None and self._security is not None:
            probe = PathProbe(self._network, self._security, self._dwcp, self.context.peers)
        return DoctorServices(
            self.host,
            self.context,
            self._networks,
            self._backups,
            self._reserve,
            self._projects,
            self._sites,
            probe,
            self._lvm,
            self._nodes,
        )
