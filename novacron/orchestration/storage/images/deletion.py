"""Deletes an image throughout the cluster, unless some node uses it.

First every reachable node reports its uses or, with none, holds the image so that no VM is created
from it. Then the files are marked in the cluster state, and :mod:`.reconciler` releases them.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.state.errors import StateError, StateUnavailableError
from novacron.orchestration.frame.assumptions import Assumptions
from novacron.orchestration.frame.cluster_records import assumed
from novacron.orchestration.frame.peer_calls import Empty, PeerCall, PeerMessage, ask_each
from novacron.orchestration.frame.peers import Node, Peers
from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.host import Host
from novacron.orchestration.storage.images.local import ImageInUseError, Images
from novacron.orchestration.storage.images.locator import Copy, ImageLocator
from novacron.orchestration.storage.images.reconciler import ImageReconciler
from novacron.orchestration.storage.images.records import ImageFile
from novacron.orchestration.storage.images.requests import OfImage
from novacron.orchestration.storage.images.survey import ImageSurvey, ImageSurveyResult, ImageUser
from novacron.orchestration.storage.images.uses import REPLICA_USER, TRASH_USER
from novacron.security import Principal
from novacron.tasks import conditions
from novacron.vm.errors import VmNotFoundError, VmUnavailableError
from novacron.vm.spec import Image

if TYPE_CHECKING:
    from novacron import responses

HOLD_SECONDS: Final = 60.0
"""A hold expires, because the deleting node may fail."""
RESPONSE_TIMEOUT_SECONDS: Final = 8.0
DISCONNECTED_TIMEOUT_SECONDS: Final = 0.5
ONLY_TRASH: Final = "only the trash holds it"
"""The OpenTofu provider, which can purge those entries, reads these words."""
PURGE: Final = "wait until those entries expire, or use `novacron trash purge`"


class ImagesRequest(PeerMessage):
    images: tuple[Image, ...]
    """Files with the same content."""


class UsersResponse(PeerMessage):
    users: tuple[str, ...] = ()
    backing_users: tuple[str, ...] = ()
    """VMs on any node that use the image as a backing file in a shared pool."""


HOLD: Final = PeerCall("image.hold", ImagesRequest, UsersResponse)
RELEASE: Final = PeerCall("image.release", ImagesRequest, UsersResponse)


class ImageDeletion:
    def __init__(
        self,
        host: Host,
        local: Images,
        locator: ImageLocator,
        reconciler: ImageReconciler,
        survey: ImageSurvey,
        peers: Peers,
    ) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._local = local
        self._locator = locator
        self._reconciler = reconciler
        self._survey = survey
        self._forwarder = survey.forwarder
        self._peers = peers
        HOLD.serve(peers, self._hold_images_if_unused)
        RELEASE.serve(peers, self._release_hold_and_reconcile)

    async def delete_local(self, reference: str, principal: Principal) -> responses.Deleted:
        """Delete this node's copy of an image; in a shared pool, that deletes it for all nodes."""
        image = self._inventory.image(reference)
        conditions.check("image", image)  # From here on it is named by its id.
        file = self._locator.file_record(image)
        declared = image.pool not in self._pools.given_up and self._pools.get(image.pool).shared
        shared = declared or (file is not None and bool(file.pool_id))
        await self._locator.load()
        # Even while the cluster state is starting, other nodes may be using a shared file.
        alone = not (self._locator.cluster.is_starting and self._peers.all_nodes())
        if not shared or (self._locator.cluster.started is None and alone):
            return await self._local.delete(image.id)
        found = await self._survey.collect(principal)
        if copies := [copy for copy in found.copies if copy.image.id == image.id]:
            await self._delete_copies_if_unused(copies, found, principal)
        return {"deleted": image.id}

    async def delete_everywhere(self, reference: str, principal: Principal) -> responses.Deleted:
        """Delete an image on all nodes. Raises NovaCronError: unknown, in use, or no quorum."""
        found, copies = await self._survey.locate(reference, principal)
        conditions.check("image", copies[0].image)
        only_here = all(copy.node == self._locator.own and not copy.shared for copy in copies)
        if self._locator.cluster.started is None and not self._peers.all_nodes():
            return await self._local.delete(copies[0].image.id)
        try:
            await self._delete_copies_if_unused(copies, found, principal)
        except StateUnavailableError:
            if not only_here:
                raise
            await self._local.delete(copies[0].image.id)
        return {"deleted": copies[0].image.id}

    async def check_everywhere(self, reference: str, principal: Principal) -> None:
        """Raise if the image would be in use after the earlier steps of this dry run's sequence."""
        found, copies = await self._survey.locate(reference, principal)
        name, ids = copies[0].image.name, {copy.image.id for copy in copies}
        taken = assumed() or Assumptions()
        trash = [f"the trash of {vm}" for vm, held in taken.trashed_images.items() if held & ids]
        users = [vm for vm, held in taken.images.items() if held & ids]
        for user in found.users_of_copies(copies):
            if user.name.startswith(TRASH_USER):
                trash.append(str(user))
            elif user.name.removeprefix(REPLICA_USER) not in taken.images:
                users.append(str(user))
        if users or trash:
            error = ImageInUseError.from_users(name, sorted(users) + sorted(trash))
            raise error if users else ImageInUseError(error.what, why=ONLY_TRASH, remedy=PURGE)

    async def _delete_copies_if_unused(
        self, copies: Sequence[Copy], found: ImageSurveyResult, principal: Principal
    ) -> None:
        image, own = copies[0].image, self._locator.own
        for copy in copies:
            here = self._inventory.images.get(copy.image.id) if copy.node == own else None
            if here and here.pool not in self._pools.given_up:
                await self._pools.check(self._pools.get(here.pool))
        try:
            await self._locator.read(image.sha256)
        except StateError as exc:
            raise StateUnavailableError(
                f"cannot delete image {image.name} from the cluster",
                why=f"a cluster-wide deletion needs a quorum: {exc}",
                remedy="retry later, or use --node NODE to delete one node's copy outside shared pools",
            ) from exc
        request = ImagesRequest(images=tuple({one.image.id: one.image for one in copies}.values()))
        nodes = [own, *self._peers.all_nodes()]
        held: dict[Node, UsersResponse] = {}
        try:
            held = await self._call_each(HOLD, nodes, request)
            silent = [node for node in nodes[1:] if node not in held]
            older = [
                node for node in silent if not self._locator.node_has_published_images(node.id)
            ]
            responded = {node.id for node in held}
            users = [
                user
                for user in found.users_of_copies(copies)
                if user.recoverable or user.node.id not in responded
            ]
            for node in older:
                users += await self._users_on_old_node(node, copies, found, principal)
            _check_image_unused(image, held, users)
            for copy in copies:
                if copy.node in older:
                    await self._delete_on_older_release(copy, principal)
            marked = [copy for copy in copies if copy.node not in older]
            await self._locator.change(image.sha256, partial(self._mark_deleting, marked))
        finally:
            with trio.CancelScope(shield=True):
                released = await self._call_each(RELEASE, list(held), request)
        _check_image_unused(image, released, ())

    def _mark_deleting(self, copies: Sequence[Copy], files: dict[str, ImageFile]) -> None:
        for image, node, importer, _ in copies:
            file = files.get(image.id) or ImageFile(image=image, importer=importer, nodes={})
            # A node that mounts the pool may have adopted it without a quorum.
            nodes = file.nodes | {node.id: node.name} | self._locator.nodes_with_pool(file.pool_id)
            files[image.id] = file.with_fields(state="deleting", nodes=nodes)

    async def _call_each(
        self,
        call: PeerCall[ImagesRequest, UsersResponse],
        nodes: Sequence[Node],
        request: ImagesRequest,
    ) -> dict[Node, UsersResponse]:
        """Call all *nodes* concurrently, and return the responses of those that respond."""
        seen = self._peers.round_trips()
        serve = self._hold_images_if_unused if call is HOLD else self._release_hold_and_reconcile

        async def call_node(node: Node) -> UsersResponse | None:
            if node == self._locator.own:
                return await serve(node.id, request)
            seconds = RESPONSE_TIMEOUT_SECONDS if node.id in seen else DISCONNECTED_TIMEOUT_SECONDS
            with trio.move_on_after(seconds):
                return await call.call(self._peers, node.id, request)
            return None

        responses, _ = await ask_each(nodes, call_node)
        return {node: response for node, response in responses.items() if response is not None}

    async def _users_on_old_node(
        self, node: Node, copies: Sequence[Copy], found: ImageSurveyResult, principal: Principal
    ) -> list[ImageUser]:
        """Return an older node's VMs that use a shared image, whose record it may lack."""
        shared = {copy.image.id for copy in copies if copy.shared}
        if not shared and all(copy.node != node for copy in copies):
            return []
        if node.id not in found.answered:
            raise VmUnavailableError(
                f"cannot delete image {copies[0].image.name}",
                why=f"{node.name} is unreachable, and has not published which images it uses",
                remedy=f"start that node, or remove it: novacron node remove {node.name}",
            )
        users = []
        listing = (
            await self._forwarder.forward(node, "vm.list", Empty(), principal, only_reads=True)
            if shared
            else {}
        )
        for listed in listing.get("vms", ()):
            with contextlib.suppress(VmNotFoundError):
                vm = await self._forwarder.forward(
                    node, "vm.read", OfVm(vm=listed["id"]), principal, only_reads=True
                )
                if shared & {vm["kernel"], vm["initrd"], *(disk["image"] for disk in vm["disks"])}:
                    users.append(ImageUser(vm["name"], node))
        return users

    async def _delete_on_older_release(self, copy: Copy, principal: Principal) -> None:
        with contextlib.suppress(VmNotFoundError):
            request = OfImage(image=copy.image.id)
            await self._forwarder.forward(copy.node, "image.delete", request, principal)

    async def _hold_images_if_unused(self, node: str, request: ImagesRequest) -> UsersResponse:
        images = [self._inventory.images.get(image.id, image) for image in request.images]
        users = [user for image in images for user in await self._local.users(image)]
        if users:
            return UsersResponse(users=tuple(users))
        for image in images:
            self._locator.held_until[image.id] = trio.current_time() + HOLD_SECONDS
        here = [one for one in images if one.id in self._inventory.images]
        backing = [user for image in here for user in await self._local.backing_users(image)]
        return UsersResponse(backing_users=tuple(backing))

    async def _release_hold_and_reconcile(self, node: str, request: ImagesRequest) -> UsersResponse:
        """Apply the cluster's record of an image locally, then end its hold for deletion."""
        try:
            users = await self._reconciler.reconcile(request.images[0].sha256, fresh=True)
        finally:
            for image in request.images:
                self._locator.held_until.pop(image.id, None)
        return UsersResponse(users=tuple(users))


def _check_image_unused(
    image: Image, responses: dict[Node, UsersResponse], others: Sequence[ImageUser]
) -> None:
    users = {
        *others,
        *(ImageUser(name, node) for node, one in responses.items() for name in one.users),
    }
    backing = {user for response in responses.values() for user in response.backing_users}
    if users or backing:
        raise ImageInUseError.from_users(image.name, sorted(map(str, users)) or sorted(backing))
