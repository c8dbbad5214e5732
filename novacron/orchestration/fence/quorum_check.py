"""Asks a quorum whether this node still owns a VM, for steps that would lift a pool's fence."""

from __future__ import annotations

from typing import Final

import trio

from novacron.cluster.state.errors import StateError
from novacron.orchestration.fence.cluster_fence import ClusterFence
from novacron.orchestration.fence.keys import OWNER_PREFIX
from novacron.orchestration.fence.ownership import VmOwnership
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.nodes.vm_catalog.records import TAKEOVERS, takeover_key
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.spec import Vm

QUORUM_SECONDS: Final = 5.0


class QuorumCheck:
    def __init__(self, context: NodeContext, fence: ClusterFence, ownership: VmOwnership) -> None:
        self._context = context
        self._fence = fence
        self._ownership = ownership

    async def confirm(self, vm: Vm) -> None:
        """Return only if no other node has had *vm* up to a moment after this call began.

        Raises:
          VmConflictError: another node has taken the VM, which this node is about to drop.
          VmError: that cannot be ruled out, as without a quorum.
        """
        is_taken = not self._context.is_standalone and await self._is_taken(vm)
        # It also reads the records in the VM's pool, which a lost cluster state leaves.
        if is_taken or await self._ownership.new_owner_name(vm.id):
            self._ownership.controller.enqueue(vm.id)
            raise VmConflictError(
                f"{vm.name} is no longer on this node",
                why="another node has taken the VM over",
                remedy="find the VM with `novacron vm list`",
            )
        # A fail-over VM that was taken and released again is no longer among the owned ones.
        self._fence.deadline(vm.id, vm.name)

    async def _is_taken(self, vm: Vm) -> bool:
        cluster, own = self._context.cluster, self._context.own.id
        try:
            with trio.fail_after(QUORUM_SECONDS):
                collections = await cluster.start()
                service = cluster.service
                assert service is not None
                if self._context.peers.all_nodes():
                    # A file of this node's own would know of no takeover.
                    await service.in_cluster.wait()
                owner = await service.store.get(OWNER_PREFIX + vm.id)
                if owner is not None and owner.value.decode() != own:
                    return True
                # The notice of `vm recover` outlives the VM's stay on the other node.
                notice, _ = await collections.read(TAKEOVERS, takeover_key(own, vm.id))
                if notice is not None and notice.generation > vm.current_generation():
                    return True
                return await self._ownership.has_left(vm.id)
        except (StateError, trio.TooSlowError) as exc:
            raise VmUnavailableError(
                f"{vm.name} may be running on another node",
                why="this node cannot reach a quorum",
                remedy="check the voters with `novacron cluster status`",
            ) from exc
