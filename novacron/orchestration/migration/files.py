"""Files that go from one node to the other as they are: images that a machine needs, and what its
snapshots stand on. They go before the machine does, while it runs on."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable
from functools import partial
from pathlib import Path

import trio

from novacron.component import JsonObject
from novacron.orchestration.migration import metrics
from novacron.orchestration.migration.adaptation import Adaptation
from novacron.orchestration.migration.offer import KeptFile, Offer
from novacron.orchestration.peers import Peers, answered, raised
from novacron.orchestration.tasks.queue import TaskContext, Tasks
from novacron.orchestration.tasks.record import check_done
from novacron.orchestration.vms.images import Images
from novacron.units import MIB
from novacron.vm.errors import VmError, VmNotFoundError, VmUnavailableError
from novacron.vm.spec import Image, Vm
from novacron.vm.storage import volumes
from novacron.vm.storage.images import image_file
from novacron.vm.storage.incoming import receive
from novacron.vm.storage.layers import Layer, backing_name, needed, read_layers
from novacron.vm.storage.pools import Pools, publish

LONGEST_HEAD = 4096


# --- The node that a machine leaves ----------------------------------------------------------------


async def read_kept(
    pools: Pools, machine: Vm, images: Iterable[Image]
) -> tuple[list[KeptFile], dict[str, str]]:
    """The files that the snapshots of *machine* need, lower layers first, and the backing layer of each
    disk."""
    if not machine.snapshots:
        return [], {}
    written = {
        Layer(disk.pool, disk.file): disk.id for disk in machine.disks if disk.kind == "disk"
    }
    below: dict[Layer, Layer | None] = {}
    for pool in {layer.pool for layer in needed(machine)}:
        below |= await read_layers(pools.get(pool), machine.id)
    by_file = {image_file(image): image.id for image in images}
    found: dict[Layer, KeptFile] = {}

    def add(layer: Layer) -> None:
        lower = below.get(layer)
        if lower is not None and lower not in found:
            add(lower)
        path = pools.get(layer.pool).place(layer.file)
        image = "" if lower else by_file.get(backing_name(path).removeprefix("../../"), "")
        size = path.stat().st_size
        found[layer] = KeptFile(layer.pool, layer.file, size, lower.file if lower else "", image)

    def look() -> list[KeptFile]:
        for layer in sorted(needed(machine) - written.keys()):
            if layer not in found:
                add(layer)
        memories = [one.memory for one in machine.snapshots if one.memory is not None]
        home = pools.get(machine.pool)
        return [
            *found.values(),
            *(KeptFile(machine.pool, one, home.place(one).stat().st_size) for one in memories),
        ]

    files = await trio.to_thread.run_sync(look)
    above = {id: lower.file for layer, id in written.items() if (lower := below.get(layer))}
    return files, above


def check_files(offer: Offer, answer: JsonObject, node: str) -> list[KeptFile]:
    """Those that the other node has to be sent. Raises VmUnavailableError: it would lose them."""
    if offer.files and "files" not in answer:
        raise VmUnavailableError(
            f"{offer.machine.name} cannot move with its snapshots",
            why=f"the release of {node} is older, and would lose them",
            remedy=f"upgrade {node}, or delete them: "
            f"novacron vm snapshots {offer.machine.name} --delete NAME",
        )
    wanted = {tuple(file) for file in answer.get("files", ())}
    return [file for file in offer.files if (file.pool, file.file) in wanted]


async def send_image(peers: Peers, node: str, move: str, pools: Pools, image: Image) -> None:
    path = pools.get(image.pool).place(image_file(image))
    await _send(peers, node, f"vm.image.{move}", image.id, path, lambda size: None)


async def send_kept(
    peers: Peers,
    node: str,
    move: str,
    pools: Pools,
    files: Iterable[KeptFile],
    running: TaskContext,
) -> None:
    files = list(files)
    total = sum(file.size_bytes for file in files)
    done = 0

    def tell(size: int) -> None:
        nonlocal done
        done += size
        running.progress("sending its snapshots", min(done, total), total, "bytes")

    for file in files:
        path = pools.get(file.pool).place(file.file)
        head = json.dumps([file.pool, file.file])
        await _send(peers, node, f"vm.file.{move}", head, path, tell)


async def _send(
    peers: Peers, node: str, service: str, head: str, path: Path, tell: Callable[[int], object]
) -> None:
    async with await peers.open_stream(node, service) as stream:
        await stream.send_all(f"{head}\n".encode())
        async with await trio.open_file(path, "rb") as file:
            while data := await file.read(MIB):
                await stream.send_all(data)
                metrics.BYTES.inc("files", by=len(data))
                tell(len(data))
        await stream.send_eof()
        said = bytearray()
        while some := await stream.receive_some(65536):
            said += some
    raised(json.loads(said))


# --- The node that it comes to ---------------------------------------------------------------------


class FileReceiver:
    """Takes the files of one move. Those of its snapshots wait beside their pool's machines until
    :meth:`place`; what has no place by then goes with :meth:`end`.

    Args:
      fit: what of this node takes the place of what the machine has there, as of now.
    """

    def __init__(
        self,
        peers: Peers,
        pools: Pools,
        images: Images,
        tasks: Tasks,
        offer: Offer,
        caller: str,
        fit: Callable[[], Adaptation],
    ) -> None:
        self._peers = peers
        self._pools = pools
        self._images = images
        self._tasks = tasks
        self._offer = offer
        self._caller = caller
        self._fit = fit
        self._files = {(file.pool, file.file): file for file in fit().files()}
        self._received: dict[tuple[str, str], Path] = {}
        self._services = {
            f"vm.image.{offer.move}": self._take_image,
            f"vm.file.{offer.move}": self._take_file,
        }
        for service, take in self._services.items():
            peers.serve_streams(service, partial(self._serve, take))

    async def end(self) -> None:
        for service in self._services:
            self._peers.stop_streams(service)
        for path in self._received.values():
            remove = partial(shutil.rmtree, path.parent, ignore_errors=True)
            await trio.to_thread.run_sync(remove)

    async def _serve(
        self,
        take: Callable[[str, AsyncIterator[bytes]], Awaitable[None]],
        stream: trio.abc.HalfCloseableStream,
    ) -> None:
        head = b""
        while b"\n" not in head and len(head) < LONGEST_HEAD:
            head += await stream.receive_some(LONGEST_HEAD) or b"\n"
        name, _, first = head.partition(b"\n")

        async def chunks() -> AsyncIterator[bytes]:
            yield first
            while data := await stream.receive_some(MIB):
                yield bytes(data)

        async def run(node: str, body: JsonObject) -> JsonObject:
            await take(name.decode(), chunks())
            return {}

        await stream.send_all(json.dumps(await answered(run, "", {})).encode())
        await stream.send_eof()

    async def _take_image(self, id: str, chunks: AsyncIterator[bytes]) -> None:
        image = next((one for one in self._offer.images if one.id == id), None)
        if image is None:
            raise VmNotFoundError("this image is not expected here")
        taken = await self._images.receive(
            "",
            image.kind,
            image.sha256,
            image.file_bytes,
            # Disks that stand on it are to come there.
            self._fit().pool(image.pool),
            self._caller,
            chunks,
            image.name,
        )
        check_done(await self._tasks.ended(taken.id))

    async def _take_file(self, name: str, chunks: AsyncIterator[bytes]) -> None:
        found = self._files.get(tuple(json.loads(name)))
        if found is None:
            raise VmNotFoundError("this file is not expected here")
        adaptation = self._fit()
        pool = self._pools.get(adaptation.pool(found.pool))
        what = f"a snapshot of {self._offer.machine.name}"
        came = await receive(self._pools, pool, chunks, what, size=found.size_bytes)
        place = pool.new_place()
        path = place / os.path.basename(found.file)

        def move() -> None:
            place.mkdir(0o700)
            came.path.rename(path)

        await trio.to_thread.run_sync(move)
        self._received[found.pool, found.file] = path
        if path.suffix == ".qcow2":
            image = adaptation.image(found.image)
            await volumes.restack(self._pools, pool, path, found.below, image)

    async def place(self, machine: Vm, shared: Collection[str]) -> None:
        """Give everything its place, and *machine*, as it is to be here, empty disks upon it. *shared*:
        pools where its files are already."""
        adaptation = self._fit()
        for key, file in self._files.items():
            path = self._received.get(key)
            if path is None:
                raise VmError(f"a file of {machine.name} did not come", why=file.file)
            pool = self._pools.get(adaptation.pool(file.pool))
            await trio.to_thread.run_sync(
                partial(publish, pool, path, file.file, written=path.suffix == ".qcow2")
            )
        for disk in machine.disks:
            below = self._offer.above.get(disk.id)
            if below and disk.pool not in shared:
                pool = self._pools.get(disk.pool)
                await volumes.new_layer(self._pools, pool, below, disk.file, disk.size_bytes)
