"""Giving up a pool that is gone for good.

That deletes nothing, and so can be undone. The node only stops waiting for the pool, and lets
deletions skip it. Should it return, it stays unused until ``pool accept``: its VMs may have been
restored from backups, and must not start beside those.
"""

from __future__ import annotations

import contextlib
import json
import logging
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Final

import trio

from novacron.database.host_records import Put
from novacron.orchestration.frame.peer_calls import ask_each
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.pool_sharing import POOL_IDENTITY, IdentityRequest
from novacron.orchestration.host.promises import Change, Ending
from novacron.orchestration.nodes.vm_catalog.records import VMS, VmRecord
from novacron.orchestration.storage.pool_losses import (
    Loss,
    find_losses,
    losses_of_vm,
    lost_copies,
    without_base_images,
)
from novacron.orchestration.storage.requests import GiveUpPool
from novacron.orchestration.vms.trash.store import TrashStore, pools_of_entry
from novacron.pacing import clock
from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError
from novacron.vm.spec import Vm
from novacron.vm.storage.given_up import find_former_directory
from novacron.vm.storage.pool import GIVEN_UP_RECORD, LOCAL
from novacron.vm.storage.pools import pools_of

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.vm")

PEER_TIMEOUT_SECONDS: Final = 5.0
_PARTS: Final[dict[str, responses.PartKind]] = {"disk": "disk", "snapshot": "snapshot"}


def _endings(vm: Vm, losses: Iterable[Loss], pool: str) -> Iterator[Ending]:
    for _, kind, name, _ in (one for one in losses if one.pool == pool):
        if kind == "vm":
            yield Ending(vm.name, vm.id, "vm", "", f"pool {pool}, without which it cannot start")
        elif kind in _PARTS:
            yield Ending(vm.name, vm.id, _PARTS[kind], name, f"{kind} {name} in pool {pool}")


