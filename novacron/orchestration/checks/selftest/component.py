"""The component that runs `novacron cluster test`, and removes what a run has left."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.network import Network
from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads

if TYPE_CHECKING:
    from novacron.orchestration.checks.selftest.wiring import SelfTestServices


class SelfTest(Feature["SelfTestServices"]):
    """It requires no feature: one that is down is a finding of the test."""

    name: ClassVar[str] = "cluster_test"
    loads: ClassVar[Loads] = Loads.AFTER_READY
    peer_calls: ClassVar[tuple[str, ...]] = (
        "host.time_fsync",
        "host.load.compute",
        "host.load.disk",
        "host.load.receive",
        "host.load.send",
    )

    def __init__(self, orchestration: Orchestration, network: Network | None) -> None:
        super().__init__(orchestration)
        self._network = network

    def build(self) -> SelfTestServices:
        from novacron.orchestration.checks.selftest.wiring import SelfTestServices

        return SelfTestServices(self.host, self.context, self.orchestration, self._network)
