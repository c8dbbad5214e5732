"""The files and backups in one restic repository, which several nodes use at once."""

from __future__ import annotations

import contextlib
import json
import re
import subprocess
from collections.abc import Awaitable, Callable, Iterable, Sequence
from pathlib import Path
from typing import Final

import trio

from novacron.pacing import clock
from novacron.vm.backups import reserve
from novacron.vm.backups.index import TAG, Backup, Index
from novacron.vm.backups.messages import damaged_error, undeleted_error
from novacron.vm.backups.restic import Feed, Restic
from novacron.vm.errors import (
    VmCapacityError,
    VmConflictError,
    VmError,
    VmNotFoundError,
    VmUnavailableError,
)

MAX_IDS_PER_CALL: Final = 2000
MAX_REPACK_ROUNDS: Final = 8
MAX_RELISTINGS: Final = 3


class Repository:
    def __init__(self, restic: Restic) -> None:
        self._restic = restic
        self.name = restic.name
        self.node = restic.node.name
        self.locks = restic.locks
        self.count_cached_snapshots = restic.count_cached_snapshots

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

    @property
    def directory(self) -> Path | None:
        return self._restic.directory

    async def probe(self) -> str:
        """Check that this node can read and write the repository, and return the repository's id."""
        try:
            config = await self._restic.run("cat", "config", action="use", waits=False)
        except VmConflictError:
            config = await self._restic.run("cat", "config", "--no-lock", action="use")
        return str(json.loads(config)["id"])

    async def bypass_caches(self) -> None:
        """From here on, read everything from the target, as another host would have to."""
        self._restic.uses_cache = False
        await self._restic.files.drop_cached_pages()

    async def free_bytes(self) -> int | None:
        """Return the target's free space, or None if it cannot tell, as S3. Raises VmError."""
        return await self._restic.files.free_bytes()

    async def index(self, vm_id: str = "") -> Index:
        """List the backups of all VMs, or of one, without waiting for a lock."""
        return await self._list("--no-lock", "--tag", f"{TAG},vm-id={vm_id}" if vm_id else TAG)

    async def uncached_index(self) -> Index:
        """List all backups from the target's own snapshot files, whose damage the cache would hide."""
        return await self._list("--no-lock", "--no-cache", "--tag", TAG)

    async def _list(self, *options: str) -> Index:
        """restic also fails to load a snapshot that another node has just deleted, but only once."""
        index = await self._list_once(options)
        for _ in range(MAX_RELISTINGS):
            if not (before := _named_ids(index.unreadable)):
                break
            index = await self._list_once(options)
            if _named_ids(index.unreadable) == before:
                break
        return index

    async def _list_once(self, options: Sequence[str]) -> Index:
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
        return damaged_error(f"cannot read backup target {self.name} on {self.node}", why)

    async def store(
        self, name: str, size_bytes: int, content: bytes | Feed, tags: Iterable[str]
    ) -> int:
        """Store a file, and return the bytes that were new, before compression."""
        options = [f"--tag={tag}" for tag in tags]
        try:
            output = await self._restic.run(
                *("backup", "--json", "--quiet", "--force", "--host", TAG),
                *("--stdin", f"--stdin-filename={name}", *options),
                action="write to",
                stdin=content,
            )
        except VmCapacityError:
            with contextlib.suppress(VmError):
                await self._abandon([one for one in options if one.startswith("--tag=backup=")])
            raise
        summaries = [json.loads(line) for line in output.splitlines() if b'"summary"' in line]
        # restic reports success whenever its input ends.
        if not summaries or summaries[-1]["total_bytes_processed"] != size_bytes:
            raise VmUnavailableError(
                f"cannot write to backup target {self.name} on {self.node}",
                why=f"restic did not confirm all {size_bytes} bytes of {name}",
                remedy="run the backup again",
            )
        if "refresh lock" in self._restic.warnings:
            raise VmUnavailableError(
                f"cannot write to backup target {self.name} on {self.node}",
                why="restic lost its lock, so a prune may have removed the new data",
                remedy="give all hosts distinct host names and the same time, and back up again",
            )
        return int(summaries[-1]["data_added"])

    async def _abandon(self, selection: Sequence[str]) -> None:
        """Remove the files of a failed backup, which a prune would spare as those of a running one."""
        if selection and not (index := await self._list("--no-lock", *selection)).backups:
            await self._forget([file.snapshot for file in index.files], locks=False)

    async def commit(self, backup: Backup, manifest: bytes, parents: Iterable[Backup]) -> None:
        """Store the manifest of a backup that reuses files of *parents*, which makes it exist."""
        await self.store(backup.manifest_file, len(manifest), manifest, backup.manifest_tags())
        # A deletion removes a manifest, lists, and then removes files. So it has either removed a
        # parent's manifest by now, or it will see this one.
        index = await self.index(backup.vm_id)
        if any(map(index.missing_files, (backup, *parents))):
            await self._forget(_manifests(index, [backup]))
            raise VmConflictError(
                f"cannot back up {backup.vm_name}",
                why="the previous backup was deleted while this one was running",
                remedy="run the backup again",
            )
        await reserve.fill(self._restic.files)

    async def read(self, index: Index, name: str, descriptor: int = subprocess.PIPE) -> bytes:
        """Return a file, or write it to *descriptor*. restic verifies every chunk."""
        arguments = "dump", self._snapshot_of(index, name), f"/{name}"
        return await self._restic.run(*arguments, action="read", stdout=descriptor, reads_only=True)

    async def restore(self, index: Index, name: str, folder: Path) -> None:
        """Write a file into *folder*, several packs at once. restic verifies every chunk."""
        options = "--quiet", f"--include=/{name}", f"--target={folder}"
        snapshot = self._snapshot_of(index, name)
        await self._restic.run("restore", snapshot, *options, action="read", reads_only=True)

    def _snapshot_of(self, index: Index, name: str) -> str:
        if name not in index.snapshots:
            raise self.damaged(f"{name} is missing")
        return index.snapshots[name]

    async def written_bytes(self) -> int:
        """Return what the running restic has written, to its cache too; 0 if none runs."""
        return await self._restic.written_bytes()

    async def delete(
        self,
        index: Index,
        backups: Sequence[Backup],
        *,
        is_full: bool = False,
        prunes: bool = True,
        held: Callable[[], Awaitable[set[str]]] | None = None,
    ) -> None:
        """Delete *backups*, and free what only they or interrupted backups have stored.

        *is_full*: a backup has run out of space, and may have left data without a snapshot.
        Unless it *prunes*, the data stays until a later deletion does.
        *held* returns the files that VMs are reading; it is asked once the manifests are gone.
        """
        try:
            if (await self._forget_backups(index, backups, held) and prunes) or is_full:
                await self._prune()
        except VmCapacityError:
            await self._delete_without_space(backups, held)
        await reserve.fill(self._restic.files)

    async def _delete_without_space(
        self, backups: Sequence[Backup], held: Callable[[], Awaitable[set[str]]] | None
    ) -> None:
        try:
            await reserve.release(self._restic.files)
            try:
                await self._forget_backups(await self.index(), backups, held)
            except VmCapacityError:
                # There was no reserve. Removing snapshots yields the room for a lock.
                await self._forget_backups(await self.index(), backups, held, locks=False)
            # A plain prune copies what it keeps of a pack before it deletes anything.
            await self._prune("--max-repack-size=0")
            await self._repack_in_steps()
        except VmCapacityError as exc:
            raise VmCapacityError(
                f"cannot free space in backup target {self.name}",
                why=f"restic lacks the room for its lock or its new index: {exc.why}",
                remedy=f"remove other files from that storage or enlarge it, then run `novacron backup target prune {self.name}`",
            ) from exc

    async def _repack_in_steps(self) -> None:
        """Free the unused parts of packs, with the room that each step leaves for the next."""
        before = 0
        for _ in range(MAX_REPACK_ROUNDS):
            free_bytes = await self.free_bytes()
            if free_bytes is not None and free_bytes <= before:
                return
            try:
                await self._prune(*([f"--max-repack-size={free_bytes // 2}"] if free_bytes else []))
            except VmCapacityError:
                # This deletes the copies that the attempt has left.
                await self._prune("--max-repack-size=0")
                return
            if free_bytes is None:
                return
            before = free_bytes

    async def _prune(self, *options: str) -> None:
        await self._restic.run("prune", "--quiet", *options, action="free space in")
        # restic reports success although packs remain.
        if found := re.search("unable to remove.*", self._restic.warnings):
            raise undeleted_error(f"cannot free space in backup target {self.name}", found[0])

    async def _forget_backups(
        self,
        index: Index,
        backups: Sequence[Backup],
        held: Callable[[], Awaitable[set[str]]] | None,
        *,
        locks: bool = True,
    ) -> bool:
        """Remove *backups* and all snapshots that no backup needs; return whether there were any."""
        await self._forget(_manifests(index, backups), locks=locks)
        index = await (self._list("--tag", TAG) if locks else self.index())
        if index.unreadable:
            # It may be the manifest of a backup, whose files would pass for garbage.
            raise damaged_error(
                f"cannot free space in backup target {self.name}", index.unreadable[0]
            )
        spared = await held() if held else set()
        garbage = [one for one in index.garbage(backups, clock.wall()) if one.name not in spared]
        await self._forget([file.snapshot for file in garbage], locks=locks)
        return bool(backups or garbage)

    async def check(self) -> None:
        """Read and verify everything. Backups wait meanwhile."""
        await self.bypass_caches()
        await self._restic.run("check", "--read-data", action="verify", reads_only=True)

    async def _forget(self, snapshots: Sequence[str], *, locks: bool = True) -> None:
        """Remove snapshots, which frees no data. Unless it *locks*, that needs no free space."""
        for start in range(0, len(snapshots), MAX_IDS_PER_CALL):
            ids, warnings = snapshots[start : start + MAX_IDS_PER_CALL], []
            if locks:
                await self._restic.run("forget", "--quiet", *ids, action="delete from")
                warnings = self._restic.warnings.strip().splitlines()
            else:
                for id in ids:
                    await self._restic.files.remove(f"snapshots/{id}")
            # restic 0.17 and 0.18 report success although the target has refused.
            listing = await self._restic.run("list", "snapshots", "--no-lock", action="read")
            if kept := sorted(set(ids).intersection(listing.decode().split())):
                raise undeleted_error(
                    f"cannot delete from backup target {self.name} on {self.node}",
                    "; ".join([f"snapshot {kept[0][:8]} is still listed", *warnings[:1]]),
                )


def _named_ids(lines: Iterable[str]) -> set[str]:
    return {id[:8] for line in lines for id in re.findall(r"\b[0-9a-f]{8,64}\b", line)}


def _manifests(index: Index, backups: Iterable[Backup]) -> list[str]:
    names = {backup.manifest_file for backup in backups}
    return [file.snapshot for file in index.files if file.name in names]
