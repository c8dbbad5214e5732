"""Constructs the services for projects and their quotas."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.frame.controller import BackgroundWork, Loop
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.projects.administration import ProjectAdministration
from novacron.orchestration.projects.contents import ProjectContents
from novacron.orchestration.projects.ledger import Ledger
from novacron.orchestration.projects.metrics import export_metrics
from novacron.orchestration.projects.rules import ProjectAdmission
from novacron.orchestration.projects.usage import Usage
from novacron.orchestration.vms.wiring import VmServices


class ProjectServices(FeatureServices):
    def __init__(
        self, host: Host, context: NodeContext, vms: VmServices, nodes: NodeServices
    ) -> None:
        cluster = self._cluster = context.cluster
        usage = self.project_usage = Usage(host.inventory, cluster)
        ledger = self._ledger = Ledger(host, context, usage, vms.trash_store)
        contents = ProjectContents(
            host.inventory, context, vms.trash_store, vms.replica_index, ledger
        )
        self.projects = ProjectAdministration(
            cluster, host.pools, nodes.neighbours, usage, contents, host.inventory
        )
        self.project_rules = ProjectAdmission(host.inventory, cluster, usage, ledger, self.projects)

    def background_work(self) -> Sequence[BackgroundWork]:
        return (
            Loop("sum the use of projects", self.project_usage.follow_catalog),
            self._ledger.controller,
            export_metrics(self._cluster, self.project_usage),
        )
