"""What the fencing of a shared group knows of this host's VMs and of the other nodes."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from novacron.orchestration.fence.wiring import FenceServices
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.units import VmId
from novacron.vm.storage.lvm import index
from novacron.vm.storage.lvm.group import OWNER_LABEL, Group
from novacron.vm.storage.lvm.service.messages import GroupDamagedError, Volume
from novacron.vm.storage.lvm.service.version_messages import VersionsClient


class PoolSurroundings:
    """Documented in :class:`novacron.orchestration.storage.lvm.fence_state.Surroundings`."""

    def __init__(
        self, host: Host, context: NodeContext, fence: FenceServices, group: Group, name: str
    ) -> None:
        self._inventory = host.inventory
        self._power = host.power
        self._tasks = host.tasks
        self._peers = context.peers
        self._fence = fence
        self._group = group
        self.pool_name = name

    @property
    def no_lock_out(self) -> str:
        return self._group.no_failover

    @property
    def proved_wwid(self) -> str:
        return self._group.proved_wwid

    def name_of(self, node: str) -> str:
        return self._fence.catalog.name_of(node)

    def other_nodes(self) -> Sequence[str]:
        return [node.id for node in self._peers.all_nodes()]

    def is_lost(self, node: str) -> bool:
        if self._fence.catalog.is_removed(node):
            return True
        engine = self._fence.fence.engine
        return engine is not None and node in engine.detector.failed_nodes()

    def has_vm(self, id: str) -> bool:
        return id in self._inventory.vms

    def _is_active(self, id: VmId) -> bool:
        """Whether a QEMU or a task has the VM, and so may yet open one of its volumes."""
        return not self._power.state(id).is_stopped or bool(self._tasks.busy(id))

    async def _open_volumes(self) -> dict[str, Volume | None]:
        """A device stays open until the last of its queued writes has ended."""
        group = self._group
        mapped = await group.client.mapped(group.uuid)
        if not (names := {name for name, is_open in mapped.items() if is_open} | {*group.in_use}):
            return {}
        lvs = (await group.index()).lvs
        return {name: lvs.get(name) for name in names}

    async def has_open_volumes(self, id: VmId) -> bool:
        if self._is_active(id):
            return True
        return any(
            self._is_given_up(lv) or (lv is not None and index.vm_of(lv) == id)
            for lv in (await self._open_volumes()).values()
        )

    def _is_given_up(self, lv: Volume | None) -> bool:
        """Whether another node has freed the volume, whose extents may be anybody's by now."""
        return lv is None or lv.wiper not in (None, self._group.node)

    async def has_volumes(self, id: str) -> bool:
        return any(index.vm_of(lv) == id for lv in (await self._group.index()).lvs.values())

    async def _has_other_owner(self) -> bool:
        """Even if the metadata is damaged: its restore needs this host's registration."""
        group = self._group
        try:
            labels = (await group.client.state(group.uuid)).labels
        except GroupDamagedError:
            condition = await VersionsClient(group.client, group.uuid).examine()
            return condition.labels is not None and condition.labels.get(OWNER_LABEL) != group.owner
        return labels.get(OWNER_LABEL) != group.owner

    async def why_not_ended(self, taken: Collection[VmId]) -> str:
        if await self._has_other_owner():
            return "another cluster has taken the pool over"
        for id in taken:
            if self.has_vm(id) or self._is_active(id):
                return self._waiting_for(id)
        in_use = set[VmId]()
        for lv in (await self._open_volumes()).values():
            if lv is None or self._is_given_up(lv):
                return "it still has a volume open that another node has deleted"
            if id := VmId(index.vm_of(lv)):
                in_use.add(id)
            elif lv.wiper is None and not _is_harmless(index.name_of(lv)):
                return f"it waits for the end of its own write to {index.name_of(lv) or lv.name}"
        for id in sorted(in_use):
            if await self._has_left(id):
                return self._waiting_for(id)
        return ""

    def _waiting_for(self, id: VmId) -> str:
        name = vm.name if (vm := self._inventory.vms.get(id)) else id[:8]
        return f"it waits for the end of its copy of VM {name}, which another node has taken over"

    async def _has_left(self, id: VmId) -> bool:
        """A cluster state that was lost has forgotten its takeovers. The pool's records have not."""
        if (vm := self._inventory.vms.get(id)) is None:
            return True
        if vm.is_migrating:
            return False  # The hand-over decides which of the two QEMUs writes.
        records = self._fence.catalog.pool_records
        found = await records.read(id, vm.pool) if records.is_pool_shared(vm.pool) else []
        own, generation = self._group.node, vm.current_generation()
        return any(one.node != own and one.generation > generation for one in found)


def _is_harmless(name: str) -> bool:
    """Images are only read, and a host writes only its own place among the hosts."""
    return name == index.HOSTS or name.startswith("images/")
