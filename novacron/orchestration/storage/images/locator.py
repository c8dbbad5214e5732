"""Locates the copies of each image in the cluster, and resolves image references."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.state.errors import StateUnavailableError
from novacron.cluster.state.store import Delete, Put
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.peers import Node, Peers
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.nodes.neighbours import Neighbour, Neighbours
from novacron.orchestration.storage.images.records import (
    IMAGE_NAMES,
    IMAGES,
    POOLS,
    STATE_TIMEOUT_SECONDS,
    FilesChange,
    ImageContent,
    ImageFile,
)
from novacron.record import Record
from novacron.tasks.references import as_name, best_matches, find
from novacron.vm.errors import VmInvalidError, VmNotFoundError
from novacron.vm.spec import Image
from novacron.vm.storage.images.names import content_reference
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools

if TYPE_CHECKING:
    from novacron.cluster.collections.service import Collections

COMMIT_ATTEMPTS: Final = 50
"""All nodes that mount a pool change the record of a new image at once, and one wins each round."""

Listed = Mapping[Node, Sequence[Image]]
"""The images that each node reports."""


class Copy(Record):
    """One node's copy of an image."""

    image: Image
    """Has the cluster-wide name; a node's own record may differ because of a duplicate."""
    node: Node
    importer: str
    shared: bool


