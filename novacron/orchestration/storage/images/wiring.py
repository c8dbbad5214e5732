"""Constructs the services for images, CD-ROM drives and imports."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.frame.containment import contained
from novacron.orchestration.frame.controller import BackgroundWork
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.storage.archive_imports import VmImports
from novacron.orchestration.storage.images.cdroms import Cdroms
from novacron.orchestration.storage.images.fetcher import ImageFetcher
from novacron.orchestration.storage.images.from_vms import VmTemplates
from novacron.orchestration.storage.images.local import FetchTask, Images
from novacron.orchestration.storage.images.locator import ImageLocator
from novacron.orchestration.storage.images.names import ClusterImageNames
from novacron.orchestration.storage.images.rebuilds import Rebuilds
from novacron.orchestration.storage.images.service import ClusterImages
from novacron.orchestration.storage.images.uses import ImageUses
from novacron.orchestration.storage.root_swaps import RootSwaps
from novacron.orchestration.vms.wiring import VmServices
from novacron.vm.spec import Image


class ImageServices(FeatureServices):
    def __init__(
        self, host: Host, context: NodeContext, vms: VmServices, nodes: NodeServices
    ) -> None:
        self._host = host
        peers, catalog_file = context.peers, context.vm_settings.image_catalog

        def other_users(image: Image) -> list[str]:
            return vms.replica_index.users(image) + vms.trash_store.image_users(image)

        locator = self.locator = ImageLocator(
            host.inventory, host.pools, peers, nodes.neighbours, context.cluster
        )
        names = ClusterImageNames(host.inventory, locator)
        self.images = Images(host, other_users, names, Path(catalog_file) if catalog_file else None)
        uses = ImageUses(host.inventory, vms.trash_store, vms.replica_index, locator, host.events)
        self.cluster = ClusterImages(host, self.images, locator, uses, nodes.forwarder, peers)
        self.fetcher = ImageFetcher(host, self.images, self.cluster, peers)
        self.cdroms = Cdroms(host, vms.overlays, self.fetcher)
        swaps = RootSwaps(host, vms.overlays, vms.trash_store)
        self.rebuilds = Rebuilds(host, vms.overlays, swaps, self.fetcher)
        self.templates = VmTemplates(host, vms.overlays, self.images, names)
        self.imports = VmImports(host, names, context.hooks)

    async def open(self) -> None:
        with contained("remove the credentials from stored image URLs"):
            if await self._host.tasks.rewrite(FetchTask.KIND, self.images.without_credentials):
                await self._host.records.erase_history()

    def background_work(self) -> Sequence[BackgroundWork]:
        return self.cluster.controller, self.cluster.uses.controller
