"""Gives a new image a name that no different image in the cluster has.

Without a quorum, a name is checked against the last known state and the reachable nodes. The
resulting duplicates, and those from older releases, remain addressable as ``NAME@NODE``.
"""

from __future__ import annotations

import contextlib
import logging
from collections import ChainMap
from collections.abc import AsyncIterator, Sequence
from itertools import count
from typing import TYPE_CHECKING

from novacron.cluster.state.errors import StateError
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.storage.images.locator import (
    COMMIT_ATTEMPTS,
    Copy,
    ImageLocator,
    Listed,
    concurrent_change_error,
)
from novacron.orchestration.storage.images.records import (
    IMAGE_NAMES,
    IMAGES,
    STATE_TIMEOUT_SECONDS,
    ImageContent,
    ImageName,
)
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Image

if TYPE_CHECKING:
    from novacron.cluster.collections.service import Collections

log = logging.getLogger("novacron.orchestration")


class ClusterImageNames:
    """Ensures that an image name refers to the same content throughout the cluster."""

    def __init__(self, inventory: Inventory, locator: ImageLocator) -> None:
        self._inventory = inventory
        self._locator = locator

    def check(self, name: str, pool: str) -> None:
        """Raise VmConflictError if an image imported on this node has this name."""
        for image in self._inventory.images.values():
            if image.name.lower() == name.lower() and not self._was_imported_elsewhere(image, pool):
                raise _name_taken_locally_error(image)

    async def check_unused(self, name: str) -> None:
        """Raise VmConflictError if any known image has this name, before a long copy is made."""
        await self._locator.load()
        for copy in self._locator.copies():
            if copy.image.name.lower() == name.lower():
                raise _name_taken_locally_error(copy.image)

    async def find_duplicate(self, image: Image) -> Image | None:
        """Return the identical image that another node imported into the same shared pool."""
        for known in list(self._inventory.images.values()):
            same = (known.name.lower(), known.sha256, known.kind) == (
                image.name.lower(),
                image.sha256,
                image.kind,
            )
            if (
                same
                and self._was_imported_elsewhere(known, image.pool)
                and await self._is_confirmed_ready(known)
            ):
                return known
        return None

    async def _is_confirmed_ready(self, image: Image) -> bool:
        """Return whether the cluster state confirms that *image* is not being deleted."""
        try:
            file = (await self._locator.read(image.sha256)).files.get(image.id)
        except StateError:
            return False
        return (
            file is not None
            and file.state == "ready"
            and not self._locator.is_held_for_deletion(image)
        )

    def _was_imported_elsewhere(self, image: Image, pool: str) -> bool:
        file = self._locator.file_record(image)
        return image.pool == pool and file is not None and file.importer != self._locator.own.name

    @contextlib.asynccontextmanager
    async def claimed(self, image: Image, *, exact: bool) -> AsyncIterator[Image]:
        """Reserve the image's name while the block stores it; unless *exact*, number a taken name."""
        collections = await self._locator.load()
        listed = await self._locator.query_hosts()
        try:
            for number in count(1):
                name = image.name if number == 1 else f"{image.name[:58]}-{number}"
                named = image.model_copy(update={"name": name})
                if conflict := self._local_conflict(named):
                    if exact:
                        raise conflict
                    continue
                self._locator.arriving[image.id] = named
                rivals, collections = await self._claim(collections, named, listed)
                if not rivals:
                    break
                if exact:
                    raise _name_taken_in_cluster_error(rivals)
            yield named
        finally:
            self._locator.arriving.pop(image.id, None)
            self._locator.mark_outdated(image.sha256)

    def _local_conflict(self, image: Image) -> VmConflictError | None:
        """Return an error if another local image has the name of *image*."""
        for known in (*self._inventory.images.values(), *self._locator.arriving.values()):
            if known.name.lower() == image.name.lower() and known.id != image.id:
                return _name_taken_locally_error(known)
        return None

    async def _claim(
        self, collections: Collections | None, image: Image, listed: Listed
    ) -> tuple[Sequence[Copy], Collections | None]:
        """Claim the image's name; return any conflicts, and *collections* if it has a quorum."""
        if collections is not None:
            try:
                return await self._commit_name_claim(collections, image, listed), collections
            except StateError as exc:
                log.warning("cannot reserve the image name %s in the cluster: %s", image.name, exc)
        return _conflicting_copies(image, self._locator.copies(listed, importing=True)), None

    async def _commit_name_claim(
        self, collections: Collections, image: Image, listed: Listed
    ) -> Sequence[Copy]:
        key, timeout_seconds = image.name.lower(), STATE_TIMEOUT_SECONDS
        for _ in range(COMMIT_ATTEMPTS):
            claim, claimed_at = await collections.read(IMAGE_NAMES, key, within=timeout_seconds)
            stored, stored_at = await collections.read(IMAGES, image.sha256, within=timeout_seconds)
            content = stored or ImageContent()
            view = collections.view(IMAGES)
            # Images that an upgrade has published have no record in the collection of names.
            hashes = {sha256 for sha256, one in view.items() if key in one.image_names()}
            hashes |= {claim.sha256} if claim else set()
            current = {one: await self._locator.read(one) for one in hashes - {image.sha256}}
            if current:
                # Query after reading the records: an import that finished since the last query is
                # "ready" there, and would count as deleted because its node did not list it.
                listed = await self._locator.query_hosts()
            contents = ChainMap({image.sha256: content}, current, dict(view))
            copies = self._locator.copies(listed, contents=contents, importing=True)
            if rivals := _conflicting_copies(image, copies):
                return rivals
            file = self._locator.new_file(image).with_fields(state="importing")
            content = content.model_copy(update={"files": content.files | {image.id: file}})
            if await collections.commit(
                [IMAGE_NAMES.expect(key, claimed_at), IMAGES.expect(image.sha256, stored_at)],
                [
                    IMAGE_NAMES.put(key, ImageName(sha256=image.sha256)),
                    IMAGES.put(image.sha256, content),
                ],
                within=timeout_seconds,
            ):
                return ()
        raise concurrent_change_error()


def _conflicting_copies(image: Image, copies: Sequence[Copy]) -> Sequence[Copy]:
    """Return the copies that have the name of *image*, unless one has the same content."""
    named = [
        copy
        for copy in copies
        if copy.image.name.lower() == image.name.lower() and copy.image.id != image.id
    ]
    return () if any(copy.image.sha256 == image.sha256 for copy in named) else named


def _name_taken_locally_error(image: Image) -> VmConflictError:
    return VmConflictError(
        f"image {image.name} already exists",
        remedy=f"choose another name with --name; `novacron image show {image.name}` shows the existing image",
    )


def _name_taken_in_cluster_error(rivals: Sequence[Copy]) -> VmConflictError:
    name, nodes = rivals[0].image.name, ", ".join(sorted({copy.node.name for copy in rivals}))
    return VmConflictError(
        f"image {name} already exists",
        why=f"an image with that name but different content is on {nodes}",
        remedy=f"choose another name with --name, or delete the existing image: novacron image delete {name}",
    )
