"""Makes the files of a VM from a round of its copy."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from hashlib import sha256
from pathlib import Path, PurePath

import trio

from novacron.units import MIB
from novacron.vm.archive import installation
from novacron.vm.archive.installation import Contents, UnpackedVm
from novacron.vm.archive.members import disk_member_name, media_member_names
from novacron.vm.backups.qcow2_stream import Qcow2Stream
from novacron.vm.devices.registry import writable_disks
from novacron.vm.pool_layout import PoolLayout
from novacron.vm.site_copies.copy import PartReader, SiteCopy
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage import files
from novacron.vm.storage.bitmaps import site_bitmap
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.images.extents import split
from novacron.vm.storage.pool import LOCAL, Pool
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.qcow2 import LINKED_SUFFIX

Progress = Callable[[str, int, int], None]  # a text, the bytes done, and the total


async def restore_round(
    pools: Pools,
    copy: SiteCopy,
    round_id: str,
    id: str,
    adapt: Callable[[Vm], Awaitable[Vm]],
    *,
    pool_map: Mapping[str, str],
    disk_pools: Mapping[str, str] | None = None,
    default_pool: str = LOCAL,
    tracker: str = "",
    media_id: str = "",
    progress: Progress = lambda *_: None,
) -> UnpackedVm:
    """Create the files of the VM *id*, as :func:`novacron.vm.archive.unpacking.unpack` does.

    *disk_pools* has pools by a disk's id, and overrides *pool_map*.
    A disk in the copy's own pool is an overlay of the copy's base, until the VM's overlays are next
    merged. With *tracker*, the disks track their changes since the round. After a failure, call
    :func:`novacron.vm.archive.installation.remove_unpacked` for each pool. Raises VmError.
    """
    async with copy.reading(round_id) as round:
        vm, origins = round.manifest.decode_spec()
        readers = {one.part.member: one for one in round.parts}
        home = pools.get(pool_map.get(vm.pool, default_pool))
        disks = {
            disk_member_name(disk): pools.get(
                (disk_pools or {}).get(disk.id) or pool_map.get(disk.pool, default_pool)
            )
            for disk in writable_disks(vm)
        }
        # Computed here, because other nodes rely on an image's SHA-256.
        sums = {one: await _sha256(readers[one]) for one in media_member_names(vm)}

        async def extract(paths: Mapping[str, Path]) -> None:
            for member, reader in readers.items():
                if member not in disks:
                    await _write_file(pools, home, reader, paths[member])
                    continue
                # Only standalone disks are installed, so an empty one holds an overlay's place.
                is_thin, size_bytes = disks[member].name == copy.pool.name, reader.part.size_bytes
                stream = Qcow2Stream(reader, size_bytes, "", [])
                if not is_thin:
                    stream = await Qcow2Stream.plan(reader, size_bytes, None, "")
                await _write_disk(pools, disks[member], stream, paths[member], progress)

        async def adapt_with_disk_ids(new: Vm) -> Vm:
            """By their ids, the other site knows the disks when they come back."""
            ids = {disk.name: disk.id for disk in vm.disks}
            same = (one.model_copy(update={"id": ids.get(one.name, one.id)}) for one in new.disks)
            return await adapt(new.model_copy(update={"disks": tuple(same)}))

        sizes = {member: one.part.size_bytes for member, one in readers.items()}
        contents = Contents(vm, sizes, sums, origins, round.stored.received_at)
        layout, source = PoolLayout(home, disks), f"round {round_id}"
        unpacked = await installation.install(
            pools, layout, id, source, contents, adapt_with_disk_ids, extract, media_id
        )
        for disk in writable_disks(unpacked.vm):
            if disk.pool == copy.pool.name:
                await _make_overlay(copy, readers[disk_member_name(disk)], disk, progress)
            if tracker:
                bitmap = site_bitmap(tracker, round_id)
                await driver_for(pools, disk.pool).add_bitmap(disk.file, bitmap)
        return unpacked


async def estimate_space(copy: SiteCopy, round_id: str, vm: Vm) -> Counter[str]:
    """Return, by pool, about how many bytes the disks of *vm* take once they are merged.

    It goes by the bases, since counting a round's clusters would delay the start of a large VM.
    """
    needed: Counter[str] = Counter()
    async with copy.reading(round_id) as round:
        readers = {one.part.member: one for one in round.parts}
        for disk in writable_disks(vm):
            reader = readers[disk_member_name(disk)]
            base_bytes = await copy.run(partial(copy.history.base_bytes, reader.id))
            needed[disk.pool] += min(base_bytes, reader.part.size_bytes)
    return needed


async def _make_overlay(copy: SiteCopy, reader: PartReader, disk: Disk, progress: Progress) -> None:
    pools, pool, size_bytes = copy.scope.pools, copy.pool, reader.part.size_bytes
    base = pool.path_of(disk.file).with_name(PurePath(disk.file).stem + LINKED_SUFFIX)
    # The link comes first: from then on the base does not change.
    if await copy.run(partial(copy.history.link_base, reader.id, base, size_bytes)):
        stream = await Qcow2Stream.plan(reader, size_bytes, reader.changes_from_base(), base.name)
    else:
        stream = await Qcow2Stream.plan(reader, size_bytes, None, "")
    async with files.changing(pools, pool), files.creating(pool, disk.file, replace=True) as path:
        await _write_disk(pools, pool, stream, path, progress)


async def _write_disk(
    pools: Pools, pool: Pool, stream: Qcow2Stream, path: Path, progress: Progress
) -> None:
    await pools.require_space(pool, stream.file_bytes, "a disk from another site")
    async with await trio.open_file(path, "xb") as file:

        async def send(data: bytes | memoryview) -> None:
            await file.write(data)

        await stream.write(send, partial(progress, f"restoring {path.stem}"))


async def _write_file(pools: Pools, pool: Pool, reader: PartReader, path: Path) -> None:
    await pools.require_space(pool, reader.part.size_bytes, f"{path.name} from another site")
    async with await trio.open_file(path, "xb") as file:
        for piece in split(0, reader.part.size_bytes, MIB):
            await file.write(await reader.read(*piece))


async def _sha256(reader: PartReader) -> str:
    digest = sha256()
    for piece in split(0, reader.part.size_bytes, MIB):
        await trio.to_thread.run_sync(digest.update, await reader.read(*piece))
    return digest.hexdigest()
