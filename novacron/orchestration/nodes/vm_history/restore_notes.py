"""Tells the operator which schedules, protections and firewall rules a restored VM does not inherit.

They name a VM by its id, and a restored VM has a new one.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.nodes.vm_history.core import AwayVm, Census
from novacron.parsing.project_names import project_of
from novacron.record import Record
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron.orchestration.frame.cluster_records import ClusterRecords
    from novacron.orchestration.host.hooks import Hooks
    from novacron.vm.spec import Vm


class Restore(Record):
    """The VM *original*, as a backup or the trash has it, is about to become the VM *name*."""

    census: Census
    original: Vm
    name: str
    keeps_identity: bool = False
    """Whether it stands in for a deleted original under any name, as a VM from the trash does."""

    def is_left_out_by(self, named: Mapping[VmId, str]) -> bool:
        """Return whether a schedule or a protection names a VM that this one replaces, but will not
        follow it to this one. *named* has the names of that schedule's or protection's VMs, by id.
        """
        return any(
            self._takes_name_of(id) or self._is_not_followed(id, name) for id, name in named.items()
        )

    def replaces(self, id: VmId, name: str) -> bool:
        """Return whether the restored VM takes the place of the VM *id*, rather than copying it."""
        if self.census.fate(id, name).state == "deleted":
            return id == self.original.id or name.lower() == self.name.lower()
        # The original may also be on a lost node, which had to release the name.
        return self._takes_name_of(id) or (id == self.original.id and self._keeps_name())

    def _keeps_name(self) -> bool:
        return self.name.lower() == self.original.name.lower()

    def _takes_name_of(self, id: VmId) -> bool:
        vm, name = self.census.vms.get(id), self.name.lower()
        if vm is None or vm.name.lower() == name:
            return False
        if id == self.original.id:
            return self._keeps_name() or name in vm.former_names
        return name in vm.former_names and self.original.id in vm.ancestors

    def _is_not_followed(self, id: VmId, name: str) -> bool:
        if id != self.original.id or self.census.fate(id, name).state != "deleted":
            return False
        stands_in = self.keeps_identity or self._keeps_name() or self.name.lower() == name.lower()
        return not stands_in or project_of(self.name) != project_of(name)


def notes_on_restore(
    cluster: ClusterRecords, hooks: Hooks, local: Mapping[VmId, Vm], restore: Restore
) -> list[str]:
    """Return a sentence for each thing that *restore* ends or blocks. *local* has this node's VMs."""
    return [
        *notes_on_name(restore.census.away, restore.name),
        *hooks.schedules_lost_by(restore),
        *hooks.protections_lost_by(restore),
        *_firewalls(cluster, local, restore),
    ]


def notes_on_name(away: Mapping[VmId, AwayVm], name: str, id: str = "") -> list[str]:
    """Return a sentence for each VM of another site that the VM *name* keeps from returning."""
    return [
        f"site {vm.site} has a VM {vm.name}, which cannot come here while this one has its name"
        for vm in away.values()
        if vm.is_paired and vm.id != id and vm.name.lower() == name.lower()
    ]


def _firewalls(
    cluster: ClusterRecords, local: Mapping[VmId, Vm], restore: Restore
) -> Iterator[str]:
    """Rules do not follow: the restored VM would gain access that nobody has given it."""
    firewalls = {id: record.spec.get("firewall") for id, record in cluster.view(VMS).items()}
    firewalls |= {id: vm.firewall and vm.firewall.model_dump() for id, vm in local.items()}
    names = {
        vm.name
        for id, vm in restore.census.vms.items()
        if project_of(vm.name) == project_of(restore.name)
        for rule in (firewalls.get(id) or {}).get("rules", ())
        if rule.get("peer_vm") and restore.replaces(rule["peer_vm"], rule.get("peer_vm_name", ""))
    }
    if names:
        yield (
            f"the firewall rules of {', '.join(sorted(names))} that name the original neither allow "
            f"nor deny {restore.name}, so add them again"
        )
