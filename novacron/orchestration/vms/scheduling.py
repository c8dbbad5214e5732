"""Keeps the CPU shares and the NUMA nodes of running VMs in line with their specs and their load."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from novacron.orchestration.frame.controller import WHOLE, Controller
from novacron.orchestration.host import Host
from novacron.units import VmId
from novacron.vm.qemu.scheduling import SchedulingReport
from novacron.vm.spec import Vm

if TYPE_CHECKING:
    from novacron import responses

POLL_SECONDS: Final = 5.0
"""About how long VMs wait for each other on a crowded NUMA node before some are released."""


class CpuScheduling:
    def __init__(self, host: Host) -> None:
        self._inventory = host.inventory
        self._power = host.power
        self._scheduling = host.hypervisor.scheduling
        self.controller = Controller(
            "give VMs their CPU shares and NUMA nodes",
            lambda _: self._scheduling.reconcile(),
            keys=self._due,
            resync=POLL_SECONDS,
        )

    def _due(self) -> list[str]:
        for guest in self._power.all_guests():
            if vm := self._inventory.vms.get(guest.id):
                self._scheduling.follow(guest, vm)
        return [WHOLE] if self._scheduling.has_work else []

    async def apply(self, id: VmId) -> None:
        """Give a running VM what an edit has changed."""
        if (guest := self._power.state(id).running_guest) and (vm := self._inventory.vms.get(id)):
            self._scheduling.follow(guest, vm)
            await self._scheduling.apply(guest)

    async def add_to_view(self, shown: responses.Vm, vm: Vm) -> None:
        guest = self._power.state(vm.id).running_guest
        report = await self._scheduling.report(guest) if guest else SchedulingReport()
        shown["numa_node"], shown["numa_why"] = report.numa_node, report.numa_why
        shown["cpu_shares_warning"] = report.shares_warning
