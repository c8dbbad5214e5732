"""Faults for ``--plant`` to put into the product, each of which a check must find."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from novacron.orchestration.host.fence import Fence
from tests.model.cluster import plants as of_model


class Plant(NamedTuple):
    put: Callable[[], None]
    checks: tuple[str, ...]
    """One of these must report it."""
    only: tuple[str, ...]
    """The faults and operations that find it soonest."""


def stale_lease_at_launch():
    """QEMU gets the lease that held when its start began, as it did before af7180d3."""

    async def deadline_at_start(self, vm, saved, inventory):
        deadline = await self.deadline_for_start(vm.id, vm.name)

        async def stale():
            return deadline

        return stale

    Fence.deadline_at_launch = deadline_at_start


PLANTS = {
    plant.put.__name__: plant
    for plant in (
        Plant(of_model.no_watchdog, ("two writers",), ("isolate",)),
        Plant(stale_lease_at_launch, ("needless freeze", "liveness"), ("slow_launch",)),
        Plant(of_model.empty_rounds, ("lost write",), ("power_cut",)),
        Plant(of_model.vms_stay_cut_off, ("liveness",), ("hung_pool",)),
        Plant(of_model.no_recovery_time, ("needless restart",), ("hung_server",)),
    )
}
