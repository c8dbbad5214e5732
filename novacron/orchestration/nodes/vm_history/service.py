"""Judges the VMs that come back, and makes this node's VMs name them in place of the deleted ones.

The ids in a record are replaced, as in schedules, so that gateways of every release apply the rules.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import AbstractAsyncContextManager, suppress
from functools import cached_property, partial
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.containment import contained
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.hooks import Origin
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.host.relations import named_ids
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.nodes.vm_history import lines
from novacron.orchestration.nodes.vm_history.core import ancestors_of
from novacron.orchestration.nodes.vm_history.heirs import with_heir
from novacron.orchestration.nodes.vm_history.kin import Kin
from novacron.orchestration.nodes.vm_history.restore_notes import Restore, notes_on_restore
from novacron.orchestration.nodes.vm_history.returns import judge_origin
from novacron.orchestration.nodes.vm_history.turns import RestoreTurns
from novacron.units import VmId
from novacron.vm.errors import VmNotFoundError
from novacron.vm.spec import Vm
from novacron.vm.versions import SPEC_VERSION

RECORDS_SECONDS: Final = 3.0
"""How long a restore waits for the cluster's records, as on a node that has only just started."""
RETRY_SECONDS: Final = 2.0


class VmHistoryService:
    """Implements :class:`novacron.orchestration.host.hooks.VmHistory`."""

    def __init__(self, inventory: Inventory, context: NodeContext) -> None:
        self._inventory = inventory
        self._cluster, self._own, self._hooks = context.cluster, context.own, context.hooks
        self._peers = context.peers
        self._turns = RestoreTurns(context.cluster, inventory, context.own.id)
        self.controller = Controller(
            "update references to restored VMs",
            self._follow,
            keys=lambda: self._kin.ancestors(),
            watches=[context.cluster.watch(VMS, self._affected_by)],
        )
        inventory.observers.append(self._note_change)

    @cached_property
    def _kin(self) -> Kin:
        return Kin(self._cluster, self._inventory, self._own)

    def turn(self, original: Vm, vm_id: VmId) -> AbstractAsyncContextManager[None]:
        is_shared = self._cluster.is_in_cluster and self._has_quorum()
        return self._turns.taking(original, vm_id, is_shared=is_shared)

    async def origin_of(self, original: Vm, *, is_leftover: bool = False) -> Origin:
        with suppress(NovaCronError), trio.move_on_after(RECORDS_SECONDS):
            await self._cluster.load()
            if self._cluster.is_in_cluster:
                await self._cluster.wait_synchronized()
                await self._cluster.refresh()
        line = lines.line_of(self._cluster, original)
        responding = self._peers.round_trips()
        nodes = self._peers.all_nodes() if is_leftover else ()
        silent = sorted(node.name for node in nodes if node.id not in responding)
        census = self._kin.census([original.id, *line])
        return judge_origin(census, original, line, self._has_quorum(), silent)

    def notes_on_restore(
        self, original: Vm, origin: Origin, name: str, *, keeps_identity: bool = False
    ) -> list[str]:
        ids = {original.id, *origin.predecessors}
        ids.update(self._kin.census([original.id]).vms)
        peers = self._kin.firewall_peers({*ids, name.lower()})
        census = self._kin.census(ids.union(peers, *peers.values()))
        restore = Restore(census, original, name, keeps_identity, origin.predecessors)
        return notes_on_restore(self._hooks, restore, peers)

    async def follow_to(self, vm: Vm) -> None:
        # The controller does what this leaves undone.
        with (
            contained("update references to a restored VM", vm.name),
            trio.move_on_after(RECORDS_SECONDS),
        ):
            for id in vm.ancestors:
                await self._follow(id)

    def _has_quorum(self) -> bool:
        if (service := self._cluster.service) is None:
            return self._cluster.is_complete
        # A forced gossip mode does not look for a leader.
        is_cut_off = service.lacks_quorum if service.mode.forced else service.mode.gossip_reason
        return self._cluster.is_complete and not is_cut_off

    def _affected_by(self, id: VmId) -> Iterable[str]:
        """Return the ids of the VMs whose fate a change of the catalog's record *id* may decide."""
        if (record := self._cluster.view(VMS).get(id)) is None:
            return [id] if self._kin.has_descendant(id) else []
        return ancestors_of(id, record.spec.get("ancestors", {}), record.spec.get("instance_id"))

    def _note_change(self, before: Vm | None, after: Vm | None) -> None:
        if after is None:
            if before is not None:
                lines.note_removal(self._cluster, before)
                self.controller.enqueue(before.id, *before.ancestors)
        elif before is None or _references(before) != _references(after):
            self.controller.enqueue(*after.ancestors, *named_ids(after))

    async def _follow(self, id: str) -> float | None:
        """Make the local VMs that name the VM *id* name its heir, if it has one."""
        if not self._kin.has_descendant(id) or not self._outdated(id):
            return None
        await self._cluster.refresh()
        # The catalog may lack a living VM, as just after the cluster state was reset.
        names = await self._hooks.vm_names.use()
        if await names.is_reported(id) or not self._has_quorum():
            return RETRY_SECONDS
        for vm in self._outdated(id):
            with suppress(VmNotFoundError):
                await self._inventory.modify(vm.id, partial(self._with_heir, id))
        return None

    def _outdated(self, id: str) -> list[Vm]:
        vms = map(self._inventory.get, self._kin.local_referrers(id))
        return [vm for vm in vms if self._with_heir(id, vm) != vm]

    def _with_heir(self, id: str, vm: Vm) -> Vm:
        # The node on which a migration ends does it.
        if vm.is_migrating or vm.spec_version > SPEC_VERSION:
            return vm
        census = self._kin.census([id])
        if with_heir(vm, id, census) == vm:
            return vm
        # An affinity that a new VM of that name has taken over stays with that one.
        return with_heir(self._inventory.with_current_names(vm), id, census)


def _references(vm: Vm) -> object:
    return vm.name, vm.ancestors, vm.is_migrating, named_ids(vm)
