"""The trash of an LVM pool. A move changes the tags of all its LVs in one commit, and no data."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable

from novacron.pacing import clock
from novacron.vm.errors import VmInvalidError, VmNotFoundError
from novacron.vm.storage import qcow2
from novacron.vm.storage.lvm import allocation, chains
from novacron.vm.storage.lvm.group import group_of
from novacron.vm.storage.lvm.index import CREATED, DIRECTORY_MARKER, MOVED, NAME, is_disk, time_of
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.trash import TRASH, Overlay, PoolTrash, TrashedVm, base_name


class LvmTrash(PoolTrash):
    def __init__(self, pool: Pool) -> None:
        super().__init__(pool)
        self._group = group_of(pool)

    async def move(self, source: str, target: str) -> bool:
        if not await self.exists_in_pool(source):
            return False
        async with self._group.changing() as change:
            if (found := change.index.below(source)) and change.index.below(target):
                raise self._move_conflict(source, target)
            now = f"{clock.wall():.3f}"
            await change.commit(
                {
                    lv.name: {**lv.tags, NAME: target + name.removeprefix(source), MOVED: now}
                    for name, lv in found.items()
                }
            )
        return bool(found)

    async def remove(self, directory: str) -> None:
        if not directory.startswith(f"{TRASH}/"):
            raise ValueError(f"{directory} is not in the trash")
        await allocation.free(self._group, lambda index: index.below(directory).values())

    async def _remove_files(self, files: Iterable[str]) -> None:
        await allocation.free_named(self._group, files)

    async def list_trashed_vms(self) -> list[TrashedVm]:
        index, found = await self._group.index(), []
        for directory in index.subdirectories(TRASH):
            vm_id, dot, _ = base_name(directory).partition(".")
            if dot:
                moved_at = max(time_of(lv, MOVED) for lv in index.directory(directory).values())
                found.append(TrashedVm(directory, vm_id, "", moved_at))
        return found

    async def list_file_names(self, directory: str) -> list[str]:
        names = map(base_name, (await self._group.index()).directory(directory))
        return sorted(name for name in names if name != DIRECTORY_MARKER)

    async def used_bytes(self, directory: str) -> int:
        return sum(lv.size_bytes for lv in (await self._group.index()).below(directory).values())

    async def exists_in_pool(self, file: str) -> bool:
        return bool((await self._group.index()).below(file))

    async def read_overlay(self, file: str) -> Overlay | None:
        if (lv := (await self._group.index()).volumes.get(file)) is None or not is_disk(lv):
            return None
        with contextlib.suppress(VmInvalidError, VmNotFoundError):
            header = await chains.inspect(self._group, lv, qcow2.read_header)
            # The first write, also of zeros, allocates a table.
            written = bool(await chains.inspect(self._group, lv, qcow2.locate_tables))
            created_at = time_of(lv, CREATED)
            return Overlay(base_name(file), header.backing, header.size_bytes, written, created_at)
        return None
