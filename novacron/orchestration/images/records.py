"""The collections of images, their names, their uses, and the pools of each node."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Literal

from pydantic import Field

from novacron.cluster.collections.collection import Collection, SharedRecord
from novacron.vm.spec import Image

STATE_TIMEOUT_SECONDS: Final = 5.0
"""After this, work that is possible without a quorum continues without one."""


class ImageFile(SharedRecord):
    """One file. In a shared pool, all nodes that mount the pool have it on record under the same id."""

    image: Image
    importer: str
    """The name of the node that published it first."""
    nodes: dict[str, str]
    """The name of each node that has it on record, by id. While it is being deleted: of those that have
    not released it yet."""
    pool_id: str = ""
    """The identity of its pool if that is shared."""
    state: Literal["importing", "ready", "deleting"] = "ready"
    """While it is importing, it only reserves its name."""

    def changed(self, **fields: object) -> ImageFile:
        return self.model_copy(update=fields)


class ImageContent(SharedRecord):
    """All files with one SHA-256, which is the key."""

    files: dict[str, ImageFile] = Field(default_factory=dict)
    """By image id."""

    def names(self) -> set[str]:
        return {file.image.name.lower() for file in self.files.values()}


FilesChange = Callable[[dict[str, ImageFile]], None]
"""Edits the files of a content in place. It is called again after a conflict."""


class ImageName(SharedRecord):
    """Stored under the name in lower case, so that two imports of one name conflict in their commits. It
    counts only while its content has a file of that name."""

    sha256: str


class ImageUse(SharedRecord):
    """What one VM, replica or trash folder needs."""

    user: str
    """As a message names it: ``web``, ``the replica of web``."""
    node: str
    node_name: str
    images: tuple[str, ...]
    """Their ids."""


class MountedPool(SharedRecord):
    name: str
    id: str
    """Its identity; empty while it is new."""
    shared: bool


class NodePools(SharedRecord):
    """Stored under the node's id. A node without one has not published its images either: it runs an older
    release, or has never had a quorum."""

    node_name: str
    pools: tuple[MountedPool, ...]


IMAGES: Final = Collection("images", ImageContent)
IMAGE_NAMES: Final = Collection("image-names", ImageName)
IMAGE_USES: Final = Collection("image-uses", ImageUse)
POOLS: Final = Collection("pools", NodePools)
