"""Images that a machine starts from, brought from a node that has them."""

from __future__ import annotations

import secrets
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from typing import Final

import trio

from novacron.dwcp.amst.transfers.byte_streams import ByteStream
from novacron.orchestration.hosts.neighbours import Neighbours
from novacron.orchestration.hosts.status import HeldImage
from novacron.orchestration.peer_calls import PeerCall, PeerMessage
from novacron.orchestration.peers import Node, Peers
from novacron.orchestration.requests import CreateVm
from novacron.orchestration.tasks.queue import Tasks
from novacron.orchestration.tasks.record import check_done
from novacron.orchestration.vms.images import Images
from novacron.orchestration.vms.inventory import Inventory
from novacron.record import Record
from novacron.units import MIB
from novacron.vm.errors import VmNotFoundError, VmUnavailableError
from novacron.vm.spec import Image
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.images import image_file
from novacron.vm.storage.pools import LOCAL, Pools

UNOPENED: Final = 64
"""Streams that were asked for and not opened yet; past it the oldest is forgotten."""

PARTS: Final = {"image": "disk", "iso": "iso", "kernel": "boot", "initrd": "boot"}
"""Fields of a new machine that name an image, and its kind."""


class ImageRequest(PeerMessage):
    sha256: str


class ImageResponse(PeerMessage):
    service: str
    """The stream service that sends the image, once."""


SEND: Final = PeerCall("image.send", ImageRequest, ImageResponse)


class Source(Record):
    """An image on another node."""

    node: Node
    image: HeldImage


class ImageFetcher:
    def __init__(
        self,
        inventory: Inventory,
        pools: Pools,
        images: Images,
        tasks: Tasks,
        neighbours: Neighbours,
        peers: Peers,
    ) -> None:
        self._inventory = inventory
        self._pools = pools
        self._images = images
        self._tasks = tasks
        self._neighbours = neighbours
        self._peers = peers
        self._turns: defaultdict[str, trio.Lock] = defaultdict(trio.Lock)
        """By the image's hash: two machines that start from one image fetch it once."""
        self._unopened: list[str] = []
        SEND.serve(peers, self._answer)

    # --- Which there are -------------------------------------------------------------------------

    def needed(self, wanted: CreateVm) -> dict[str, HeldImage]:
        """The images that *wanted* starts from, by field: from here, or from another node as it was
        known last.

        Raises VmNotFoundError, VmInvalidError: there is no such image on any node.
        """
        found = {}
        for field, kind in PARTS.items():
            if reference := getattr(wanted, field):
                found[field] = self._find(reference, kind)
        return found

    def _find(self, reference: str, kind: str) -> HeldImage:
        try:
            image = self._inventory.image(reference, (kind,))
        except VmNotFoundError:
            if sources := self._sources(reference, kind):
                return sources[0].image
            raise
        return HeldImage(image.id, image.name, image.kind, image.sha256, image.file_bytes)

    def _sources(self, reference: str, kind: str) -> Sequence[Source]:
        """Nodes that have an image of that name, id or hash."""
        wanted = reference.lower()
        return [
            Source(one.node, image)
            for one in self._neighbours.known()
            if one.state == "answers" and one.host is not None
            for image in one.host.images
            if image.kind == kind and wanted in (image.name.lower(), image.id, image.sha256)
        ]

    async def missing(self, wanted: CreateVm) -> dict[str, Source]:
        """Images that this node has to fetch first, by the fields that name them. One that nobody has is left
        to whoever needs it."""
        lacking = {}
        for field, kind in PARTS.items():
            if reference := getattr(wanted, field):
                try:
                    self._inventory.image(reference, (kind,))
                except VmNotFoundError:
                    lacking[field] = (reference, kind)
        if lacking:
            await self._neighbours.look()
        found = {field: self._sources(*one) for field, one in lacking.items()}
        return {field: sources[0] for field, sources in found.items() if sources}

    # --- Fetching --------------------------------------------------------------------------------

    async def fetch(
        self, source: Source, caller: str, progress: Callable[..., None] = lambda *told: None
    ) -> None:
        """Raises NovaCronError: it could not be had."""
        image = source.image
        progress(f"waiting for the image {image.name}")
        async with self._turns[image.sha256]:
            if any(one.sha256 == image.sha256 for one in self._inventory.images.values()):
                return
            response = await SEND.call(
                self._peers, source.node.id, ImageRequest(sha256=image.sha256)
            )
            stream = await self._peers.open_stream(source.node.id, response.service)
            async with stream:
                task = await self._images.receive(
                    "",
                    image.kind,
                    image.sha256,
                    image.file_bytes,
                    LOCAL,
                    caller,
                    _chunks(progress, source, stream),
                    image.name,
                )
            check_done(await self._tasks.ended(task.id))

    # --- For other nodes ---------------------------------------------------------------------------

    async def _answer(self, node: str, request: ImageRequest) -> ImageResponse:
        wanted = request.sha256
        image = next((one for one in self._inventory.images.values() if one.sha256 == wanted), None)
        if image is None:
            raise VmNotFoundError("the image is not on this node any more")
        service = f"{SEND.method}.{secrets.token_hex(16)}"
        self._peers.serve_streams(service, partial(self._send, service, image))
        self._unopened.append(service)
        while len(self._unopened) > UNOPENED:
            self._peers.stop_streams(self._unopened.pop(0))
        return ImageResponse(service=service)

    async def _send(self, service: str, image: Image, stream: trio.abc.HalfCloseableStream) -> None:
        self._peers.stop_streams(service)
        if service in self._unopened:
            self._unopened.remove(service)
        async with driver_for(self._pools, image.pool).read_stored(image_file(image)) as chunks:
            async for data in chunks:
                await stream.send_all(data)
        await stream.send_eof()


async def _chunks(
    progress: Callable[..., None], source: Source, stream: ByteStream
) -> AsyncIterator[bytes]:
    name, size, done = source.image.name, source.image.file_bytes, 0
    while data := await stream.receive_some(MIB):
        done += len(data)
        progress(f"fetching {name} from {source.node.name}", done, size, "bytes")
        yield bytes(data)
    if done < size:
        raise VmUnavailableError(
            f"cannot fetch the image {name}",
            why=f"{source.node.name} sent {done} of {size} bytes",
            remedy="try again",
        )
