"""Constructs the cluster test and its cleanup."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.network import Network
from novacron.orchestration.checks.selftest.cleanup import Cleanup
from novacron.orchestration.checks.selftest.fsync import FsyncTimer
from novacron.orchestration.checks.selftest.host_loads import HostLoads
from novacron.orchestration.checks.selftest.service import ClusterTests
from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.frame.controller import BackgroundWork
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext


class SelfTestServices(FeatureServices):
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        orchestration: Orchestration,
        network: Network | None,
    ) -> None:
        self._cleanup = Cleanup(context)
        self.cluster_tests = ClusterTests(
            host,
            context,
            orchestration,
            self._cleanup,
            FsyncTimer(context),
            HostLoads(host, context, network),
        )

    def background_work(self) -> Sequence[BackgroundWork]:
        return [self._cleanup.controller]
