"""Images that VMs start from, which are validated before they become visible."""

from __future__ import annotations

from functools import partial
from importlib import import_module

import trio

from novacron.files.stored import new_id
from novacron.pacing import clock
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.spec import Image
from novacron.vm.storage.drivers import pool_driver
from novacron.vm.storage.images import trailer
from novacron.vm.storage.images.checksum import sha256_of, sha512_of
from novacron.vm.storage.images.formats import Kind
from novacron.vm.storage.images.incoming import Progress, Received, StepProgress
from novacron.vm.storage.images.inspection import inspect
from novacron.vm.storage.images.names import name_from_source
from novacron.vm.storage.images.sums import SHA256_DIGITS, read_checksum
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import INDEX_SUFFIX

SUFFIXES = {"qcow2": ".qcow2", "raw": ".raw"}


async def accept(
    pools: Pools,
    received: Received,
    *,
    name: str = "",
    kind: Kind | None = None,
    checksum: str = "",
    id: str = "",
    progress: StepProgress = lambda *_: None,
) -> Image:
    """Unpack, convert and validate a received file, and publish it in its pool as an image.

    The driver finds its files by *id*, so the caller can record the undo step first. *name*
    defaults to one derived from the file name. *checksum* is that of the received file; the
    image's SHA-256 is that of the stored one, by which nodes verify their copies.

    Raises:
      VmInvalidError: it is not an image, or its checksum differs. The file is removed.
      VmConflictError: a node restart has deleted the file.
    """
    pool = pools.get(received.pool)
    verifying = partial(progress, "verifying the image")
    try:
        if checksum:
            received = await _verify(received, read_checksum(checksum), verifying)
        # Its decompressors would slow every boot.
        await trio.to_thread.run_sync(import_module, f"{__package__}.preparation")
        from novacron.vm.storage.images import preparation

        if await trio.to_thread.run_sync(preparation.is_needed, received.path, kind):
            received = await preparation.prepare(pools, received, kind, progress)
        found = await inspect(received.path, name=received.name, kind=kind)
        if not received.sha256:
            received = received._replace(sha256=await sha256_of(received.path, verifying))
        image = Image(
            id=id or new_id(),
            name=name or name_from_source(received.source),
            kind=found.kind,
            pool=pool.name,
            file="",
            format=found.format,
            sha256=received.sha256,
            size_bytes=found.size_bytes,
            file_bytes=received.size_bytes,
            created_at=clock.wall(),
            source=received.source,
        )
        if found.format == "qcow2":
            hardware = await trio.to_thread.run_sync(trailer.read, received.path, received.name)
            image = image.model_copy(update=dict(hardware or ()))
        ending = SUFFIXES[found.format] if found.kind == "disk" else f".{found.kind}"
        image = image.model_copy(update={"file": image.id + ending})
        await pool_driver(pools, pool).publish(received.path, image_file(image), written=False)
    except FileNotFoundError:
        raise VmConflictError(
            f"cannot import {received.name}",
            why="the node restarted and discarded the upload",
            remedy="upload the file again",
        ) from None
    except BaseException:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(discard, received)
        raise
    return image


async def _verify(received: Received, expected: str, progress: Progress) -> Received:
    if len(expected) == SHA256_DIGITS:
        actual = received.sha256 or await sha256_of(received.path, progress)
        received = received._replace(sha256=actual)
    else:
        actual = await sha512_of(received.path, progress)
    if actual != expected:
        raise VmInvalidError(
            f"cannot import {received.name}",
            why=f"SHA-{4 * len(expected)} mismatch: got {actual}, expected {expected}",
            remedy="download the file again; if it still differs, verify the expected checksum",
        )
    return received


def discard(received: Received) -> None:
    """Delete a received file, if it still exists. Blocks."""
    received.path.unlink(missing_ok=True)


def image_file(image: Image) -> str:
    """Return the path of an image's file, relative to its pool."""
    return f"images/{image.file}"


def index_file(id: str) -> str:
    """Return the path of an image's page index, relative to its pool."""
    return f"images/{id}{INDEX_SUFFIX}"
