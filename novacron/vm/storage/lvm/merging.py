"""Merges overlays on LVs, by the steps of a directory pool.

Each volume has room for the whole disk, so a merge needs no space. The exception is a commit into
a volume from before a resize: that LV grows first, and in a full group the merge streams instead.
"""

from __future__ import annotations

import contextlib
from pathlib import Path

import trio

from novacron.vm.errors import VmCapacityError
from novacron.vm.storage import device_chains, qcow2, qemu_img
from novacron.vm.storage.directory import rebasing
from novacron.vm.storage.directory.chains import backing_reference
from novacron.vm.storage.directory.merging import ACTION, Merge, OverlayMerger
from novacron.vm.storage.directory.stored_bitmaps import run_on_devices
from novacron.vm.storage.driver import VolumeOwner
from novacron.vm.storage.files import missing_volume_error
from novacron.vm.storage.lvm import allocation, chains, sizes
from novacron.vm.storage.lvm.group import Device, group_of
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.qemu_img import Progress, Sandbox


def marker_pool(pool: Pool) -> Pool:
    """Return *pool* with the directory on this host in which committed overlays are marked.

    A tag would need the turn while the guest is paused. Without the mark, as after a fail-over,
    the overlay is merged once more or left as an orphan.
    """
    return pool._replace(path=pool.path / "merges")


class LvMerger(OverlayMerger):
    _discard = device_chains.OPTIONS["discard"]

    def __init__(
        self,
        pools: Pools,
        pool: Pool,
        directory: str,
        owner: VolumeOwner,
        progress: Progress | None,
    ) -> None:
        super().__init__(pools, marker_pool(pool), directory, owner, progress)
        self._group = group_of(pool)
        self._paths = self
        self._run_on_bitmaps = run_on_devices
        self._devices: dict[str, Device] = {}

    def path_of(self, name: str) -> Path:
        if name not in self._devices:
            raise missing_volume_error(self._group.name, name)
        return self._devices[name].path

    async def _read_tree(self) -> dict[str, str]:
        self._devices = await chains.read_devices(self._group, self._directory)
        return chains.tree_of(self._devices)

    def _base_image_files(self) -> list[str]:
        return []

    async def _remove(self, *names: str) -> None:
        await allocation.free_named(self._group, names)
        for name in names:  # A merge that follows opens all that are left.
            self._devices.pop(name, None)

    async def _is_locked(self, name: str) -> bool:
        return await chains.is_locked(self._group, self._devices[name].lv, waiting=True)

    async def _merge_overlay_pair(self, merge: Merge) -> None:
        await chains.read_chain(self._group, merge.upper)
        # Not all devices: those of overlays that this pass has deleted are still among them.
        async with self._group.opened([self._devices[name].lv for name in self._tree]):
            await super()._merge_overlay_pair(merge)

    async def _should_commit(
        self, merge: Merge, stream_up_to_bytes: int = 0, *, walk_bytes: int = 0
    ) -> bool:
        lower, upper = (self._devices[name] for name in merge)
        lower_bytes, upper_bytes = [
            await chains.inspect(self._group, device.lv, qcow2.used_bytes)
            for device in (lower, upper)
        ]
        if lower_bytes + walk_bytes < max(upper_bytes, stream_up_to_bytes):
            return False
        try:
            needed_bytes = sizes.lv_bytes(chains.header_of(upper).size_bytes)
            await allocation.grow(self._group, lower.lv, needed_bytes)
        except VmCapacityError:
            return False
        return True

    def _chain(self, name: str) -> list[Device]:
        chain = []
        while name:  # _merge_overlay_pair has checked it.
            chain.append(self._devices[name])
            name = self._tree[name]
        return chain

    def _sandbox(self, merge: Merge) -> Sandbox:
        return Sandbox(chains.paths_of(self._chain(merge.lower)), [*map(self.path_of, merge)])

    async def _prepare_idle(self, name: str) -> str:
        return chains.tool_name(self._chain(name))

    async def _replace_overlay(self, merge: Merge) -> None:
        await self._write_back(merge.lower)
        await allocation.rename(self._group, merge.lower, merge.upper)

    async def _stream_offline(self, merge: Merge) -> None:
        chain, backing = self._chain(merge.upper), self._tree[merge.lower]
        await rebasing.copy_backing_data(
            chains.tool_name(chain),
            1,
            [(chains.tool_name(below), "qcow2") for below in (chain[1:], chain[2:]) if below],
            what=ACTION,
            progress=self._progress,
            sandbox=Sandbox(chains.paths_of(chain), [chain[0].path]),
        )
        reference = backing and backing_reference(merge.upper, backing)
        await self._rebase_idle(merge.upper, reference, merge)
        await self._write_back(merge.upper)
        await self._remove(merge.lower)

    async def _rebase_idle(self, name: str, reference: str, merge: Merge) -> None:
        path = self.path_of(name)
        overlay, sandbox = device_chains.name_of([path]), Sandbox([], [path])
        await qemu_img.rebase(overlay, reference, format="qcow2", what=ACTION, sandbox=sandbox)

    async def _record_commit(self, merge: Merge) -> None:
        with contextlib.suppress(OSError):
            await trio.Path(self._pool.path_of(self._directory)).mkdir(0o700, True, True)
        await super()._record_commit(merge)
