"""Reads one backup: as a whole VM, or disk by disk."""

from __future__ import annotations

import base64
import contextlib
import re
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Final, Self

import trio

from novacron.vm.archive import installation
from novacron.vm.archive.installation import Contents, UnpackedVm
from novacron.vm.archive.members import disk_member_name, media_member_names
from novacron.vm.backups.download import Download
from novacron.vm.backups.index import Backup, Index
from novacron.vm.backups.manifest import FORMAT, Manifest
from novacron.vm.backups.repository import Repository
from novacron.vm.backups.writer import Progress
from novacron.vm.devices import registry
from novacron.vm.errors import VmInvalidError, VmUnavailableError
from novacron.vm.pool_layout import PoolChoice
from novacron.vm.settings import FULL_NAME_PATTERN
from novacron.vm.spec import BackupChain, Disk, Vm
from novacron.vm.storage import files, qcow2, qemu_img
from novacron.vm.storage.driver import PoolDriver
from novacron.vm.storage.drivers import pool_driver
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.uncopied import mark_uncopied
from novacron.vm.versions import SPEC_VERSION, check_receiver

ACTION: Final = "apply an incremental backup"
OVERLAY: Final = "create an overlay of a backup"


class RestoredDisk:
    """A disk from a backup, in a temporary file of a pool."""

    def __init__(self, driver: PoolDriver, file: Path, size_bytes: int) -> None:
        self._driver = driver
        self.file = file
        self.size_bytes = size_bytes

    async def publish(self, name: str) -> None:
        """Make it the volume *name*."""
        with files.translate_pool_os_errors(self._driver.pool):
            await self._driver.publish(self.file, name, written=True)


