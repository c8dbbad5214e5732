"""Reconciles this node's images with the cluster's records of them.

A deletion only marks a file. Each node that has it rechecks its own uses and releases it; the last
to release a file in a shared pool removes it. A node that finds a use cancels the deletion, so no
VM loses its image, even one created without a quorum.
"""

from __future__ import annotations

import contextlib
import logging
from functools import partial

import trio

from novacron.cluster.state.errors import StateError
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.storage.images.local import ImageInUseError, Images
from novacron.orchestration.storage.images.locator import ImageLocator
from novacron.orchestration.storage.images.records import (
    IMAGES,
    POOLS,
    ImageContent,
    ImageFile,
    MountedPool,
    NodePools,
)
from novacron.orchestration.storage.images.uses import ImageUses
from novacron.vm.spec import Image
from novacron.vm.storage.drivers import driver_for, pool_driver
from novacron.vm.storage.images import store
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools

log = logging.getLogger("novacron.orchestration")


class ImageReconciler:
    def __init__(
        self,
        inventory: Inventory,
        pools: Pools,
        local: Images,
        locator: ImageLocator,
        uses: ImageUses,
    ) -> None:
        self._uses = uses
        self._inventory = inventory
        self._pools = pools
        self._local = local
        self._locator = locator
        self._lock = trio.Lock()
        self._adopting = trio.Lock()

    def publish_mounted_pools(self) -> None:
        """Publish this node's pools. From then on, other nodes rely on its published images."""
        own = self._locator.own
        pools = tuple(
            MountedPool(name=pool.name, id=self._pools.status(pool).id, shared=pool.shared)
            for pool in self._pools.all()
        )
        record = NodePools(node_name=own.name, pools=pools)
        if self._locator.cluster.view(POOLS).get(own.id) != record:
            self._locator.cluster.publish(POOLS, own.id, lambda old: record)

    async def reconcile(self, sha256: str, *, fresh: bool = False) -> list[str]:
        """Reconcile one image; return the users that made this node cancel its deletion.

        *fresh* bypasses the local replica. Raises NovaCronError without a quorum or a pool.
        """
        async with self._lock:
            content = self._locator.cluster.view(IMAGES).get(sha256) or ImageContent()
            if fresh or any(file.state == "deleting" for file in content.files.values()):
                content = await self._locator.read(sha256)
            for file in content.files.values():
                if file.state == "ready":
                    await self._adopt_shared_image(file)
            files = dict(content.files)
            self._add_own_copies_to_record(sha256, files)
            if files != content.files:
                content = await self._locator.change(
                    sha256, partial(self._add_own_copies_to_record, sha256)
                )
            users: list[str] = []
            for file in content.files.values():
                if file.state == "deleting":
                    users += await self._release_deleted_image(file)
            return users

    def _add_own_copies_to_record(self, sha256: str, files: dict[str, ImageFile]) -> None:
        """List this node as a holder of its image files with this checksum."""
        own = self._locator.own
        for image in self._inventory.images.values():
            if image.sha256 != sha256:
                continue
            file = files.get(image.id) or self._locator.new_file(image)
            if file.state != "deleting":
                pool_id = self._locator.pool_id(image)
                # Nodes with different configurations must not overwrite each other forever.
                if file.nodes.keys() != {own.id}:
                    pool_id = file.pool_id or pool_id
                nodes = file.nodes | {own.id: own.name}
                files[image.id] = file.with_fields(state="ready", nodes=nodes, pool_id=pool_id)
        for id, file in list(files.items()):
            if own.id not in file.nodes or id in self._inventory.images:
                continue
            # A node that has lost its records adopts a shared image again.
            stale = file.state == "importing" or (file.state == "ready" and not file.pool_id)
            if stale and id not in self._locator.arriving:
                self._remove_own_copy_from_record(id, files)

    def _remove_own_copy_from_record(self, id: str, files: dict[str, ImageFile]) -> None:
        """Remove this node from the holders of an image file in the cluster's record."""
        if file := files.get(id):
            nodes = {
                node: name for node, name in file.nodes.items() if node != self._locator.own.id
            }
            # The record of a deleted shared file stays until some node has removed the file.
            if nodes or (file.pool_id and file.state == "deleting"):
                files[id] = file.with_fields(nodes=nodes)
            else:
                del files[id]

    async def find_in_place(self, sha256: str, id: str) -> Image | None:
        """Return the record that :meth:`use_in_place` would save, if any."""
        file = await self._unregistered_file(sha256, id)
        pool = file and await self._pool_holding(file)
        return self._local_record(file, pool) if file and pool else None

    async def use_in_place(self, sha256: str, id: str) -> None:
        """Adopt another node's image without copying it, if this node shares its pool."""
        if file := await self._unregistered_file(sha256, id):
            await self._adopt_shared_image(file)

    async def _unregistered_file(self, sha256: str, id: str) -> ImageFile | None:
        if id in self._inventory.images or not any(pool.shared for pool in self._pools.all()):
            return None
        content = self._locator.cluster.view(IMAGES).get(sha256) or ImageContent()
        if id not in content.files:
            with contextlib.suppress(StateError):
                content = await self._locator.read(sha256)
        file = content.files.get(id)
        return file if file and file.state != "deleting" else None

    async def _adopt_shared_image(self, file: ImageFile) -> None:
        """Register locally an image that another node stored in a shared pool mounted here."""
        id, arriving = file.image.id, self._locator.arriving
        if id in self._inventory.images or (pool := await self._pool_holding(file)) is None:
            return
        with trio.CancelScope(shield=True):
            async with self._adopting:
                if id in self._inventory.images or id in arriving:
                    return
                arriving[id] = self._local_record(file, pool)
                try:
                    await self._inventory.save_image(arriving[id])
                finally:
                    del arriving[id]

    async def _pool_holding(self, file: ImageFile) -> Pool | None:
        """Return this node's shared pool that has *file*, if any."""
        if not file.pool_id or (pool := await self._find_mounted_pool(file.pool_id)) is None:
            return None
        exists = await driver_for(self._pools, pool.name).exists(store.image_file(file.image))
        return pool if exists else None

    def _local_record(self, file: ImageFile, pool: Pool) -> Image:
        """Return the image of *file* with this node's name for its pool, and a free name."""
        id, name = file.image.id, file.image.name
        known = (*self._inventory.images.values(), *self._locator.arriving.values())
        if any(one.name.lower() == name.lower() and one.id != id for one in known):
            name = f"{name[:54]}-{id[:8]}"
        return file.image.model_copy(update={"name": name, "pool": pool.name})

    async def _find_mounted_pool(self, pool_id: str) -> Pool | None:
        for pool in self._pools.all():
            # The importing node may have just initialised the pool.
            if pool.shared and self._pools.status(pool).state == "new":
                await self._pools.refresh(pool)
        found = self._locator.shared_pool(pool_id)
        return None if found is None or self._pools.absence_error([found.name]) else found

    async def _release_deleted_image(self, file: ImageFile) -> list[str]:
        own, id, sha256 = self._locator.own.id, file.image.id, file.image.sha256
        image = self._inventory.images.get(id)
        try:
            if image is not None and not file.pool_id:
                await self._local.delete(id)
            elif image is not None or own in file.nodes:
                await self._local.release(image or file.image)
            elif file.pool_id and (users := self._inventory.users(id)):
                # A VM was taken over after this node had released the image.
                raise ImageInUseError.from_users(file.image.name, users)
            if own in file.nodes:
                left = await self._locator.change(
                    sha256, partial(self._remove_own_copy_from_record, id)
                )
                if id not in left.files:
                    return []
                file = left.files[id]
            released = self._locator.members().isdisjoint(file.nodes)
            if file.state == "deleting" and file.pool_id and released:
                await self._remove(file)
        except ImageInUseError as exc:
            log.warning("image deletion cancelled: %s", exc.what)
            await self._locator.change(sha256, partial(self._cancel_deletion, id))
            return list(exc.users)
        return []

    async def _remove(self, file: ImageFile) -> None:
        """Delete a shared image file that all members have released, unless it is still in use."""

        def drop_file_record(files: dict[str, ImageFile]) -> None:
            """Remove the deleted image file from the cluster's record."""
            files.pop(file.image.id, None)

        if pool := await self._find_mounted_pool(file.pool_id):
            image = file.image.model_copy(update={"pool": pool.name})
            async with self._pools.changing(pool):
                users = [use.user for use in self._uses.recoverable() if image.id in use.images]
                if users := users or list(await self._local.backing_users(image)):
                    raise ImageInUseError.from_users(image.name, users)
                await pool_driver(self._pools, pool).delete_image(image.id)
            await self._locator.change(image.sha256, drop_file_record)

    def _cancel_deletion(self, id: str, files: dict[str, ImageFile]) -> None:
        if file := files.get(id):
            own = self._locator.own
            files[id] = file.with_fields(state="ready", nodes=file.nodes | {own.id: own.name})
