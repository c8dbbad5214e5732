"""Turns a file as its vendor ships it into one that a pool stores: unpacked, and converted."""

from __future__ import annotations

import contextlib
import io
import itertools
import posixpath
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

import trio

from novacron.pacing import clock
from novacron.system.system_calls import start_writeback
from novacron.vm.errors import VmInvalidError
from novacron.vm.storage.files import remove_directory_tree
from novacron.vm.storage.images import archives, conversion, vmdk
from novacron.vm.storage.images.archives import BY_HAND, ArchiveReader
from novacron.vm.storage.images.formats import (
    HEAD_BYTES,
    ImageFormat,
    Kind,
    detect_format,
    import_error,
    packing_of,
)
from novacron.vm.storage.images.incoming import (
    SPACE_CHECK_INTERVAL_BYTES,
    Received,
    StepProgress,
    storage_error,
)
from novacron.vm.storage.images.unpacking import Member, store_entry
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools

MAX_LAYERS = 3
POLL_INTERVAL_SECONDS = 0.1
_DISK_NAME = re.compile(r"\.(qcow2|raw|vmdk|vhdx?|vdi)(\.(gz|xz|bz2|zst|lz4|zip))*$", re.I)


class Preparer:
    """Unpacks and converts one file in *folder*, within *limit_bytes* and the pool's free space.

    Images and the disks of imported VMs share it. Its methods raise VmError or OSError.
    """

    def __init__(
        self,
        pools: Pools,
        pool: Pool,
        folder: Path,
        name: str,
        limit_bytes: int,
        progress: StepProgress,
    ) -> None:
        self._pools, self._pool, self._name, self._progress = pools, pool, name, progress
        self._paths = (folder / str(number) for number in itertools.count())
        self._total_bytes, self._reported_at = 0, 0.0
        self.reader = ArchiveReader(name, limit_bytes, self._report)

    def open(self, path: Path) -> io.FileIO:
        """Open a packed file, by whose size the progress is then measured. Blocks."""
        self._total_bytes = path.stat().st_size
        return io.FileIO(path)

    def unpack_once(self, packed: Member, format: str, *, untar: bool = True) -> list[Member]:
        """Replace a packed file with its members. Call it in a worker thread."""
        with self.reader.reading(self.open(packed.path), format, untar=untar) as entries:
            members = [store_entry(entry, next(self._paths)) for entry in entries]
        packed.path.unlink()
        return [one._replace(name=one.name or packed.name) for one in members]

    def unpack(self, disk: Member, kind: Kind | None) -> tuple[Member, Mapping[str, Path]]:
        """Return the image under all packing, and the files beside it. Call it in a worker thread."""
        members: list[Member] = []
        layers = 0
        while format := packing_of_file(disk.path):
            if (layers := layers + 1) > MAX_LAYERS:
                why = f"the disk is packed more than {MAX_LAYERS} times"
                raise import_error(self._name, why, BY_HAND)
            members = self.unpack_once(disk, format)
            disk = _choose_disk(members, self._name, kind)
        return disk, siblings_of(disk, members)

    async def convert(
        self,
        source: Path,
        siblings: Mapping[str, Path],
        target: Path,
        total_bytes: int,
        max_bytes: int | None,
        declared: str = "",
    ) -> int:
        """Run :func:`conversion.convert`, whose size is unknown, until the pool's reserve."""
        self._total_bytes = total_bytes

        async def flush() -> None:
            while True:
                await trio.sleep(POLL_INTERVAL_SECONDS)
                with contextlib.suppress(FileNotFoundError):
                    await trio.to_thread.run_sync(start_writeback, target)
                await self._check_space()

        def report_share(share: float) -> None:
            self._progress("converting", int(share * total_bytes), total_bytes)

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(flush)
                size_bytes = await conversion.convert(
                    source, target, name=self._name, declared=declared,
                    siblings=siblings, max_bytes=max_bytes, progress=report_share,
                )  # fmt: skip
                nursery.cancel_scope.cancel()
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        return size_bytes

    async def _check_space(self) -> None:
        needed_bytes = min(self._total_bytes, SPACE_CHECK_INTERVAL_BYTES)
        await self._pools.require_space(self._pool, needed_bytes, self._name)

    def _report(self, read_bytes: int) -> None:
        trio.from_thread.check_cancelled()
        if clock.monotonic() - self._reported_at >= POLL_INTERVAL_SECONDS:
            trio.from_thread.run_sync(self._progress, "unpacking", read_bytes, self._total_bytes)
            trio.from_thread.run(self._check_space)
            self._reported_at = clock.monotonic()


