"""Indexes of the images that machines stand on, made before these move: a move never waits for one."""

from __future__ import annotations

import logging

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.peers import Peers
from novacron.orchestration.vms.inventory import Inventory
from novacron.vm.spec import Image
from novacron.vm.storage import image_index
from novacron.vm.storage.pools import Pool, Pools

log = logging.getLogger("novacron.orchestration")

LOOK = 10.0
"""Seconds between two looks for images without one."""


class ImageIndexer:
    def __init__(self, inventory: Inventory, pools: Pools, peers: Peers) -> None:
        self._inventory = inventory
        self._pools = pools
        self._peers = peers
        self._seen: set[str] = set()
        """Ids of images that have one, or cannot get one, which is said once."""

    async def run(self) -> None:
        while True:
            await trio.sleep(LOOK)
            if self._peers.all():
                await self.look()

    async def look(self) -> None:
        """Make what is missing, one after the other."""
        used = {disk.image for one in self._inventory.machines.values() for disk in one.disks}
        for image in list(self._inventory.images.values()):
            if image.kind == "disk" and image.id in used - self._seen:
                self._seen.add(image.id)
                try:
                    await self._make(self._pools.get(image.pool), image)
                except (NovaCronError, OSError) as exc:
                    log.warning("machines on the image %s move in more bytes: %s", image.name, exc)

    async def _make(self, pool: Pool, image: Image) -> None:
        if not await trio.to_thread.run_sync(image_index.exists, pool, image):
            await image_index.make(pool, image)
        if image.id not in self._inventory.images:
            # Deleted meanwhile, with all that was there then.
            await image_index.remove(pool, image)