class ImageLocator:
    """The cluster's images, read from the local replica of the state, so it needs no quorum.

    Attributes:
      arriving: The images that are about to be stored here, by id.
      held_until: By image id, when a deletion's hold expires, on Trio's clock.
      on_outdated: Called with the checksum of an image that needs reconciling.
    """

    def __init__(
        self,
        inventory: Inventory,
        pools: Pools,
        peers: Peers,
        neighbours: Neighbours,
        cluster: ClusterRecords,
    ) -> None:
        self._inventory = inventory
        self._pools = pools
        self._peers = peers
        self._neighbours = neighbours
        self.cluster = cluster
        self.own = neighbours.own
        self.arriving: dict[str, Image] = {}
        self.held_until: dict[str, float] = {}
        self.on_outdated: list[Callable[[str], None]] = []

    async def load(self) -> Collections | None:
        """Return the cluster's collections, waiting briefly if the cluster state is starting."""
        return await self.cluster.load(STATE_TIMEOUT_SECONDS)

    def mark_outdated(self, sha256: str) -> None:
        """Have the image with this checksum reconciled."""
        for notify in self.on_outdated:
            notify(sha256)

    def members(self) -> set[str]:
        """Return the ids of all cluster members, whether up or down."""
        return {self.own.id, *(node.id for node in self._peers.all_nodes())}

    def node_has_published_images(self, node_id: str) -> bool:
        return node_id in self.cluster.view(POOLS)

    def nodes_with_pool(self, pool_id: str) -> dict[str, str]:
        """Return the names, by id, of the members that mount the pool with this identity."""
        members = self.members()
        return {
            id: record.node_name
            for id, record in self.cluster.view(POOLS).items()
            if pool_id and id in members and any(pool.id == pool_id for pool in record.pools)
        }

    def shared_pool(self, pool_id: str) -> Pool | None:
        """Return the local shared pool with this identity, whatever its name."""
        for pool in self._pools.all():
            if pool_id and pool.shared and self._pools.status(pool).id == pool_id:
                return pool
        return None

    def pool_id(self, image: Image) -> str:
        """Return the identity of the pool of a local *image*, or empty if it is not shared."""
        pool = self._shared_pool_named(image.pool)
        return self._pools.status(pool).id if pool else ""

    def _shared_pool_named(self, name: str) -> Pool | None:
        return next((pool for pool in self._pools.all() if pool.name == name and pool.shared), None)

    def file_record(self, image: Image) -> ImageFile | None:
        """Return the cluster's record of an image's file, if any."""
        content = self.cluster.view(IMAGES).get(image.sha256)
        return content.files.get(image.id) if content else None

    def is_held_for_deletion(self, image: Image) -> bool:
        return self.held_until.get(image.id, float("-inf")) > trio.current_time()

    def neighbours(self) -> Sequence[Neighbour]:
        """Return the other nodes as last seen, with their host reports."""
        return self._neighbours.cached()

    async def query_hosts(self) -> Listed:
        """Query the reachable nodes for their images, including those not yet published."""
        return _reported_images(
            one for one in await self._neighbours.query_all() if one.state == "answers"
        )

    def copies(
        self,
        listed: Listed | None = None,
        *,
        contents: Mapping[str, ImageContent] | None = None,
        importing: bool = False,
    ) -> list[Copy]:
        """Return all image copies that are not being deleted, this node's first.

        *listed* overrides what those nodes have published, and *contents* the local replica of the
        collection. *importing* includes copies that are not stored yet.
        """
        contents = self.cluster.view(IMAGES) if contents is None else contents
        local = [*self._inventory.images.values(), *(self.arriving.values() if importing else ())]
        older = _reported_images(
            one for one in self.neighbours() if not self.node_has_published_images(one.node.id)
        )
        by_node = {self.own: local, **older, **(listed or {})}
        found: dict[tuple[str, str], Copy] = {}
        for node, images in by_node.items():
            for image in images:
                content = contents.get(image.sha256)
                file = content.files.get(image.id) if content else None
                if file is None:
                    shared = self._shared_pool_named(image.pool) is not None
                    found[image.id, node.id] = Copy(image, node, node.name, shared)
                elif file.state != "deleting":
                    named = file.image.model_copy(update={"pool": image.pool or file.image.pool})
                    found[image.id, node.id] = Copy(named, node, file.importer, bool(file.pool_id))
        members = self.members()
        silent = members - {node.id for node in by_node}
        for content in contents.values():
            for file in content.files.values():
                for id, name in file.nodes.items():
                    # A file in a shared pool outlives every node.
                    ready = file.state == "ready" and (id in silent or file.pool_id)
                    if ready or (importing and file.state == "importing" and id in members):
                        copy = Copy(file.image, Node(id, name), file.importer, bool(file.pool_id))
                        found.setdefault((file.image.id, id), copy)
        return list(found.values())

    def last_known_copies(self, nodes: Container[str]) -> list[Copy]:
        """Return what the *nodes* with these ids have published, begun to import, or reported."""
        reported = _reported_images(one for one in self.neighbours() if one.node.id in nodes)
        copies = (*self.copies(importing=True), *self.copies(reported))
        return [copy for copy in copies if copy.node.id in nodes]

    async def read(self, sha256: str) -> ImageContent:
        """Read the current record of an image from the cluster state. Raises StateError."""
        content, _ = await self._require_collections().read(
            IMAGES, sha256, within=STATE_TIMEOUT_SECONDS
        )
        return content or ImageContent()

    async def change(self, sha256: str, change: FilesChange) -> ImageContent:
        """Atomically edit an image's file records and release unused names. Raises StateError."""
        collections = self._require_collections()
        for _ in range(COMMIT_ATTEMPTS):
            stored, revision = await collections.read(IMAGES, sha256, within=STATE_TIMEOUT_SECONDS)
            old = stored or ImageContent()
            files = dict(old.files)
            change(files)
            new = old.model_copy(update={"files": files})
            if new == old:
                return new
            expected = [IMAGES.expect(sha256, revision)]
            changes: list[Put | Delete] = [
                IMAGES.put(sha256, new) if files else IMAGES.delete(sha256)
            ]
            for name in old.image_names() - new.image_names():
                claim, at = await collections.read(IMAGE_NAMES, name, within=STATE_TIMEOUT_SECONDS)
                if claim is not None and claim.sha256 == sha256:
                    expected.append(IMAGE_NAMES.expect(name, at))
                    changes.append(IMAGE_NAMES.delete(name))
            if await collections.commit(expected, changes, within=STATE_TIMEOUT_SECONDS):
                return new
        raise concurrent_change_error()

    def new_file(self, image: Image) -> ImageFile:
        """Build the cluster's file record for a local *image*."""
        nodes = {self.own.id: self.own.name}
        pool_id = self.pool_id(image)
        return ImageFile(image=image, importer=self.own.name, nodes=nodes, pool_id=pool_id)

    def _require_collections(self) -> Collections:
        """Return the cluster state's collections; raise while the node is still starting."""
        if (collections := self.cluster.started) is None:
            raise StateUnavailableError(
                "cannot access the cluster's image records", why="the node is starting"
            )
        return collections


