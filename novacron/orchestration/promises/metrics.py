"""The metrics of the promises to this node's VMs that do not hold, which alert rules read."""

from __future__ import annotations

from typing import Final

import trio

from novacron.observe import Gauge
from novacron.orchestration.frame.controller import WHOLE, Controller
from novacron.orchestration.frame.watches import watch_events
from novacron.orchestration.host import Host
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.promises.checker import PromiseChecker
from novacron.units import VmId

GATHER_SECONDS: Final = 1.0
RESYNC_SECONDS: Final = 60.0
"""Other nodes, cluster records and the time end promises without an event here."""
VMS_PER_TURN: Final = 20
PAUSE_SECONDS: Final = 0.05
"""A pass over thousands of VMs must not slow the requests down."""

BROKEN: Final = Gauge(
    "novacron_vm_promise_broken",
    "1 while something of this kind that was asked for a VM does not hold; see `novacron vm check`.",
    ("vm", "kind"),
)
EXPOSED: Final = Gauge(
    "novacron_vm_exposed",
    "1 while a VM that should fail over to another node could not.",
    ("vm",),
)


class PromiseMetrics:
    def __init__(self, host: Host, fence: Fence, checker: PromiseChecker) -> None:
        self._fence = fence
        self._inventory = host.inventory
        self._checker = checker
        self._shown: dict[VmId, set[tuple[str, str]]] = {}
        """The labels of each VM's series. Its name may have changed since."""
        self.controller = Controller(
            "check the promises to VMs",
            self._reconcile,
            watches=[watch_events(host.events, "vm", gather_seconds=GATHER_SECONDS)],
            resync=RESYNC_SECONDS,
            workers=2,
        )

    async def _reconcile(self, key: VmId) -> None:
        ids = {*self._inventory.vms, *self._shown} if key == WHOLE else [key]
        for count, id in enumerate(ids, 1):
            await self.update(id)
            if count % VMS_PER_TURN == 0:
                await trio.sleep(PAUSE_SECONDS)

    async def update(self, id: VmId) -> None:
        scene, broken = self._checker.scene(), set[tuple[str, str]]()
        if id in self._inventory.vms and (vm := scene.vm(id)):
            checked = await self._checker.check(scene, vm)
            broken = {(vm.spec.name, one.kind) for one in checked.promises if not one.holds}
            # Also while the component that would say so is down.
            if self._fence.exposed(vm.spec):
                broken.add((vm.spec.name, "failover"))
        before = self._shown.pop(id, set())
        if broken:
            self._shown[id] = broken
        for name, kind in before - broken:
            BROKEN.values.pop((name, kind), None)
            if kind == "failover":
                EXPOSED.values.pop((name,), None)
        for name, kind in broken:
            BROKEN.set(1, name, kind)
            if kind == "failover":
                EXPOSED.set(1, name)