class BackupReader:
    def __init__(
        self,
        repository: Repository,
        index: Index,
        backup: Backup,
        manifest: Manifest,
        progress: Progress,
    ) -> None:
        self._repository = repository
        self._index = index
        self._progress = progress
        self.backup = backup
        self.manifest = manifest
        self.state = {name: base64.b64decode(text) for name, text in manifest.state.items()}
        self.doubts = index.doubts()
        self.manifest_snapshot = index.snapshots[backup.manifest_file]
        self.deferred: Mapping[str, int] = {}
        """The size of each disk, by name, that :meth:`unpack` leaves for a live restore to copy."""

    @classmethod
    async def open(
        cls, repository: Repository, index: Index, backup: Backup, progress: Progress
    ) -> Self:
        """Read and check the backup's manifest. Raises VmError."""
        if missing := index.missing_files(backup):
            raise repository.damaged(f"{missing[0]} is missing")
        text = await repository.read(index, backup.manifest_file)
        try:
            reader = cls(repository, index, backup, Manifest.model_validate_json(text), progress)
        except ValueError:
            # Pydantic's message would quote the VM's user data.
            raise repository.damaged(f"{backup.manifest_file} is invalid") from None
        reader._check_manifest()
        return reader

    async def reopen_without_caches(self) -> Self:
        """Return a reader that gets everything from the target, as another host would have to."""
        await self._repository.bypass_caches()
        index = await self._repository.index(self.backup.vm_id)
        return await self.open(self._repository, index, self.backup, self._progress)

    def _check_manifest(self) -> None:
        vm, media = self.manifest.vm, self.manifest.media
        what = f"cannot restore {self.backup.vm_name}"
        if self.manifest.format > FORMAT:
            raise VmUnavailableError(
                what,
                why="the backup is from a newer release",
                remedy=f"upgrade {self._repository.node} first",
            )
        check_receiver(vm, SPEC_VERSION, what, self._repository.node)
        registry.validate_devices(vm)
        # These names become file names.
        if not (
            re.fullmatch(FULL_NAME_PATTERN, vm.name)
            and media.keys() == set(media_member_names(vm))
            and all(one.file in self.backup.files for one in media.values())
            and self.state.keys() == {file.name for file in registry.state_files(vm)}
            and all(map(self.backup.chain, registry.writable_disks(vm)))
        ):
            raise self._repository.damaged(f"{self.backup.manifest_file} does not match its VM")

    def chain(self, disk: Disk) -> BackupChain:
        """Return the files of one of the manifest's disks."""
        stored = {name: self._index.snapshots[name] for name in self.backup.chain(disk)}
        return BackupChain(target=self._repository.name, backup=self.backup.id, files=stored)

    async def verify(self) -> None:
        """Read every file that the backup needs. Raises VmError."""
        done, total = 0, sum(self.backup.files.values())
        for name, size_bytes in self.backup.files.items():
            self._progress("verifying", done, total)
            await self._repository.read(self._index, name, subprocess.DEVNULL)
            done += size_bytes

    async def unpack(
        self, pools: Pools, pool: Pool | PoolChoice, id: str, adapt: Callable[[Vm], Awaitable[Vm]]
    ) -> UnpackedVm:
        """Create the files of the new VM *id*, as :func:`novacron.vm.archive.unpacking.unpack` does."""
        vm, media, source = self.manifest.vm, self.manifest.media, f"backup {self.backup.id}"
        disks = {disk_member_name(disk): disk for disk in registry.writable_disks(vm)}
        sizes = {member: self.backup.files[one.file] for member, one in media.items()}
        sizes |= {member: self._space_for(disk) for member, disk in disks.items()}
        sizes |= {member: len(content) for member, content in self.state.items()}

        async def download(paths: Mapping[str, Path]) -> None:
            for member, one in media.items():
                await self._download(one.file, paths[member], member, [one.file])
            for member, disk in disks.items():
                await self._download_disk(disk, paths[member])
            for member, content in self.state.items():
                await trio.Path(paths[member]).write_bytes(content)

        sums = {name: one.sha256 for name, one in media.items()}
        latest = max(
            one.created_at for one in self._index.backups if one.vm_id == self.backup.vm_id
        )
        contents = Contents(vm, sizes, sums, media, latest)
        layout = await installation.choose_pools(pools, pool, contents, source, sum(sizes.values()))
        adapt = partial(self._adapt_for_overlays, pools, adapt)
        unpacked = await installation.install(pools, layout, id, source, contents, adapt, download)
        return unpacked._replace(vm=await self._mark_deferred_disks(pools, unpacked.vm))

    async def _adapt_for_overlays(
        self, pools: Pools, adapt: Callable[[Vm], Awaitable[Vm]], vm: Vm
    ) -> Vm:
        for disk in vm.disks:
            if disk.name in self.deferred and not pools.get(disk.pool).capabilities.qcow2_volumes:
                raise VmInvalidError(
                    f"cannot restore {self.backup.vm_name} live into pool {disk.pool}",
                    why=f"a disk in {pools.get(disk.pool).product} cannot be an overlay of a backup",
                    remedy="leave out --live, or choose a directory pool with --pool and move the "
                    "disks afterwards with `novacron vm disk move`",
                )
        return await adapt(vm)

    async def _mark_deferred_disks(self, pools: Pools, vm: Vm) -> Vm:
        """Turn the empty files of the deferred disks into overlays of the backup."""
        originals, disks = {one.name: one for one in self.manifest.vm.disks}, []
        for disk in vm.disks:
            if disk.name in self.deferred:
                driver = pool_driver(pools, pools.get(disk.pool))
                await mark_uncopied(driver, disk.file, what=OVERLAY)
                disks.append(
                    disk.model_copy(update={"restoring": self.chain(originals[disk.name])})
                )
            else:
                disks.append(disk)
        return vm.model_copy(update={"disks": tuple(disks)})

    @contextlib.asynccontextmanager
    async def restored_disk(
        self, pools: Pools, pool: Pool, disk: Disk
    ) -> AsyncIterator[RestoredDisk]:
        """Download one of the manifest's disks. Unless it is published, it is then deleted."""
        await pools.require_space(pool, self._space_for(disk), f"backup {self.backup.id}")
        directory = pool.new_temp_path()
        try:
            async with files.changing(pools, pool):
                await trio.Path(directory).mkdir(0o700)
                path = directory / disk_member_name(disk)
                size_bytes = await self._download_disk(disk, path)
            yield RestoredDisk(pool_driver(pools, pool), path, size_bytes)
        finally:
            await files.remove_directory_tree(directory)

    def _space_for(self, disk: Disk) -> int:
        """Return the most space that a disk takes while its increments are applied."""
        base, *increments = self.backup.chain(disk).values()
        return min(base + sum(increments), max(base, disk.size_bytes)) + max(increments, default=0)

    async def _download_disk(self, disk: Disk, path: Path) -> int:
        """Flatten a disk's chain into one qcow2 file, and return the disk's size."""
        if (size_bytes := self.deferred.get(disk.name)) is not None:
            await qemu_img.create(path, size_bytes, what=OVERLAY)
            return size_bytes
        chain: Mapping[str, int] = self.backup.chain(disk)
        backing = ""
        for name in chain:
            target = path.with_suffix(".increment") if backing else path
            await self._download(name, target, disk.name, chain)
            header = await trio.to_thread.run_sync(qcow2.read_header, target)
            if header.backing != backing or header.has_external_data_file:
                raise self._repository.damaged(f"{name} refers to an unexpected file")
            if backing:
                sandbox = qemu_img.Sandbox([], [path, target])
                await qemu_img.rebase(
                    target, path.name, format="qcow2", what=ACTION, sandbox=sandbox
                )
                await qemu_img.commit(target, what=ACTION, sandbox=sandbox)
                await trio.Path(target).unlink()
            backing = name
        return header.size_bytes

    async def _download(self, name: str, path: Path, title: str, group: Iterable[str]) -> None:
        """Download a file, and report the progress of its *group*, which is in order of names."""
        sizes = {one: self.backup.files[one] for one in group}
        before = sum(size for one, size in sizes.items() if one < name)

        def report(done: int) -> None:
            self._progress(f"restoring {title}", before + done, sum(sizes.values()))

        await Download(self._repository, self._index, name, sizes[name], report).write_to(path)