def concurrent_change_error() -> StateUnavailableError:
    return StateUnavailableError(
        "cannot change the cluster's record of an image",
        why="too many concurrent changes by other nodes",
        remedy="try again",
    )


def _reported_images(neighbours: Iterable[Neighbour]) -> dict[Node, Sequence[Image]]:
    """Return the images in the host reports, which lack pool, file and format."""
    return {
        one.node: [
            Image.model_construct(
                **held._asdict(), pool="", file="", format="raw", size_bytes=0, created_at=0.0
            )
            for held in one.host.images
        ]
        for one in neighbours
        if one.host is not None
    }


def resolve(reference: str, copies: Sequence[Copy]) -> list[Copy]:
    """Return the copies of the image identified by a checksum, name, id or ``NAME@NODE``.

    Raises VmNotFoundError, VmInvalidError: no image matches, or several with different content.
    """
    key, at, node = reference.lower().partition("@")
    found = [copy for copy in copies if content_reference(copy.image) == as_name(key)] or [
        copy for copy in copies if copy.image.name.lower() == as_name(key)
    ]
    if not found:
        images = {copy.image.id: copy.image for copy in copies}
        image = find(key, images, lambda one: one.name, "image", "novacron image list")
        found = [copy for copy in copies if copy.image.id == image.id]
    choices = ", ".join(sorted({unique_reference(group, copies) for group in group_copies(found)}))
    if at:
        found = _on_node(node, found, {copy.node.id: copy.node.name for copy in copies})
        if not found:
            raise VmNotFoundError(
                f"there is no image {reference}", remedy=f"use one of: {choices}", missing="image"
            )
    if len({copy.image.sha256 for copy in found}) > 1:
        raise VmInvalidError(
            f"the image name {reference} is ambiguous",
            why="nodes have different images with that name",
            remedy=f"use one of: {choices}",
        )
    return found


def _on_node(node: str, copies: Sequence[Copy], node_names: Mapping[str, str]) -> list[Copy]:
    """Return the copies on *node*, preferring those it imported over shared-pool duplicates."""
    meant = best_matches(node, node_names)
    there = [copy for copy in copies if copy.node.id in meant]
    importers = {node, *(copy.node.name.lower() for copy in there)}
    return [copy for copy in copies if copy.importer.lower() in importers] or there


def group_copies(copies: Iterable[Copy]) -> list[list[Copy]]:
    """Group copies that have the same name, content and kind."""
    groups: dict[tuple[str, str, str], list[Copy]] = {}
    for copy in copies:
        key = (copy.image.name.lower(), copy.image.sha256, copy.image.kind)
        groups.setdefault(key, []).append(copy)
    return [groups[key] for key in sorted(groups)]


def unique_reference(group: Sequence[Copy], copies: Sequence[Copy]) -> str:
    """Return a reference that identifies the image *group* unambiguously among *copies*."""
    image = group[0].image
    rivals = {
        copy.importer
        for copy in copies
        if copy.image.name.lower() == image.name.lower() and copy.image.sha256 != image.sha256
    }
    if not rivals:
        return image.name
    importers = {copy.importer for copy in group} - rivals
    return f"{image.name}@{min(importers)}" if importers else image.id
