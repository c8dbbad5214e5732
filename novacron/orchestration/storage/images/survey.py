"""Surveys the cluster's images: queries reachable nodes, and uses the records for the rest."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from pydantic import ValidationError

from novacron.cluster.state.errors import StateError
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.nodes.forwarder import Forwarder
from novacron.orchestration.storage.images.local import image_view
from novacron.orchestration.storage.images.locator import (
    Copy,
    ImageLocator,
    group_copies,
    resolve,
    unique_reference,
)
from novacron.orchestration.storage.images.records import IMAGES, STATE_TIMEOUT_SECONDS
from novacron.orchestration.storage.images.requests import ListImages
from novacron.orchestration.storage.images.uses import VM, ImageUses
from novacron.record import Record
from novacron.security import Principal
from novacron.tasks import conditions
from novacron.tasks.references import as_name
from novacron.vm.errors import VmNotFoundError, VmUnresponsiveError
from novacron.vm.spec import Image

if TYPE_CHECKING:
    from novacron import responses


class ImageUser(Record):
    name: str
    node: Node
    is_vm: bool = True
    recoverable: bool = False
    """Whether the user is a VM that its node has lost, so querying that node does not find it."""

    def __str__(self) -> str:
        return f"{self.name} ({'recoverable from ' * self.recoverable}{self.node.name})"


class ImageSurveyResult(Record):
    copies: Sequence[Copy]
    users: Mapping[str, set[ImageUser]]
    """By image id."""
    answered: set[str]
    """The ids of the other nodes that have listed their images."""

    def users_of_copies(self, copies: Sequence[Copy]) -> list[ImageUser]:
        """Return the VMs and other users that depend on any of these copies of an image."""
        return sorted({user for copy in copies for user in self.users.get(copy.image.id, ())})


class ImageSurvey:
    def __init__(
        self, inventory: Inventory, locator: ImageLocator, uses: ImageUses, forwarder: Forwarder
    ) -> None:
        self._inventory = inventory
        self._locator = locator
        self._uses = uses
        self.forwarder = forwarder

    async def collect(self, principal: Principal) -> ImageSurveyResult:
        """Query all nodes for their images and the images' users."""
        await self._locator.load()
        await self._locator.cluster.refresh()
        listed: dict[Node, list[Image]] = {}
        users: dict[str, set[ImageUser]] = {}
        anywhere = principal._replace(project="")
        for node, response in await self.forwarder.broadcast("image.list", ListImages(), anywhere):
            try:
                images = [Image.model_validate(one | {"file": ""}) for one in response["images"]]
            except ValidationError:
                continue  # A later release with a new kind of image.
            listed[node] = images
            for one in response["images"]:
                users.setdefault(one["id"], set()).update(
                    ImageUser(vm, node) for vm in one["used_by"]
                )
        known = {(node.id, image.id) for node, images in listed.items() for image in images}
        for key, use in self._uses.all_uses().items():
            user = ImageUser(use.user, Node(use.node, use.node_name), key.startswith(f"{VM}/"))
            for id in use.images:
                if not user.is_vm or (use.node, id) not in known:
                    users.setdefault(id, set()).add(user)
        answered = {node.id for node in listed}
        silent = self._locator.members() - answered - {self._locator.own.id}
        for uses, lost in (
            (self._uses.recoverable(), True),
            (self._uses.of_unreachable(silent), False),
        ):
            for use in uses:
                user = ImageUser(use.user, Node(use.node, use.node_name), recoverable=lost)
                for id in use.images:
                    users.setdefault(id, set()).add(user)
        return ImageSurveyResult(self._locator.copies(listed), users, answered)

    def group(self, reference: str, found: ImageSurveyResult) -> list[Copy]:
        """Return all copies of the image *reference*. Raises VmNotFoundError, VmInvalidError."""
        try:
            meant = resolve(reference, found.copies)
        except VmNotFoundError:
            # This node's record of a duplicate has a different name.
            names = {one.name.lower(): one.id for one in self._inventory.images.values()}
            if reference.lower() not in names:
                raise
            meant = resolve(names[reference.lower()], found.copies)
        return next(group for group in group_copies(found.copies) if meant[0] in group)

    async def locate(
        self, reference: str, principal: Principal
    ) -> tuple[ImageSurveyResult, list[Copy]]:
        """Survey the cluster, and return that with all copies of the image *reference*.

        Raises as :meth:`group`, or VmUnresponsiveError if a node that is down may have the image.
        """
        found = await self.collect(principal)
        try:
            return found, self.group(reference, found)
        except VmNotFoundError:
            if silent := self._locator.members() - found.answered - {self._locator.own.id}:
                await self._check_absent(reference, silent)
            raise

    async def _check_absent(self, reference: str, silent: set[str]) -> None:
        why = "one of those may have it"
        try:
            collections = await self._locator.cluster.loaded(STATE_TIMEOUT_SECONDS)
            await collections.fetch(IMAGES, within=STATE_TIMEOUT_SECONDS)
            resolve(reference, self._locator.last_known_copies(silent))
        except VmNotFoundError:
            return
        except StateError:
            why = "there is no quorum"
        names = [one.node.name for one in self._locator.neighbours() if one.node.id in silent]
        raise VmUnresponsiveError(
            f"cannot tell whether image {as_name(reference)} exists",
            why=f"no reachable node has the image; unreachable: {', '.join(names)}; {why}",
            remedy="try again; `novacron nodes` shows which nodes are up",
        )

    async def list_cluster_images(
        self, request: ListImages, principal: Principal
    ) -> responses.ClusterImageList:
        found = await self.collect(principal)
        return {
            "images": [
                self._image_group_as_json(group, found)
                for group in group_copies(found.copies)
                if request.kind in (None, group[0].image.kind)
                and request.sha256 in (None, group[0].image.sha256)
            ]
        }

    async def describe_image(self, reference: str, principal: Principal) -> responses.ClusterImage:
        found, copies = await self.locate(reference, principal)
        return self._image_group_as_json(copies, found)

    def _image_group_as_json(
        self, group: Sequence[Copy], found: ImageSurveyResult
    ) -> responses.ClusterImage:
        users, members = found.users_of_copies(group), self._locator.members()
        files: dict[str, responses.ImageCopy] = {}
        for copy in group:
            id, pool = copy.image.id, copy.image.pool
            file = files.setdefault(
                id, {"id": id, "pool": pool, "shared": copy.shared, "nodes": []}
            )
            if copy.node.id in members:
                file["nodes"] = sorted([*file["nodes"], copy.node.name])
        # A copy known only from a host report lacks the details.
        image = next((copy.image for copy in group if copy.image.pool), group[0].image)
        conditions.show("image", image)
        return {
            **image_view(image),
            "reference": unique_reference(group, found.copies),
            "nodes": sorted({name for file in files.values() for name in file["nodes"]}),
            "copies": list(files.values()),
            "used_by": sorted({user.name for user in users if user.is_vm}),
            "uses": [str(user) for user in users],
        }
