"""Makes a former primary's disks the base of the copy that comes back."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from operator import ne
from typing import Final

from novacron.units import GIB
from novacron.vm.devices.registry import writable_disks
from novacron.vm.site_copies import clusters
from novacron.vm.site_copies.clusters import Cluster
from novacron.vm.site_copies.copy import SiteCopy
from novacron.vm.site_copies.history import Change
from novacron.vm.site_copies.manifest import KnownPart
from novacron.vm.site_copies.sources import Moment, Source, open_sources
from novacron.vm.spec import Image
from novacron.vm.storage import disk_scan, nbd
from novacron.vm.storage.pools import Pools

MAX_LISTED_HOLE_BYTES: Final = GIB


async def seed_copy(
    pools: Pools,
    moment: Moment,
    images: Mapping[str, Image],
    tracker: str,
    copy: SiteCopy,
    limit_bytes: int | None,
) -> None:
    """Write a VM into *copy* as an unfinished round. The moment's id is the promoted round's."""
    disks = {disk.id for disk in writable_disks(moment.vm)}
    versions: dict[int, tuple[str, Iterable[int]]] = {}
    async with copy.writing():
        await copy.require_room(0, limit_bytes)
        await copy.run(copy.scope.block_index.salt)  # It creates the directories.
        async with open_sources(pools, moment, images, tracker, {}) as sources:
            known = await copy.run(copy.history.known_parts)
            for part in (one.part for one in sources):
                if part.key not in known or known[part.key].size_bytes < part.size_bytes:
                    await copy.require_file_size(part)
            ids = await copy.run(partial(copy.history.begin, [one.part for one in sources]))
            for source, id in zip(sources, ids, strict=True):
                await _write_part(copy, id, source, limit_bytes)
        # Where the disks have changed since that round, the copy differs from the promoted VM's.
        promoted = dict.fromkeys(disks, KnownPart(size_bytes=0, since=moment.id))
        async with open_sources(pools, moment, images, tracker, promoted) as sources:
            for source, id in zip(sources, ids, strict=True):
                if source.tracked and (groups := await _changed_groups(source)) is not None:
                    versions[id] = moment.id, groups
                else:
                    versions[id] = "" if source.part.key in disks else source.part.version, ()
        await copy.run(partial(copy.history.set_versions, versions))


async def _write_part(copy: SiteCopy, id: int, source: Source, limit_bytes: int | None) -> None:
    def compare(found: Sequence[Cluster]) -> list[Change]:
        stored = copy.history.read(id, [one.number for one in found])
        return [
            Change(
                new, clusters.mask_of(map(ne, *map(clusters.blocks_of, (new.content, old.content))))
            )
            for new, old in zip(found, stored, strict=True)
        ]

    known = (await copy.run(copy.history.known_parts))[source.part.key]
    for span in await source._replace(known=known).spans():
        stored = await copy.run(partial(copy.history.survey, id, span.number, doubtful=False))
        pieces, survey = await source.plan(span, stored)
        for numbers in pieces:
            changes = await copy.run(partial(compare, await source.lacking(numbers, survey)))
            await copy.write(id, changes, limit_bytes)


async def _changed_groups(source: Source) -> set[int] | None:
    """Return None if the guest has discarded more than it is worth to list and compare."""
    groups: set[int] = set()
    hole_bytes = 0
    for window in disk_scan.windows(source.part.size_bytes):
        for offset, length, flags in await source.marked(*window):
            hole_bytes += length if flags & nbd.ZERO else 0
            if hole_bytes > MAX_LISTED_HOLE_BYTES:
                return None
            groups.update(clusters.groups_in(offset, length))
    return groups
