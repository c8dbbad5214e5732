"""The cluster's VMs, as far as protections need them, without asking another node."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.nodes.vm_history.census import away_vms, take_census
from novacron.orchestration.nodes.vm_history.core import KnownVm
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.spec import Vm


class AwayVm(Record):
    """A VM that another site runs, as it was when it left this one."""

    id: str
    name: str
    pairing: str
    networks: Sequence[str]
    managed_by: str | None


class KnownVms:
    def __init__(self, host: Host, context: NodeContext) -> None:
        self._local, self._own, self._cluster = host.inventory.vms, context.own, context.cluster

    def all(self) -> Mapping[VmId, KnownVm]:
        """Return the VMs by id, also those of nodes that are down. It visits every VM."""
        return take_census(self._cluster, self._own, self._local).vms

    def away(self, here: Mapping[VmId, KnownVm]) -> dict[VmId, AwayVm]:
        """Return the VMs of other sites by id, except those whose name a VM *here* has taken."""
        taken = {vm.name.lower(): id for id, vm in here.items()}
        found = {}
        for id, vm in away_vms(self._cluster).items():
            if taken.get(vm.name.lower(), id) == id:
                nics, mark = vm.former.get("nics", ()), vm.former.get("managed_by", {}).get(id)
                networks = [nic["network"] for nic in nics if nic.get("network")]
                found[id] = AwayVm(id, vm.name, vm.pairing, networks, mark)
        return found

    def names(self, here: Mapping[VmId, KnownVm]) -> dict[VmId, str]:
        """Return the names that a protection may give, by id: it also waits for a VM to return."""
        return {id: vm.name for found in (self.away(here), here) for id, vm in found.items()}

    def spec(self, id: VmId) -> Vm:
        """Raises VmUnavailableError if a later release has written it."""
        return self._local.get(id) or self._cluster.view(VMS)[id].vm()
