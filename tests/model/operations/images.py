"""Importing and deleting images."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Self

from tests.model.disk_bytes import BLOCK_BYTES, content_of
from tests.model.model import Image, Model
from tests.model.mounts import NODES
from tests.model.nodes import Node
from tests.model.operations.operation import Choice, Operation, require

MOST_IMAGES = 4


@dataclass
class ImportImage(Operation):
    image: Image
    raw: bytes = field(repr=False)

    NEEDS_VM = False
    QUEUES = False

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        if len(choice.model.images) >= MOST_IMAGES:
            return None
        random = choice.random
        kind = random.choice(["disk", "disk", "iso"])
        blocks = [b"\0", b"\1CD001\1\0" if kind == "iso" else b"\0"]
        raw = b"".join(block.ljust(BLOCK_BYTES, b"\0") for block in blocks)
        raw += b"".join(random.randbytes(1) * BLOCK_BYTES for _ in range(4))
        image = Image(kind, random.choice(["local", "small", "shared"]), content_of(raw))
        return cls(random.choice(NODES), f"image{choice.number}", image, raw)

    def submit(self, node: Node) -> Any:
        query = f"name={self.name}&kind={self.image.kind}&pool={self.image.pool}"
        return node.call("PUT", f"images/upload?{query}", self.raw)

    def apply(self, model: Model) -> None:
        require(not model.is_unmounted(self.node, {self.image.pool}), "unmounted")
        model.images[self.node, self.name] = self.image
        model.known_images.add(self.image.content)

    def pools(self, model: Model) -> set[tuple[str, str]]:
        return {(self.node, self.image.pool)}


@dataclass
class DeleteImage(Operation):
    """Whether a disk stands on an image is the node's choice. If it deletes one that is needed, that disk
    cannot be read afterwards."""

    NEEDS_VM = False
    NEEDS_SPACE = False
    QUEUES = False

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        images = sorted(choice.model.images)
        return cls(*choice.random.choice(images)) if images else None

    def submit(self, node: Node) -> Any:
        return node.call("DELETE", f"images/{self.name}")

    def apply(self, model: Model) -> None:
        image = model.images.pop((self.node, self.name))
        require(not model.is_unmounted(self.node, {image.pool}), "unmounted")

    def excuse(self, model: Model) -> str:
        return "may be in use" if model.vms or model.deleted else ""
