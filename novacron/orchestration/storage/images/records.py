"""The collections of images, their names, their uses, and the pools of each node."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Literal

from pydantic import Field

from novacron.cluster.collections.collection import (
    BOOKKEEPING,
    Collection,
    Decision,
    Note,
    Restore,
    Saved,
    SharedRecord,
)
from novacron.vm.spec import Image

STATE_TIMEOUT_SECONDS: Final = 5.0
"""After this, operations that can work without a quorum continue without one."""


class ImageFile(SharedRecord):
    """One image file. All nodes that mount its shared pool record it under the same id."""

    image: Image
    importer: str
    """The name of the node that published it first."""
    nodes: dict[str, str]
    """Names, by id, of the nodes that record it or, during deletion, have not released it."""
    pool_id: str = ""
    """The identity of its pool if that is shared."""
    state: Literal["importing", "ready", "deleting"] = "ready"
    """An importing file only reserves its name."""

    def with_fields(self, **fields: object) -> ImageFile:
        return self.model_copy(update=fields)


class ImageContent(SharedRecord):
    """All files with one SHA-256, which is the key."""

    files: dict[str, ImageFile] = Field(default_factory=dict)
    """By image id."""

    def image_names(self) -> set[str]:
        return {file.image.name.lower() for file in self.files.values()}


FilesChange = Callable[[dict[str, ImageFile]], None]
"""Edits an image's file records in place; called again after a conflict."""


class ImageName(SharedRecord):
    """A claim on a lower-case image name; valid only while the content has a file so named."""

    sha256: str


class ImageUse(SharedRecord):
    """The images that one VM, replica or trash folder uses."""

    user: str
    """For messages: ``web``, ``the replica of web``."""
    node: str
    node_name: str
    images: tuple[str, ...]
    """Image ids."""


class MountedPool(SharedRecord):
    name: str
    id: str
    """The pool's identity; empty while it is new."""
    shared: bool


class NodePools(SharedRecord):
    """A node's pools, by node id. Missing if the node is older or has never had a quorum."""

    node_name: str
    pools: tuple[MountedPool, ...]


def _restore(restore: Restore, key: str, content: ImageContent) -> Decision:
    names = ", ".join(sorted(content.image_names()))
    return Decision(content, Note(f"the record of image {names}") if names else None)


IMAGES: Final = Collection("images", ImageContent, Saved(_restore))
IMAGE_NAMES: Final = Collection("image-names", ImageName, BOOKKEEPING)
IMAGE_USES: Final = Collection("image-uses", ImageUse, BOOKKEEPING)
POOLS: Final = Collection("pools", NodePools, BOOKKEEPING)
