"""The component for projects: what each allows, and its quota."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar, Final

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.frame.cluster_records import assumed
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.orchestration.projects.wiring import ProjectServices

LOAD_SECONDS: Final = 3.0


class Projects(Feature["ProjectServices"]):
    name: ClassVar[str] = "projects"
    loads: ClassVar[Loads] = Loads.AFTER_READY
    peer_calls: ClassVar[tuple[str, ...]] = ("project.contents",)

    def __init__(self, orchestration: Orchestration, vms: Vms, nodes: Nodes) -> None:
        super().__init__(orchestration, vms, nodes)
        self._provide(orchestration.hooks.projects, lambda services: services.project_rules)
        orchestration.hooks.has_project_record.provide(self._has_record)

    def build(self) -> ProjectServices:
        from novacron.orchestration.projects.wiring import ProjectServices

        return ProjectServices(
            self.host, self.context, self._services_of(Vms), self._services_of(Nodes)
        )

    async def _has_record(self, name: str) -> bool:
        """Works while the component is down, which must neither stop nor unleash ``default``."""
        if await self.context.cluster.load(LOAD_SECONDS) is None and assumed() is None:
            return False
        from novacron.orchestration.frame.records.projects import PROJECTS

        return name in self.context.cluster.view(PROJECTS)
