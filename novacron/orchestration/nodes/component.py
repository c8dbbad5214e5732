"""The component that knows the other nodes and their VMs, and forwards requests to them."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.environment import Environment
from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.orchestration.nodes.wiring import NodeServices


class Nodes(Feature["NodeServices"]):
    name: ClassVar[str] = "nodes"
    loads: ClassVar[Loads] = Loads.AFTER_READY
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
        self._environment = environment
        self._provide(orchestration.hooks.vm_names, lambda services: services.names)
        self._provide(orchestration.hooks.peer_releases, lambda services: services.peer_releases)

    async def is_needed_by_running_vms(self) -> bool:
        """The other members are asked before a VM starts or changes."""
        return not self.context.is_standalone

    def build(self) -> NodeServices:
        from novacron.orchestration.nodes.wiring import NodeServices

        return NodeServices(
            self.host,
            self.context,
            self._services_of(Vms),
            self._network_mode,
            self.orchestration.peer_access.wait_for_peer,
        )

    def _network_mode(self) -> str:
        environment = self._environment
        return environment.mode.name if environment is not None and environment.available else ""
