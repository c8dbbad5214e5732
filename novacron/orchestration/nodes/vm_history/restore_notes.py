"""Tells the operator which schedules, protections and firewall rules a restored VM does not inherit.

They name a VM by its id, and follow only to a VM that takes the place of a deleted one.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

from novacron.orchestration.nodes.vm_history.core import AwayVm, Census
from novacron.parsing.project_names import in_project, project_of
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.versions import HEIRS_SPEC_VERSION

if TYPE_CHECKING:
    from novacron.orchestration.host.hooks import Hooks
    from novacron.vm.spec import Vm


class Restore(Record):
    """The VM *original*, as a backup or the trash has it, is about to become the VM *name*."""

    census: Census
    original: Vm
    name: str
    keeps_identity: bool = False
    """Whether it stands in for a deleted original under any name, as a VM from the trash does."""
    predecessors: Sequence[str] = ()
    """The ids of the deleted VMs that came back in place of the original before."""

    def is_left_out_by(self, named: Mapping[VmId, str]) -> bool:
        """Return whether a schedule or a protection names a VM that this one replaces, but will not
        follow it to this one. *named* has the names of that schedule's or protection's VMs, by id.
        """
        return any(
            self._takes_name_of(id) or self._is_not_followed(id, name) for id, name in named.items()
        )

    def replaces(self, id: VmId, name: str) -> bool:
        """Return whether the restored VM takes the place of the VM *id*, rather than copying it."""
        if self._is_deleted(id, name):
            return self._is_original(id) or name.lower() == self.name.lower()
        # The original may also be on a lost node, which had to release the name.
        return self._takes_name_of(id) or (id == self.original.id and self._keeps_name())

    def inherits(self, id: VmId, name: str) -> bool:
        """Return whether what names the VM *id*, last known as *name*, will name the restored VM."""
        is_kin = self._is_original(id) or id in self.original.ancestors
        is_deleted = self._is_deleted(id, name)
        stands_in = self.keeps_identity or self._keeps_name() or self.name.lower() == name.lower()
        return is_kin and is_deleted and stands_in and project_of(self.name) == project_of(name)

    def _is_deleted(self, id: VmId, name: str) -> bool:
        return self.census.fate(id, name, by_copies=False).state == "deleted"

    def _is_original(self, id: VmId) -> bool:
        return id == self.original.id or id in self.predecessors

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
        is_deleted = self._is_original(id) and self._is_deleted(id, name)
        return is_deleted and not self.inherits(id, name)


def notes_on_restore(
    hooks: Hooks, restore: Restore, peers: Mapping[VmId, Mapping[VmId, str]]
) -> list[str]:
    """Return a sentence for each thing that *restore* ends or blocks.

    *peers* has the firewall peers, names by id, of the VMs that may name the original.
    """
    releases = hooks.peer_releases.loaded
    older = [
        one.id for one in (releases() if releases else ()) if one.spec_version < HEIRS_SPEC_VERSION
    ]
    return [
        *notes_on_name(restore.census.away, restore.name),
        *hooks.schedules_lost_by(restore),
        *hooks.protections_lost_by(restore),
        *_firewalls(restore, peers, older),
    ]


def notes_on_name(away: Mapping[VmId, AwayVm], name: str, id: str = "") -> list[str]:
    """Return a sentence for each VM of another site that the VM *name* keeps from returning."""
    return [
        f"site {vm.site} has a VM {vm.name}, which cannot come here while this one has its name"
        for vm in away.values()
        if vm.is_paired and vm.id != id and vm.name.lower() == name.lower()
    ]


def _firewalls(
    restore: Restore, peers: Mapping[VmId, Mapping[VmId, str]], older_nodes: Sequence[str]
) -> Iterator[str]:
    """A VM's own node replaces the ids in its rules, which release 290191266 does not do."""
    project = project_of(restore.name)
    names = {
        vm.name
        for vm in filter(None, map(restore.census.vms.get, peers))
        if project_of(vm.name) == project
        for id, name in peers[vm.id].items()
        if restore.replaces(id, name)
        if vm.node in older_nodes or not restore.inherits(id, in_project(project, name))
    }
    if names:
        yield (
            f"the firewall rules of {', '.join(sorted(names))} that name the original neither allow "
            f"nor deny {restore.name}, so add them again"
        )
