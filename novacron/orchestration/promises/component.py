"""The component that says what holds for a VM, and plans changes."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.orchestration.promises.wiring import PromiseServices


class Promises(Feature["PromiseServices"]):
    name: ClassVar[str] = "promises"
    loads: ClassVar[Loads] = Loads.AFTER_READY
    peer_calls: ClassVar[tuple[str, ...]] = ("vm.promises",)

    def __init__(self, orchestration: Orchestration, vms: Vms) -> None:
        super().__init__(orchestration, vms)
        self._provide(orchestration.hooks.planner, lambda services: services.planner)

    def build(self) -> PromiseServices:
        from novacron.orchestration.promises.wiring import PromiseServices

        return PromiseServices(self.host, self.context)