async def prepare(
    pools: Pools, received: Received, kind: Kind | None, progress: StepProgress
) -> Received:
    """Replace a received file with the raw, qcow2 or ISO image in it. Raises VmError."""
    pool, name = pools.get(received.pool), received.name
    folder = pool.new_temp_path()
    limit_bytes = archives.expansion_limit_bytes(received.size_bytes)
    preparer = Preparer(pools, pool, folder, name, limit_bytes, progress)

    def unpack() -> tuple[Member, Mapping[str, Path], int]:
        """Return the disk, the files beside it, and the bytes to convert: 0 to store it as it is."""
        folder.mkdir(0o700)
        disk, siblings = preparer.unpack(Member(name, received.path, received.sha256), kind)
        total_bytes = sum(file.stat().st_size for file in {disk.path, *siblings.values()})
        if conversion.foreign_format(disk.path):
            return disk, siblings, total_bytes
        found = _detect(disk.path, name, kind)
        if (found.kind, found.format) == ("disk", "raw") and not disk.sha256:
            return disk, {}, total_bytes  # It is sparse, and hashing its holes takes longer.
        preparer.reader.check_size(disk.path.stat().st_size)
        return disk, {}, 0

    try:
        disk, siblings, total_bytes = await trio.to_thread.run_sync(unpack)
        if total_bytes:
            target = folder / "converted"
            await preparer.convert(disk.path, siblings, target, total_bytes, limit_bytes)
            disk = Member(name, target, "")
        await trio.Path(received.path).unlink(missing_ok=True)
        stored = await trio.Path(disk.path).rename(received.path)
        size_bytes = (await stored.stat()).st_size
        await pools.storage(pool).require_room_to_publish(size_bytes, name)
        return received._replace(sha256=disk.sha256, size_bytes=size_bytes)
    except OSError as exc:
        raise storage_error(pool, name, exc) from exc
    finally:
        await remove_directory_tree(folder)


def is_needed(path: Path, kind: Kind | None) -> bool:
    """Return whether a file must be prepared. Blocks.

    Never for one that a pool can store, so that a copy from another node keeps its SHA-256.
    """
    with contextlib.suppress(VmInvalidError):
        _detect(path, "", kind)
        return False
    return bool(packing_of_file(path) or conversion.foreign_format(path))


def packing_of_file(path: Path) -> str:
    with open(path, "rb") as file:
        return packing_of(file.read(HEAD_BYTES))


def _detect(path: Path, name: str, kind: Kind | None) -> ImageFormat:
    with open(path, "rb") as file:
        return detect_format(file, path.stat().st_size, name, kind)


def siblings_of(disk: Member, members: Sequence[Member]) -> dict[str, Path]:
    """Return the files that a VMDK descriptor may refer to, by their names relative to it."""
    prefix = posixpath.join(posixpath.dirname(disk.name), "")
    return {
        one.name.removeprefix(prefix): one.path for one in members if one.name.startswith(prefix)
    }


def _choose_disk(members: Sequence[Member], name: str, kind: Kind | None) -> Member:
    """Return an archive's only image, or else its largest file, whose check will name a cause."""
    # macOS adds a ._NAME for each file.
    members = [one for one in members if not posixpath.basename(one.name).startswith("._")]
    if not members:
        raise import_error(name, "the archive holds no regular file", "pack the disk, not a link")
    extents: set[Path] = set()
    for member in members:
        if listed := vmdk.read_extents(member.path, name):
            siblings = siblings_of(member, members)
            extents.update(vmdk.locate(extent, siblings, name) for extent in listed)
    images = [
        one
        for one in members
        if one.path not in extents and _kind_of(one) in ([kind] if kind else ["disk", "iso"])
    ]
    if len(images) > 1:
        names = ", ".join(repr(one.name[-80:]) for one in images[:5])
        remedy = f"{BY_HAND}; for an OVA, use `novacron vm import`"
        raise import_error(name, f"the archive holds {len(images)} images: {names}", remedy)
    return max(images or members, key=lambda one: one.path.stat().st_size)


def _kind_of(member: Member) -> Kind | None:
    with contextlib.suppress(VmInvalidError):
        return _detect(member.path, "", None).kind
    is_disk = _DISK_NAME.search(member.name) or conversion.foreign_format(member.path)
    return "disk" if is_disk else None
