"""Fetches the images that a VM needs from other nodes, or from their publishers."""

from __future__ import annotations

import contextlib
import secrets
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import BinaryIO, Final, TypeVar

import trio

from novacron.cluster.state.errors import StateError
from novacron.dwcp.amst.transfers.byte_streams import ByteStream
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage
from novacron.orchestration.frame.peers import Node, Peers
from novacron.orchestration.frame.requests import CreateVm
from novacron.orchestration.host import Host
from novacron.orchestration.nodes.status import HeldImage
from novacron.orchestration.storage.images.local import Images
from novacron.orchestration.storage.images.locator import Copy, Listed, resolve
from novacron.orchestration.storage.images.requests import ImportImage
from novacron.orchestration.storage.images.service import ClusterImages
from novacron.parsing.project_names import project_of, short_name
from novacron.record import Record
from novacron.tasks.children import run_child
from novacron.tasks.record import check_done
from novacron.vm.errors import VmConflictError, VmNotFoundError, VmUnavailableError
from novacron.vm.spec import Image
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.images import extents, file_streams
from novacron.vm.storage.images.file_streams import PeerFile
from novacron.vm.storage.images.names import content_reference, is_catalog_name, stored_name
from novacron.vm.storage.images.store import image_file
from novacron.vm.storage.pool import LOCAL

MAX_UNOPENED_STREAMS: Final = 64

IMAGE_FIELDS: Final = {"image": "disk", "iso": "iso", "kernel": "boot", "initrd": "boot"}
"""The image kind for each field of a new VM that names an image."""


ImageKey = tuple[str, str]
"""An image's reference and kind."""
_Request = TypeVar("_Request", bound=CreateVm)


def _named_images(request: CreateVm) -> list[ImageKey]:
    named = [(getattr(request, field), kind) for field, kind in IMAGE_FIELDS.items()]
    stored = [key for key in named if key[0] and not is_catalog_name(key[0])]
    return stored + [(one, "iso") for one in request.extra_isos]


def with_references(request: _Request, new: Mapping[ImageKey, str]) -> _Request:
    """Return *request* with a *new* reference for each of its images."""
    changes: dict[str, object] = {
        field: new[old, kind]
        for field, kind in IMAGE_FIELDS.items()
        if (old := getattr(request, field)) and not is_catalog_name(old)
    }
    if request.extra_isos:
        changes["extra_isos"] = tuple(new[old, "iso"] for old in request.extra_isos)
    return request.model_copy(update=changes)


class ImageRequest(PeerMessage):
    sha256: str
    takes_extents: bool = False


class ImageResponse(PeerMessage):
    service: str
    data_bytes: int | None = None
    """The total length of the extents that follow; None if the file is sent whole."""


SEND: Final = PeerCall("image.send", ImageRequest, ImageResponse)


class Source(Record):
    """An image on another node."""

    node: Node
    image: HeldImage


class LocatedImages(Record):
    """Where this node gets the images of a VM."""

    references: Mapping[ImageKey, str]
    """An image's id if it is here or in a shared pool, and otherwise its content reference."""
    shared_images: Sequence[Image]
    """Those in shared pools, which need :meth:`ImageFetcher.register` but no copy."""
    sources: Sequence[Source]
    """Those that need :meth:`ImageFetcher.fetch`."""


