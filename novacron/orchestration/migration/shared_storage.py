"""Detects which of a VM's pools the destination also mounts."""

from __future__ import annotations

import contextlib
import secrets

import trio

from novacron.errors import NovaCronError
from novacron.files.stored import new_id
from novacron.orchestration.frame.peers import Node, Peers, PeerStartingError, UnknownRequestError
from novacron.orchestration.host.pool_sharing import PoolSharing
from novacron.orchestration.migration.files import send_file_content
from novacron.orchestration.migration.messages import (
    FOUND,
    OFFER,
    WITHDRAW,
    FoundRequest,
    MigrationRef,
)
from novacron.orchestration.migration.offer import Offer
from novacron.units import MIB
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.spec import Vm
from novacron.vm.storage import probes, transfer, volumes
from novacron.vm.storage.pool import LOCAL, Pool
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.transfer import SnapshotFile

WITHDRAW_TIMEOUT_SECONDS = 10.0


def pool_mismatch_error(pool: str) -> VmUnavailableError:
    return VmUnavailableError(
        f"pool {pool} is different storage on the two nodes",
        why="both list the pool in vm.shared_pools, but the destination does not see the source's files",
        remedy="mount the same directory on both, or remove it from vm.shared_pools to copy the VM",
        key="vm.shared_pools",
    )


class SharedStorage:
    def __init__(self, pools: Pools, peers: Peers, sharing: PoolSharing) -> None:
        self._pools = pools
        self._peers = peers
        self._sharing = sharing
        self.probing: set[str] = set()
        """Migration ids of probe VMs. The destination discards the file unless they are active."""

    async def add_shared_pools(self, offer: Offer, node: Node) -> Offer:
        """Return *offer* with the pools that *node* is proven to share.

        Raises VmError if a pool is missing on either node, or *node* would damage the VM's files.
        """
        pools = [self._pools.get(name) for name in sorted(transfer.owned_pools(offer.machine))]
        for pool in pools:
            if pool.shared and not pool.capabilities.on_file_system:
                await self._check_has_pool(node, pool)
        same: dict[str, str] = {}
        try:
            for pool in pools:
                if names := await self._probe_pool_sharing(node, pool):
                    same[pool.name] = pool.name if pool.name in names else names[0]
        except UnknownRequestError:
            same = {
                pool.name: pool.name
                for pool in pools
                if pool.name != LOCAL and await self._probe_earlier_release(node, pool)
            }
            return offer.model_copy(update={"shared": tuple(same), "same_storage": same})
        declared = tuple(pool.name for pool in pools if pool.shared)
        return offer.model_copy(update={"shared": declared, "same_storage": same})

    async def _check_has_pool(self, node: Node, pool: Pool) -> None:
        with contextlib.suppress(UnknownRequestError):
            if await self._sharing.probe(node.id, pool.name):
                return
        raise VmUnavailableError(
            f"{node.name} lacks the {pool.product} pool {pool.name}",
            remedy="upgrade that node, or take the disks out of the pool with `novacron vm disk move`",
        )

    async def _probe_pool_sharing(self, node: Node, pool: Pool) -> tuple[str, ...]:
        try:
            return await self._sharing.probe(node.id, pool.name)
        except (UnknownRequestError, PeerStartingError):
            raise
        except VmUnavailableError:
            # A pool that is too full for a probe must still be evacuated. Were it shared after all, the
            # destination would find the VM's files there, and refuse.
            if pool.name != LOCAL:
                raise
            await self._pools.require_present([LOCAL])
            return ()

    async def _probe_earlier_release(self, node: Node, pool: Pool) -> bool:
        """Return whether a node of a release without pool probes shares *pool*.

        Such a node goes by names. If it mounts the pool without listing it as shared, it fails to
        create the disks and its rollback deletes the source's. So it is first sent one file of an
        empty probe VM, which appears in *pool* only if both have the same storage.
        """
        vm = Vm(name=f"pool-probe-{secrets.token_hex(4)}", memory_bytes=MIB, pool=pool.name)
        content = vm.id.encode()
        name = f"{volumes.directory_of(vm.id)}/{vm.id}.probe"
        file = SnapshotFile(pool=pool.name, file=name, size_bytes=len(content))
        offer = Offer(move=new_id(), machine=vm, next=vm.hardware(), files=(file,))
        as_shared = offer.model_copy(update={"shared": (pool.name,), "dry_run": True})
        # The node requests no files from a pool that it lists as shared.
        listed_there = (await OFFER.call(self._peers, node.id, as_shared)).files == ()
        self.probing.add(offer.move)
        try:
            await OFFER.call(self._peers, node.id, offer)
            await send_file_content(self._peers, node.id, offer.move, file, content)
            # Creating a file in that directory drops what an NFS client has cached of it.
            async with probes.temporary_probe(self._pools, pool):
                same = await transfer.is_staged(self._pools, pool, name)
            # Raises if the node has discarded the file meanwhile: its absence would prove nothing.
            await FOUND.call(self._peers, node.id, FoundRequest(move=offer.move, read=-1))
        finally:
            self.probing.discard(offer.move)
            with (
                trio.move_on_after(WITHDRAW_TIMEOUT_SECONDS, shield=True),
                contextlib.suppress(NovaCronError),  # The destination also times out.
            ):
                await WITHDRAW.call(self._peers, node.id, MigrationRef(move=offer.move, id=vm.id))
        if same and not listed_there:
            raise VmConflictError(
                f"{node.name} mounts pool {pool.name} without listing it as shared",
                why="that node's release would copy the VM's disks onto themselves, then delete them",
                remedy=f"add {pool.name} to vm.shared_pools on {node.name}, or upgrade that node",
                key="vm.shared_pools",
            )
        if listed_there and pool.shared and not same:
            raise pool_mismatch_error(pool.name)
        return same
