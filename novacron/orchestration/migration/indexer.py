"""Builds page indexes of backing images in the background, so that no migration waits for one."""

from __future__ import annotations

import logging
from functools import partial

import trio

from novacron.errors import NovaCronError
from novacron.files.hung_mounts import run_or_abandon
from novacron.orchestration.frame.controller import Controller, report_error
from novacron.orchestration.frame.peers import Peers
from novacron.orchestration.host.inventory import Inventory
from novacron.vm.spec import Image
from novacron.vm.storage.drivers import pool_driver
from novacron.vm.storage.images import page_index
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools

log = logging.getLogger("novacron.orchestration")

POLL_INTERVAL_SECONDS = 10.0


class ImageIndexer:
    def __init__(self, inventory: Inventory, pools: Pools, peers: Peers) -> None:
        self._inventory = inventory
        self._pools = pools
        self._peers = peers
        self._seen: set[str] = set()
        """Ids of images that are indexed or failed to index; a failure is logged once."""
        self.controller = Controller(
            "index images",
            self._index_if_in_cluster,
            after=partial(trio.sleep, POLL_INTERVAL_SECONDS),
        )

    async def _index_if_in_cluster(self, key: str) -> float:
        if self._peers.all_nodes():
            await self.index_images()
        return POLL_INTERVAL_SECONDS

    async def index_images(self) -> None:
        """Build the missing page indexes, one at a time."""
        used = {disk.image for one in self._inventory.vms.values() for disk in one.disks}
        for image in list(self._inventory.images.values()):
            if image.kind == "disk" and image.id in used - self._seen:
                self._seen.add(image.id)
                try:
                    await self._build_page_index(self._pools.get(image.pool), image)
                except (NovaCronError, OSError) as exc:
                    log.warning(
                        "cannot index image %s, so migrating its VMs will send more data: %s",
                        image.name,
                        exc,
                    )
                    report_error(exc, f"index image {image.name}")

    async def _build_page_index(self, pool: Pool, image: Image) -> None:
        """Index an image's pages, so that migrations need not send RAM that matches them."""
        if not pool.capabilities.qcow2_files:
            return  # QEMU has no block node for the image below such a disk.
        if not await run_or_abandon(page_index.exists, pool, image):
            await page_index.build(pool_driver(self._pools, pool), image)
        if image.id not in self._inventory.images:
            # The image was deleted during indexing, which leaves this index behind.
            await page_index.remove_page_index(pool, image)
