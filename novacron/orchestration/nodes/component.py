"""The component that knows the other nodes and their VMs, and forwards requests to them."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.environment import Environment
from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.orchestration.nodes.wiring import NodeServices


class Nodes(Feature["NodeServices"]):
    name: ClassVar[str] = "nodes"
    peer_calls: ClassVar[tuple[str, ...]] = (
        "host.read",
        "host.departure",
        "host.extend_lease",
        "vm.spec_version",
    )

    def __init__(
        self, orchestration: Orchestration, vms: Vms, environment: Environment | None
    ) -> None:
        super().__init__(orchestration, vms)
        self._vms = vms
        self._environment = environment
        orchestration.hooks.vm_names.provide(self, lambda services: services.names)
        orchestration.hooks.peer_releases.provide(self, lambda services: services.peer_releases)

    def build(self) -> NodeServices:
        from novacron.orchestration.nodes.wiring import NodeServices

        return NodeServices(
            self.host,
            self.context,
            self._vms.services,
            self._network_mode,
            self.orchestration.peer_access.wait_for_peer,
        )

    def _network_mode(self) -> str:
        environment = self._environment
        return environment.mode.name if environment is not None and environment.available else ""