class ImageFetcher:
    def __init__(
        self, host: Host, images: Images, cluster_images: ClusterImages, peers: Peers
    ) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._images = images
        self._tasks = host.tasks
        self._locator = cluster_images.locator
        self._reconciler = cluster_images.reconciler
        self._peers = peers
        self._locks: defaultdict[str, trio.Lock] = defaultdict(trio.Lock)
        """By image hash or name, so that two VMs with the same image fetch it once."""
        self._unopened: list[str] = []
        SEND.serve(peers, self._offer_image_stream)

    async def resolve_catalog_name(self, request: CreateVm) -> CreateVm:
        """Replace a catalog name with its image, if the cluster has it. Raises VmNotFoundError."""
        if not request.image or not is_catalog_name(request.image):
            return request
        try:
            await self._find_image_copies(stored_name(request.image), "disk")
        except VmNotFoundError:
            await self._images.find_published(short_name(request.image))
            return request
        return request.model_copy(update={"image": stored_name(request.image)})

    async def download_published(
        self, request: CreateVm, caller: str, progress: Callable[..., None]
    ) -> CreateVm:
        """Download a new VM's image from the catalog, unless another task has. Raises VmError."""
        name = request.image or ""
        progress(f"waiting for image {name}")
        async with self._locks[stored_name(name)]:
            if is_catalog_name((await self.resolve_catalog_name(request)).image):
                wanted = ImportImage(
                    url=short_name(name), name=stored_name(name), kind="disk", pool=request.pool
                )
                task = await self._images.fetch(wanted, caller)
                check_done(await run_child(self._tasks, task, progress=progress))
        return request.model_copy(update={"image": stored_name(name)})

    async def required_images(self, request: CreateVm) -> dict[ImageKey, HeldImage]:
        """Return the images of a new VM. Raises VmNotFoundError, VmInvalidError."""
        images = await self.records(request)
        return {key: _image_report_entry(image) for key, image in images.items()}

    async def records(self, request: CreateVm) -> dict[ImageKey, Image]:
        """Like :meth:`required_images`, as whichever node has them records them."""
        return {
            key: (await self._find_image_copies(*key))[0].image for key in _named_images(request)
        }

    async def with_image_defaults(self, request: CreateVm) -> CreateVm:
        """Fill in the hardware of a new VM's image, if it has any. Raises VmError.

        Without a quorum, only a node that has the image may know that hardware.
        """
        if not request.image or is_catalog_name(request.image):
            return request
        images = [copy.image for copy in await self._find_image_copies(request.image, "disk")]
        if not any(image.pool for image in images):  # Host reports are ahead of the local replica.
            with contextlib.suppress(StateError):
                files = (await self._locator.read(images[0].sha256)).files
                images += [file.image for file in files.values()]
        defaults = next(filter(None, (image.defaults for image in images)), None)
        return request.with_defaults(defaults) if defaults else request

    async def root_disk_bytes(self, request: CreateVm) -> int:
        """Return the size of the disk in a new VM's image; 0 without one, or if it is unknown yet."""
        if not request.image or is_catalog_name(request.image):
            return 0
        copies = await self._find_image_copies(request.image, "disk")
        return max(copy.image.size_bytes for copy in copies)

    async def _find_image_copies(self, reference: str, kind: str) -> Sequence[Copy]:
        try:
            return resolve(reference, self._image_copies_of_kind(kind))
        except VmNotFoundError:
            await self._locator.load()
        # It may not be published yet.
        copies = self._image_copies_of_kind(kind, await self._locator.query_hosts())
        try:
            return resolve(reference, copies)
        except VmNotFoundError as unknown:
            try:
                # It is of another kind, or this node's record of a duplicate has a name of its own.
                image = self._inventory.image(reference, (kind,))
            except VmNotFoundError:
                raise unknown from None
        return resolve(image.id, copies)

    def _image_copies_of_kind(self, kind: str, listed: Listed | None = None) -> list[Copy]:
        return [copy for copy in self._locator.copies(listed) if copy.image.kind == kind]

    async def locate(self, request: CreateVm) -> LocatedImages:
        """Find the images of a new VM, and change nothing.

        Raises VmError if an image is unknown, ambiguous, being deleted or unreachable.
        """
        return await self._locate(_named_images(request), request.pool)

    async def locate_image(self, reference: str, kind: str, pool: str) -> tuple[str, Source | None]:
        """Find one image for a VM in *pool* as :meth:`locate` does, and register it if shared."""
        located = await self._locate([(reference, kind)], pool)
        await self.register(located.shared_images)
        return located.references[reference, kind], next(iter(located.sources), None)

    async def describe_image(self, reference: str, kind: str, pool: str) -> Image:
        """Return the record that :meth:`locate_image` leads to, and change nothing."""
        located = await self._locate([(reference, kind)], pool)
        known = {image.id: image for image in located.shared_images} | {**self._inventory.images}
        if image := known.get(located.references[reference, kind]):
            return image
        copy = (await self._find_image_copies(reference, kind))[0]
        return copy.image.model_copy(update={"pool": LOCAL})

    async def register(self, shared_images: Iterable[Image]) -> None:
        """Add images that were located in shared pools to this node's inventory."""
        for image in shared_images:
            await self._reconciler.use_in_place(image.sha256, image.id)

    async def _locate(self, keys: Iterable[ImageKey], pool: str) -> LocatedImages:
        references: dict[ImageKey, str] = {}
        shared: dict[str, Image] = {}
        sources: dict[ImageKey, Source] = {}
        for key in keys:
            copies = await self._find_image_copies(*key)
            shared |= {image.id: image for image in await self._unregistered_copies(copies)}
            if image := self._best_local_copy(copies, shared, pool):
                references[key] = image.id
            else:
                references[key] = content_reference(copies[0].image)
                sources[key] = await self._find_node_with_image(copies[0].image)
        return LocatedImages(references, (*shared.values(),), (*sources.values(),))

    async def _unregistered_copies(self, copies: Sequence[Copy]) -> list[Image]:
        """Return the *copies* that this node lacks, but can use in a shared pool."""
        meant, known = copies[0].image, self._inventory.images
        ids = {copy.image.id for copy in copies}
        if any(self._locator.is_held_for_deletion(copy.image) for copy in copies):
            raise VmConflictError(
                f"cannot use image {meant.name}",
                why="the image is being deleted",
                remedy="choose another image from `novacron image list`",
            )
        if not (ids.isdisjoint(known) or any(copy.shared for copy in copies)):
            return []
        found = [
            await self._reconciler.find_in_place(meant.sha256, id) for id in ids - known.keys()
        ]
        return [image for image in found if image is not None]

    def _best_local_copy(
        self, copies: Sequence[Copy], shared: Mapping[str, Image], pool: str
    ) -> Image | None:
        meant, ids = copies[0].image, {copy.image.id for copy in copies}
        same = [
            image
            for image in (*self._inventory.images.values(), *shared.values())
            if (content_reference(image), image.kind) == (content_reference(meant), meant.kind)
        ]
        absent = {one.id for one in same if self._pools.absence_error([one.pool])}
        # In the VM's pool it backs a thin clone, and in any shared pool it survives this node.
        return min(
            same,
            key=lambda one: (
                one.id in absent,
                one.id not in ids,
                one.pool != pool,
                not self._locator.pool_id(one),
            ),
            default=None,
        )

    async def _find_node_with_image(self, image: Image) -> Source:
        for node, images in (await self._locator.query_hosts()).items():
            for one in images:
                if (one.sha256, one.kind) == (image.sha256, image.kind):
                    return Source(node, _image_report_entry(one)._replace(name=image.name))
        nodes = {
            copy.node.name
            for copy in self._image_copies_of_kind(image.kind)
            if copy.image.id == image.id
        }
        raise VmUnavailableError(
            f"cannot fetch image {image.name}",
            why=f"no node with the image is reachable ({', '.join(sorted(nodes))})",
            remedy="start one of those nodes, mount the image's shared pool here, or import the image here",
        )

    async def fetch(
        self, source: Source, caller: str, progress: Callable[..., None] = lambda *told: None
    ) -> None:
        """Fetch an image from another node, unless it is already here. Raises NovaCronError."""
        image = source.image
        progress(f"waiting for image {image.name}")
        async with self._locks[image.sha256]:
            await self._reconciler.use_in_place(image.sha256, image.id)
            if content_reference(image) in map(content_reference, self._inventory.images.values()):
                return
            response = await SEND.call(
                self._peers, source.node.id, ImageRequest(sha256=image.sha256, takes_extents=True)
            )
            step = f"fetching {image.name} from {source.node.name}"
            done_bytes, total_bytes = 0, response.data_bytes or image.file_bytes

            def report(count: int) -> None:
                nonlocal done_bytes
                done_bytes += count
                progress(step, done_bytes, total_bytes, "bytes")

            report(0)
            stream = await self._peers.open_stream(source.node.id, response.service)
            async with stream:
                task = await self._images.receive(
                    "",
                    image.kind,
                    image.sha256,
                    image.file_bytes,
                    LOCAL,
                    caller,
                    PeerFile(stream, f"image {image.name}", response.data_bytes, report),
                    short_name(image.name),
                    project_of(image.name),
                    is_copy=True,
                )
            check_done(await self._tasks.wait_ended(task.id))

    async def _offer_image_stream(self, node: str, request: ImageRequest) -> ImageResponse:
        sha256 = request.sha256
        image = next((one for one in self._inventory.images.values() if one.sha256 == sha256), None)
        if image is None or self._locator.is_held_for_deletion(image):
            raise VmNotFoundError("the image is no longer on this node", missing="image")
        data = None
        if request.takes_extents:
            with await self._open_image(image) as file:
                data = await file_streams.find_data(file)
        service = f"{SEND.method}.{secrets.token_hex(16)}"
        self._peers.serve_streams(
            service, partial(self._stream_image, service, image, data), compress=True
        )
        self._unopened.append(service)
        while len(self._unopened) > MAX_UNOPENED_STREAMS:
            self._peers.stop_serving_streams(self._unopened.pop(0))
        return ImageResponse(
            service=service, data_bytes=None if data is None else extents.total_bytes(data)
        )

    async def _open_image(self, image: Image) -> BinaryIO:
        return await driver_for(self._pools, image.pool).open_file(image_file(image))

    async def _stream_image(
        self, service: str, image: Image, data: Sequence[extents.Extent] | None, stream: ByteStream
    ) -> None:
        self._peers.stop_serving_streams(service)
        if service in self._unopened:
            self._unopened.remove(service)
        stream.yield_to_migrations()
        with await self._open_image(image) as file:
            await file_streams.send(stream, file, data)
        await stream.send_eof()


def _image_report_entry(image: Image) -> HeldImage:
    """Summarise a local image for the list of images that this node reports to peers."""
    return HeldImage(image.id, image.name, image.kind, image.sha256, image.file_bytes)
