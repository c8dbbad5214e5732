"""The trash of a pool in Ceph. Moving a directory renames keys of the index, and no image."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable

from novacron.vm.errors import VmNotFoundError
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.rbd.index import Entry
from novacron.vm.storage.rbd.server import server_of
from novacron.vm.storage.trash import TRASH, Overlay, PoolTrash, TrashedVm, base_name


class RbdTrash(PoolTrash):
    def __init__(self, pool: Pool) -> None:
        super().__init__(pool)
        self._server = server_of(pool)
        self._index, self._call = self._server.index, self._server.call

    async def _below(self, path: str) -> dict[str, Entry]:
        found = await self._index.list(path)
        return {key: one for key, one in found.items() if f"{key}/".startswith(f"{path}/")}

    async def move(self, source: str, target: str) -> bool:
        if not (entries := await self._below(source)):
            return False
        if await self._below(target):
            raise self._move_conflict(source, target)
        moved = {target + key.removeprefix(source): one for key, one in entries.items()}
        await self._index.commit({**dict.fromkeys(entries), **moved})
        return True

    async def remove(self, directory: str) -> None:
        if not directory.startswith(f"{TRASH}/"):
            raise ValueError(f"{directory} is not in the trash")
        await self._server.remove_all(f"{directory}/")

    async def _remove_files(self, files: Iterable[str]) -> None:
        await self._index.commit(dict.fromkeys(files))

    async def list_trashed_vms(self) -> list[TrashedVm]:
        times = {
            key.split("/")[1]: one.created_at for key, one in (await self._below(TRASH)).items()
        }
        return [
            TrashedVm(f"{TRASH}/{name}", name.partition(".")[0], "", at)
            for name, at in times.items()
            if "." in name
        ]

    async def list_file_names(self, directory: str) -> list[str]:
        return sorted(map(base_name, await self._below(directory)))

    async def used_bytes(self, directory: str) -> int:
        by_image: dict[str, int] = {}
        for entry in (await self._below(directory)).values():
            if entry.image:
                with contextlib.suppress(VmNotFoundError):  # removed in Ceph
                    used = await self._call("used", entry.image, entry.snapshot, "")
                    by_image[entry.image] = max(used, by_image.get(entry.image, 0))
        return sum(by_image.values())

    async def read_overlay(self, file: str) -> Overlay | None:
        if (entry := await self._index.find(file)) is None:
            return None
        if entry.snapshot and entry.snapshot not in await self._call("snapshots", entry.image):
            # Its content is gone, but it still links the volumes above it to those below.
            return Overlay(base_name(file), entry.backing, 0, False, entry.created_at)
        volume = entry.image, entry.snapshot
        written = entry.opened and bool(entry.backing or await self._call("used", *volume, ""))
        size_bytes = await self._call("size", *volume)
        return Overlay(base_name(file), entry.backing, size_bytes, written, entry.created_at)

    async def exists_in_pool(self, file: str) -> bool:
        return bool(await self._below(file))
