"""Importing and deleting images."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Self

from novacron.units import MIB
from tests.model.disk_bytes import Content
from tests.model.model import Image, Model
from tests.model.mounts import NODES
from tests.model.nodes import Node
from tests.model.operations.operation import Choice, Operation, require

MOST_IMAGES = 4


@dataclass
class ImportImage(Operation):
    image: Image

    NEEDS_VM = False
    QUEUES = False

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        if len(choice.model.images) >= MOST_IMAGES:
            return None
        random, content = choice.random, Content(MIB // 2)
        for index in random.sample(range(8), 3):
            content = content.written(index, random.randint(1, 255))
        kind = random.choice(["disk", "disk", "iso"])
        image = Image(kind, random.choice(["local", "small", "shared"]), content)
        return cls(random.choice(NODES), f"image{choice.number}", image)

    def submit(self, node: Node) -> Any:
        query = f"name={self.name}&kind={self.image.kind}&pool={self.image.pool}"
        return node.call("PUT", f"images/upload?{query}", self.image.content.raw())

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
