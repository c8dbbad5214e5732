"""The files and backups in one restic repository, which several nodes use at once."""

from __future__ import annotations

import json
import re
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

import trio

from novacron.vm.backups.index import TAG, Backup, Index
from novacron.vm.backups.messages import damaged_error
from novacron.vm.backups.restic import Feed, Restic
from novacron.vm.errors import VmConflictError, VmNotFoundError, VmUnavailableError

MAX_IDS_PER_CALL: Final = 2000


class Repository:
    def __init__(self, restic: Restic) -> None:
        self._restic = restic
        self.name = restic.name

    async def open(self, *, create: bool) -> bool:
        """Check the password, or create the repository; return whether it is new."""
        try:
            await self._restic.run("cat", "config", "--no-lock", action="open")
        except VmNotFoundError:
            if not create:
                raise
            await self._restic.run("init", action="create")
            return True
        return False

    async def free_bytes(self) -> int | None:
        """Return the target's free space, or None if it cannot tell, as S3. Raises VmError."""
        return await self._restic.files.free_bytes()

    async def index(self, vm_id: str = "") -> Index:
        """List the backups of all VMs, or of one, without waiting for a lock."""
        return await self._list("--no-lock", "--tag", f"{TAG},vm-id={vm_id}" if vm_id else TAG)

    async def _list(self, *options: str) -> Index:
        listing = await self._restic.run("snapshots", "--json", *options, action="read")
        try:
            index = await trio.to_thread.run_sync(Index, listing)
        except ValueError as exc:
            raise self.damaged(f"invalid list of snapshots: {exc}") from exc
        # restic skips what it cannot load, and reports success.
        index.unreadable += re.findall(
            r"(?i).*(?:could not load|failed to load|ignoring).*", self._restic.warnings
        )
        return index

    def damaged(self, why: str) -> Exception:
        return damaged_error(f"cannot read backup target {self.name}", why)

    async def store(
        self, name: str, size_bytes: int, content: bytes | Feed, tags: Iterable[str]
    ) -> int:
        """Store a file, and return the bytes that were new, before compression."""
        output = await self._restic.run(
            *("backup", "--json", "--quiet", "--force", "--host", TAG),
            *("--stdin", f"--stdin-filename={name}", *(f"--tag={tag}" for tag in tags)),
            action="write to",
            stdin=content,
        )
        summaries = [json.loads(line) for line in output.splitlines() if b'"summary"' in line]
        # restic reports success whenever its input ends.
        if not summaries or summaries[-1]["total_bytes_processed"] != size_bytes:
            raise VmUnavailableError(
                f"cannot write to backup target {self.name}",
                why=f"restic did not confirm all {size_bytes} bytes of {name}",
                remedy="run the backup again",
            )
        if "refresh lock" in self._restic.warnings:
            raise VmUnavailableError(
                f"cannot write to backup target {self.name}",
                why="restic lost its lock, so a prune may have removed the new data",
                remedy="give all hosts distinct host names and the same time, and back up again",
            )
        return int(summaries[-1]["data_added"])

    async def commit(self, backup: Backup, manifest: bytes, parents: Iterable[Backup]) -> None:
        """Store the manifest of a backup that reuses files of *parents*, which makes it exist."""
        await self.store(backup.manifest_file, len(manifest), manifest, backup.manifest_tags())
        # A deletion removes a manifest, lists, and then removes files. So it has either removed a
        # parent's manifest by now, or it will see this one.
        index = await self.index(backup.vm_id)
        if any(map(index.missing_files, (backup, *parents))):
            await self._forget_manifests(index, [backup])
            raise VmConflictError(
                f"cannot back up {backup.vm_name}",
                why="the previous backup was deleted while this one was running",
                remedy="run the backup again",
            )

    async def read(self, index: Index, name: str, descriptor: int = subprocess.PIPE) -> bytes:
        """Return a file, or write it to *descriptor*. restic verifies every chunk."""
        if name not in index.snapshots:
            raise self.damaged(f"{name} is missing")
        arguments = "dump", index.snapshots[name], f"/{name}"
        return await self._restic.run(*arguments, action="read", stdout=descriptor, reads_only=True)

    async def delete(
        self,
        index: Index,
        backups: Sequence[Backup],
        *,
        is_full: bool = False,
        held: Callable[[], Awaitable[set[str]]] | None = None,
    ) -> None:
        """Delete *backups*, and free what only they or interrupted backups have stored.

        *held* returns the files that VMs are reading; it is asked once the manifests are gone.
        """
        await self._forget_manifests(index, backups)
        index = await self._list("--tag", TAG)
        if index.unreadable:
            # It may be the manifest of a backup, whose files would pass for garbage.
            raise damaged_error(
                f"cannot free space in backup target {self.name}", index.unreadable[0]
            )
        spared = await held() if held else set()
        garbage = [one for one in index.garbage(backups, time.time()) if one.name not in spared]
        await self._forget([file.snapshot for file in garbage])
        # An aborted upload leaves data without a snapshot.
        if backups or garbage or is_full:
            await self._restic.run("prune", "--quiet", action="free space in")

    async def check(self) -> None:
        """Read and verify everything. Backups wait meanwhile."""
        await self._restic.run("check", "--read-data", action="verify", reads_only=True)

    async def _forget_manifests(self, index: Index, backups: Iterable[Backup]) -> None:
        names = {backup.manifest_file for backup in backups}
        await self._forget([file.snapshot for file in index.files if file.name in names])

    async def _forget(self, snapshots: Sequence[str]) -> None:
        for start in range(0, len(snapshots), MAX_IDS_PER_CALL):
            ids = snapshots[start : start + MAX_IDS_PER_CALL]
            await self._restic.run("forget", "--quiet", *ids, action="delete from")
