"""Constructs and runs the services for cluster-wide images."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from typing import Final

from novacron.cluster.state.errors import StateError
from novacron.errors import NovaCronError
from novacron.orchestration.frame.controller import Controller, report_error
from novacron.orchestration.frame.peers import Peers
from novacron.orchestration.frame.watches import watch_events, watch_signal
from novacron.orchestration.host import Host
from novacron.orchestration.host.inventory import images_of
from novacron.orchestration.nodes.forwarder import Forwarder
from novacron.orchestration.storage.images.deletion import ImageDeletion
from novacron.orchestration.storage.images.local import Images
from novacron.orchestration.storage.images.locator import ImageLocator
from novacron.orchestration.storage.images.reconciler import ImageReconciler
from novacron.orchestration.storage.images.records import IMAGES
from novacron.orchestration.storage.images.survey import ImageSurvey
from novacron.orchestration.storage.images.uses import ImageUses
from novacron.pacing.retry import RetryPolicy
from novacron.tasks.events import Event
from novacron.units import VmId

log = logging.getLogger("novacron.orchestration")

RETRY: Final = RetryPolicy(delay=1.0, max_delay=8.0)
MOUNTED_POOLS: Final = "pools"
"""The key for this node's record of its pools; every other key is the checksum of an image."""


class ClusterImages:
    def __init__(
        self,
        host: Host,
        local: Images,
        locator: ImageLocator,
        uses: ImageUses,
        forwarder: Forwarder,
        peers: Peers,
    ) -> None:
        self._inventory = host.inventory
        self.uses = uses
        self.locator = locator
        self.reconciler = ImageReconciler(host.inventory, host.pools, local, locator, uses)
        self.survey = ImageSurvey(host.inventory, locator, uses, forwarder)
        self.deletion = ImageDeletion(host, local, locator, self.reconciler, self.survey, peers)
        self.controller = Controller(
            "publish images",
            self._reconcile,
            keys=self._all_keys,
            watches=[
                locator.cluster.watch(IMAGES),
                watch_events(host.events, "vm,image", self._checksums_of),
                watch_signal(host.pools.wait_changed),
            ],
            after=locator.cluster.wait_synchronized,
            retry=RETRY,
            expected=(StateError,),
        )
        locator.on_outdated.append(self.controller.enqueue)

    def _all_keys(self) -> list[str]:
        local = (image.sha256 for image in self._inventory.images.values())
        return [*self.locator.cluster.view(IMAGES), *local, MOUNTED_POOLS]

    def _checksums_of(self, event: Event) -> Iterator[str]:
        """Yield the checksums of the images that an event about a VM or an image concerns."""
        images, absent = self._inventory.images, set[str | None]()
        if event.kind == "vm":
            # A VM that was taken over cancels the deletion of an image that was released here.
            if vm := self._inventory.vms.get(VmId(event.subject)):
                absent = {id for id in images_of(vm) if id and id not in images}
        elif image := images.get(event.subject):
            yield image.sha256
        else:
            absent = {event.subject}
        if absent:
            contents = self.locator.cluster.view(IMAGES).items()
            yield from (key for key, one in contents if not absent.isdisjoint(one.files))

    async def _reconcile(self, key: str) -> None:
        if key == MOUNTED_POOLS:
            # Only after every image, each of which enqueues this key again.
            if self.controller.pending() == {MOUNTED_POOLS}:
                self.reconciler.publish_mounted_pools()
            return
        try:
            await self.reconciler.reconcile(key)
        except StateError:
            raise
        except (NovaCronError, OSError) as exc:
            # The next change of the image or of a pool tries again.
            log.warning("cannot reconcile image %s: %s", key[:12], exc)
            report_error(exc, f"reconcile image {key[:12]}")
        self.controller.enqueue(MOUNTED_POOLS)

    def pool_nodes(self, pool_id: str | None) -> list[str]:
        """Return the names of the nodes, including this one, that mount the pool *pool_id*."""
        own = self.locator.own
        return sorted((self.locator.nodes_with_pool(pool_id or "") | {own.id: own.name}).values())