class LostPools:
    def __init__(self, host: Host, trash: TrashStore, context: NodeContext) -> None:
        self._records = host.records
        self._inventory = host.inventory
        self._pools = host.pools
        self._power = host.power
        self._trash = trash
        self._peers = context.peers
        self._node_name = context.own.name
        self._context = context

    def losses(self) -> list[Loss]:
        """Return what this node has in each pool."""
        inventory, context = self._inventory, self._context
        own = find_losses(inventory.vms.values(), inventory.images, self._trash.entries())
        return own + lost_copies(context.hooks.site_copies_on(context.own.id))

    async def give_up(self, request: GiveUpPool) -> responses.PoolLosses:
        """Give up a pool on this node, and list what is lost. Can be repeated. Raises VmError."""
        name, others = request.pool, await self._check_give_up(request.pool)
        losses = [loss for loss in self.losses() if loss.pool == name]
        if not request.dry_run:
            with trio.CancelScope(shield=True):
                body = json.dumps({"pool": name, "given_up_at": clock.wall()})
                await self._records.apply(Put(GIVEN_UP_RECORD, name, None, body))
                self._pools.give_up(name)
                log.warning("pool %s was given up", name)
                await self._forget_base_images(name)
        return {
            "pool": name,
            "node": self._node_name,
            "given_up": name in self._pools.given_up,
            "losses": [{"kind": one.kind, "name": one.name, "vm": one.vm} for one in losses],
            "other_nodes": others,
        }

    async def _check_give_up(self, name: str) -> list[str]:
        """Return the other nodes that wait for the pool."""
        self._check_known(name)
        if name in self._pools.given_up:
            return []
        await self._check_gone(name)
        others = await self._other_nodes_without(name)
        self._check_no_vm_runs(name)
        return others

    async def plan_give_up(self, name: str) -> Change:
        change = await self._change_without(name, [*self._inventory.vms.values()])
        return change._replace(check=partial(self._check_give_up, name))

    async def plan_removal(self, name: str) -> Change:
        """Return what the VMs of all nodes lose if the pool is removed although it is in use."""
        local, records = self._inventory.vms, self._context.cluster.view(VMS)
        others = [one for id, one in records.items() if name in one.pool_ids and id not in local]
        return await self._change_without(name, chain([*local.values()], map(VmRecord.vm, others)))

    async def _change_without(self, name: str, vms: Iterable[Vm]) -> Change:
        """Nothing is deleted, so a VM has its data again if the pool returns."""
        endings: list[Ending] = []
        concerns = []
        for vm in vms:
            # A pool may hold thousands of VMs, and the node must continue renewing its lease.
            await trio.lowlevel.checkpoint()
            if found := [*_endings(vm, losses_of_vm(vm, self._inventory.images), name)]:
                endings += found
                concerns.append(vm.id)
        return Change(removed_pools=[name], concerns=concerns, endings=endings)

    def _check_known(self, name: str) -> None:
        if name == LOCAL:
            raise VmInvalidError(
                f"cannot give up pool {LOCAL}",
                why="every node needs the pool in its data directory",
                remedy=f"continue with an empty one: novacron pool accept {LOCAL}",
            )
        known = {*self._pools.configured(), *self._pools.given_up}
        known |= {loss.pool for loss in self.losses()}
        if name not in known.union(*map(pools_of_entry, self._trash.entries())):
            raise VmNotFoundError(
                f"pool {name} not found",
                why=f"{self._node_name} has neither such a pool nor anything that was in one",
                remedy="see `novacron pool`, or name another node with --node",
                missing="pool",
            )

    async def _check_gone(self, name: str) -> None:
        """Raise VmConflictError if this node can reach the pool's files, under any name."""
        what, pool = f"cannot give up pool {name}", self._pools.configured().get(name)
        if pool is not None and (await self._pools.refresh(pool)).state != "absent":
            raise VmConflictError(
                what,
                why="the pool is present",
                remedy="delete its VMs and images, or move disks with `novacron vm disk move`",
            )
        if path := await find_former_directory(self._pools, name):
            raise VmConflictError(
                what,
                why=f"the pool is present at {path}",
                remedy=f"set vm.pools.{name} to that directory, and restart the node",
                key="vm.pools",
            )

    def _check_no_vm_runs(self, name: str) -> None:
        vms = (vm for vm in self._inventory.vms.values() if self._power.state(vm.id).has_qemu)
        if running := sorted(vm.name for vm in vms if name in pools_of(vm, self._inventory.images)):
            raise VmConflictError(
                f"cannot give up pool {name}",
                why=f"running VMs may still have its files open: {', '.join(running)}",
                remedy=f"save what their guests can still read, then run: novacron vm stop --force {' '.join(running)}",
            )

    async def _other_nodes_without(self, name: str) -> list[str]:
        """Return the other nodes that wait for the pool. VmConflictError: one reaches it."""
        pool, known = self._pools.configured().get(name), await self._pools.remembered()
        own_id = pool.id if pool and pool.id else known[name].id if name in known else ""
        # A node that is down may be as lost as the pool.
        identities, _ = await ask_each(
            self._peers.all_nodes(),
            lambda node: POOL_IDENTITY.call(self._peers, node.id, IdentityRequest(pool=name)),
            limit_seconds=PEER_TIMEOUT_SECONDS,
        )
        sharing = {
            node.name: theirs.available
            for node, theirs in identities.items()
            if theirs.id and own_id in ("", theirs.id)
        }
        if reaching := sorted(node for node, available in sharing.items() if available):
            raise VmConflictError(
                f"cannot give up pool {name}",
                why=f"the pool is present on {', '.join(reaching)}",
                remedy=f"restore the connection of {self._node_name} to the pool",
            )
        return sorted(sharing)

    async def _forget_base_images(self, name: str) -> None:
        images = {image.id for image in self._inventory.images.values() if image.pool == name}
        change = partial(without_base_images, images, name)
        for id in [vm.id for vm in self._inventory.vms.values() if change(vm) != vm]:
            with contextlib.suppress(VmNotFoundError):
                await self._inventory.modify(id, change)
