"""The parts of a VM at one point in time, and the search for the clusters that a copy lacks."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from hashlib import sha256
from itertools import groupby
from typing import Final

import trio

from novacron.record import Record
from novacron.vm.archive.members import (
    BOOT_PARTS,
    disk_member_name,
    media_member_names,
    media_paths,
    portable_spec,
)
from novacron.vm.devices.registry import cdrom_drives, writable_disks
from novacron.vm.site_copies import clusters
from novacron.vm.site_copies.clusters import (
    CLUSTER_BYTES,
    GROUP_CLUSTERS,
    SPAN_BYTES,
    SPAN_CLUSTERS,
    Cluster,
)
from novacron.vm.site_copies.manifest import KnownPart, Part
from novacron.vm.spec import Image, Vm
from novacron.vm.storage import disk_scan, nbd
from novacron.vm.storage.bitmaps import site_bitmap
from novacron.vm.storage.disk_scan import DiskView, HoleFinder, idle_disk
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.files import translate_pool_os_errors
from novacron.vm.storage.nbd import DiskReader
from novacron.vm.storage.pools import Pools

READ_CLUSTERS: Final = 64
EMPTIED_CLUSTERS: Final = SPAN_CLUSTERS // 16
"""Fewer holes cost less to offer than their span does to survey."""


class Span(Record):
    """A span in which the copy may lack something."""

    number: int
    marked_clusters: int
    is_surveyed: bool
    """Whether only a comparison tells what the copy lacks."""
    is_emptied: bool
    """Whether many of its changes are holes, which are read only where the copy has data."""


class Source(Record):
    part: Part
    reader: DiskReader
    known: KnownPart | None
    tracked: bool
    """Whether the reader's extents show the changes since the known version, or else its data."""
    holes: HoleFinder | None = None  # if it is tracked

    async def marked(self, offset: int, length: int) -> list[nbd.Extent]:
        """Return what has changed, or if that is not tracked, the data. Holes have ``ZERO``."""
        extents = await self.reader.extents(offset, length)
        if self.holes is not None:
            return await self.holes.mark(extents)
        if self.tracked:
            return [one for one in extents if one.flags & nbd.DIRTY]
        return [one for one in extents if not one.flags & nbd.ZERO]

    async def spans(self) -> list[Span]:
        """Return the spans that need any work, in order."""
        data, holes = Counter[int](), Counter[int]()
        for window in disk_scan.windows(self.part.size_bytes):
            for offset, length, flags in await self.marked(*window):
                counts = holes if flags & nbd.ZERO else data
                for span, count in clusters.count_by_span(offset, length):
                    counts[span] += count
        known = self.known or KnownPart(size_bytes=0)
        # A span has only one survey, and that of its data may omit doubtful groups.
        emptied = {span for span in holes if holes[span] >= EMPTIED_CLUSTERS} - known.doubtful
        data.update({span: count for span, count in holes.items() if span not in emptied})
        surveyed = known.doubtful | (known.filled & emptied) if self.tracked else known.filled
        return [
            Span(span, data[span], span in surveyed, span in emptied)
            for span in sorted(data.keys() | surveyed)
            if 0 <= span < clusters.span_count(self.part.size_bytes)
        ]

    def surveys_doubts(self, span: Span) -> bool:
        """Return whether a span's survey is of the doubtful groups, or else of all with data."""
        return self.tracked and not span.is_emptied

    async def plan(
        self, span: Span, survey: Mapping[int, bytes]
    ) -> tuple[Iterator[list[int]], Mapping[int, bytes]]:
        """Return the clusters to read, in pieces that divide no group, and the groups to compare."""
        numbers, emptied_groups = set[int](), set[int]()
        start = span.number * SPAN_BYTES
        marked = await self.marked(start, min(SPAN_BYTES, self.part.size_bytes - start))
        for offset, length, flags in marked:
            if span.is_emptied and flags & nbd.ZERO:
                emptied_groups.update(clusters.groups_in(offset, length))
            else:
                numbers.update(clusters.clusters_in(offset, length))
        if span.is_emptied:
            survey = {group: digest for group, digest in survey.items() if group in emptied_groups}
        numbers.update(one for group in survey for one in clusters.clusters_of_group(group))
        count = clusters.cluster_count(self.part.size_bytes)
        return _pieces(sorted(one for one in numbers if one < count)), survey

    async def lacking(self, numbers: Sequence[int], survey: Mapping[int, bytes]) -> list[Cluster]:
        """Read clusters, and return those that the copy may lack."""
        contents: list[bytes] = []
        for run in clusters.runs_of(numbers):
            offset = run.start * CLUSTER_BYTES
            length = min(len(run) * CLUSTER_BYTES, self.part.size_bytes - offset)
            data = await self.reader.read(offset, length)
            if len(data) != length:
                raise nbd.server_error(f"{self.part.member} is shorter than it was")
            contents += (
                bytes(data[at : at + CLUSTER_BYTES]).ljust(CLUSTER_BYTES, b"\0")
                for at in range(0, length, CLUSTER_BYTES)
            )
        return await trio.to_thread.run_sync(self._differing, numbers, contents, survey)

    def _differing(
        self, numbers: Sequence[int], contents: Sequence[bytes], survey: Mapping[int, bytes]
    ) -> list[Cluster]:
        found: list[Cluster] = []
        read = map(Cluster, numbers, contents, map(clusters.cluster_digest, contents))
        for group, members in groupby(read, lambda one: one.number // GROUP_CLUSTERS):
            some = list(members)
            if group in survey:
                if survey[group] != clusters.group_digest(one.digest for one in some):
                    found += some
            else:
                found += (one for one in some if self.tracked or one.digest != clusters.ZERO_DIGEST)
        return found


def _pieces(numbers: Sequence[int]) -> Iterator[list[int]]:
    piece: list[int] = []
    for _, members in groupby(numbers, lambda one: one // GROUP_CLUSTERS):
        group = list(members)
        if len(piece) + len(group) > READ_CLUSTERS:
            yield piece
            piece = []
        piece += group
    if piece:
        yield piece


class _WholeFile:
    """A file that is either what the copy has, or has to be compared as a whole."""

    def __init__(self, content: bytes | trio.Path, *, is_known: bool) -> None:
        self._content = content
        self._is_known = is_known

    async def read(self, offset: int, length: int) -> memoryview:
        if isinstance(self._content, bytes):
            return memoryview(self._content)[offset : offset + length]
        try:
            async with await self._content.open("rb") as file:
                await file.seek(offset)
                return memoryview(await file.read(length))
        except OSError as exc:
            raise nbd.server_error(f"{self._content}: {exc.strerror}") from exc

    async def extents(self, offset: int, length: int) -> list[nbd.Extent]:
        return [] if self._is_known else [nbd.Extent(offset, length, 0)]


class Moment(Record):
    """A VM whose volumes nothing writes to, and the content of its state files."""

    id: str
    vm: Vm
    state: Mapping[str, bytes]
    views: Mapping[str, DiskView] = {}  # by disk id, for a VM that does write to its volumes


def known_of(part: Part, known: Mapping[str, KnownPart]) -> KnownPart | None:
    """A part that has shrunk starts anew in the copy."""
    found = known.get(part.key)
    return found if found and found.size_bytes <= part.size_bytes else None


@contextlib.asynccontextmanager
async def open_sources(
    pools: Pools,
    moment: Moment,
    images: Mapping[str, Image],
    tracker: str,
    known: Mapping[str, KnownPart],
) -> AsyncIterator[list[Source]]:
    """Open the parts of a VM. What was read is valid only if the block is left without an error."""
    vm, sources = moment.vm, []

    def describe(member: str, key: str, size_bytes: int, version: str, image: Image | None) -> Part:
        origin = {"image_sha256": image.sha256, "image_name": image.name} if image else {}
        return Part(member=member, key=key, size_bytes=size_bytes, version=version, **origin)

    def add_file(part: Part, content: bytes | trio.Path) -> None:
        old = known_of(part, known)
        is_known = old is not None and old.since == part.version
        sources.append(Source(part, _WholeFile(content, is_known=is_known), old, is_known))

    try:
        async with contextlib.AsyncExitStack() as stack:
            for disk in writable_disks(vm):
                driver = driver_for(pools, disk.pool)
                view = moment.views.get(disk.id) or await idle_disk(driver, disk.file)
                size_bytes = view.size_bytes
                member, image = disk_member_name(disk), images.get(disk.image or "")
                part = describe(member, disk.id, size_bytes, moment.id, image)
                old = known_of(part, known)
                bitmap = site_bitmap(tracker, old.since) if old and old.since else ""
                tracked = bool(bitmap) and bitmap in await view.bitmaps()
                export = view.open_export(bitmap if tracked else "")
                reader = await stack.enter_async_context(export)
                holes = HoleFinder(stack, view.open_export)
                sources.append(Source(part, reader, old, tracked, holes if tracked else None))
            for name, content in moment.state.items():
                version = sha256(content).hexdigest()
                add_file(describe(name, name, len(content), version, None), content)
            portable = portable_spec(vm)
            ids = [one.image for one in cdrom_drives(portable)]
            ids += filter(None, (getattr(vm, one) for one in BOOT_PARTS))
            paths = await media_paths(pools, portable, images, "copy")
            for member, id in zip(media_member_names(portable), ids, strict=True):
                path, image = trio.Path(paths[member]), images.get(id or "")
                with translate_pool_os_errors(pools.get(image.pool if image else vm.pool)):
                    size_bytes = (await path.stat()).st_size
                version = image.sha256 if image else moment.id
                add_file(describe(member, member, size_bytes, version, image), path)
            yield sources
    except (trio.BrokenResourceError, trio.TooSlowError) as exc:
        raise nbd.server_error(f"reading the disks of {vm.name} was interrupted") from exc
