"""Constructs and runs the services for cluster-wide images."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from novacron.orchestration.host import Host
from novacron.orchestration.host.inventory import images_of
from novacron.orchestration.images.catalog import ImageCatalog
from novacron.orchestration.images.deletion import ImageDeletion
from novacron.orchestration.images.local import Images
from novacron.orchestration.images.reconciler import ImageReconciler
from novacron.orchestration.images.records import IMAGES
from novacron.orchestration.images.survey import ImageSurvey
from novacron.orchestration.images.uses import VM, ImageUses
from novacron.orchestration.nodes.forwarder import Forwarder
from novacron.orchestration.peers import Peers

if TYPE_CHECKING:
    from novacron.cluster.state.component import StateComponent


class ClusterImages:
    def __init__(
        self,
        host: Host,
        local: Images,
        catalog: ImageCatalog,
        uses: ImageUses,
        forwarder: Forwarder,
        peers: Peers,
    ) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._events = host.events
        self._uses = uses
        self.catalog = catalog
        self.reconciler = ImageReconciler(host.inventory, host.pools, local, catalog, uses)
        self.survey = ImageSurvey(host.inventory, catalog, uses, forwarder)
        self.deletion = ImageDeletion(host, local, catalog, self.reconciler, self.survey, peers)

    async def run(self, state: StateComponent | None) -> None:
        """Keep this node's images and their uses synchronised with the cluster state."""
        if state is None:
            return
        collections = await self.catalog.connect(state)
        position = self._events.number - 1
        self._uses.start_publishing(collections)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.reconciler.run, collections)
                nursery.start_soon(self._publish_changes_on_events, position)
                while True:
                    await self._pools.wait_changed()
                    self.catalog.mark_all_outdated()
        finally:
            self._uses.stop_publishing(collections)

    async def _publish_changes_on_events(self, position: int) -> None:
        while True:
            await self._events.wait_after(position)
            if self._events.lost(position):
                self._uses.publish_all()
                self.catalog.mark_all_outdated()
            for event in self._events.since(position, "vm,image", None):
                if event.kind == "vm":
                    self._uses.changed(VM, event.subject)
                    # A VM that was taken over cancels the deletion of an image that was released here.
                    if vm := self._inventory.vms.get(event.subject):
                        for id in filter(None, images_of(vm)):
                            if id not in self._inventory.images:
                                self._mark_image_outdated(id)
                elif image := self._inventory.images.get(event.subject):
                    self.catalog.mark_outdated(image.sha256)
                else:
                    self._mark_image_outdated(event.subject)
            position = self._events.number - 1

    def _mark_image_outdated(self, image_id: str) -> None:
        contents = self.catalog.view(IMAGES).items()
        self.catalog.mark_outdated(*(key for key, one in contents if image_id in one.files))

    def pool_nodes(self, pool_id: str | None) -> list[str]:
        """Return the names of the nodes, including this one, that mount the pool *pool_id*."""
        own = self.catalog.own
        return sorted((self.catalog.nodes_with_pool(pool_id or "") | {own.id: own.name}).values())
