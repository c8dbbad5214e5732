"""Frees the space of overlays that no disk or snapshot refers to.

A file with a single overlay is merged with it, in place and in the direction that copies less: a
*commit* writes the overlay into its backing file, a *stream* fills the overlay from it. Neither
ever changes the content of a needed volume. A file shared by several overlays stays.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Collection, Mapping
from functools import partial
from pathlib import Path

import trio

from novacron.durable import fsync_directory
from novacron.files.hung_mounts import run_or_abandon
from novacron.parsing.text import format_size
from novacron.record import Record
from novacron.units import MIB
from novacron.vm.errors import VmCapacityError, VmConflictError
from novacron.vm.storage import (
    bitmaps,
    block_jobs,
    block_nodes,
    files,
    missed_writes,
    qcow2,
    qemu_img,
)
from novacron.vm.storage.block_nodes import DISK_TIMEOUT_SECONDS, RunningVm
from novacron.vm.storage.directory import (
    chains,
    image_locks,
    paced_commit,
    pulling,
    rebasing,
    stored_bitmaps,
)
from novacron.vm.storage.driver import VolumeOwner
from novacron.vm.storage.pool import Pool, sync
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.qemu_img import Progress
from novacron.vm.storage.volumes import COMMIT_MARK_SUFFIX, overlays_of, plan_deletions

CHEAP_STREAM_BYTES = 256 * MIB
"""A live commit renames a snapshot's volume, which is not worth it to save copying this much."""
WALK_RATIO = 256
"""QEMU's stream visits every 512 KiB of a disk, which is like copying this fraction of its size."""
ACTION = "merge overlays"


class Merge(Record):
    """A possible merge: *lower* is needed only by its single overlay, *upper*."""

    lower: str
    upper: str


def plan_merges(tree: Mapping[str, str], needed: Collection[str]) -> list[Merge]:
    """Return the overlay merges that are possible now, never of an unrecorded overlay. Pure."""
    overlays = overlays_of(tree)
    return [
        Merge(lower, uppers[0])
        for lower, uppers in sorted(overlays.items())
        if lower not in needed
        and len(uppers) == 1
        and (uppers[0] in needed or len(overlays[uppers[0]]) > 1)
    ]


def marked_overlays(pool: Pool, directory: str) -> set[str]:
    """Return the overlays that are marked as committed. Blocks."""
    markers = pool.path_of(directory).glob(f"*{COMMIT_MARK_SUFFIX}")
    return {f"{directory}/{path.name.removesuffix(COMMIT_MARK_SUFFIX)}" for path in markers}


class OverlayMerger:
    """Merges and deletes the unneeded overlays of one VM in one pool.

    A driver whose qcow2 volumes are no files overrides the methods that touch them.
    """

    _discard = "unmap"  # the option of QEMU's nodes

    def __init__(
        self,
        pools: Pools,
        pool: Pool,
        directory: str,
        owner: VolumeOwner,
        progress: Progress | None,
    ) -> None:
        self._pools = pools
        self._pool = pool
        self._paths: chains.VolumePaths = pool
        self._run_on_bitmaps: stored_bitmaps.Run = partial(stored_bitmaps.run_on_files, pool)
        self._directory = directory
        self._owner = owner
        self._progress = progress
        self._committed: set[str] = set()
        self._tree: dict[str, str] = {}
        self._nodes: dict[str, str] = {}  # block nodes of the files that QEMU has open

    async def run(self, discarded: Collection[str], *, delete_only: bool) -> None:
        """Delete the VM's discarded overlays and merge the unneeded ones, until none is left."""
        while True:
            await self._delete_unneeded_overlays(discarded)
            if delete_only:
                return
            refusal = None
            for merge in plan_merges(self._tree, self._owner.needed()):
                try:
                    await self._merge_overlay_pair(merge)
                    break
                except _NoSpaceError as exc:
                    # Another merge may free the space.
                    refusal = exc
            else:
                if refusal is not None:
                    raise refusal
                return

    async def reconcile(self, guest: RunningVm, written: Collection[str]) -> None:
        """Update the VM's record to name the files that QEMU is really writing to."""
        await self._load_backing_file_tree()
        await pulling.recover(guest, self._paths, written, self._tree, self._nodes)
        await block_jobs.remove_filter(guest)
        await self._bypass_committed_overlays(guest)
        for name in written:
            if name in self._nodes:
                await missed_writes.forget(guest, self._nodes[name])
            backing = self._tree.get(name, "")
            if backing not in self._nodes or backing in self._owner.needed():
                continue
            unopened = not self._nodes.keys() & overlays_of(self._tree).get(backing, ())
            # An overlay from QEMU's command line stays open after the guest has left it.
            if unopened or self._nodes[backing] in await block_nodes.query_attached_nodes(guest):
                await self._record_commit(Merge(backing, name))
        if self._committed:
            await self._delete_unneeded_overlays(())
        merges = plan_merges(self._tree, self._owner.needed())
        if targets := [self._nodes[one.lower] for one in merges if {*one} <= self._nodes.keys()]:
            await block_jobs.release_targets(guest, targets)

    async def _load_backing_file_tree(self) -> None:
        self._tree = await self._read_tree()
        guest = self._owner.guest
        opened = await block_nodes.open_files(guest) if guest is not None else {}
        names = {*self._tree, *await run_or_abandon(self._base_image_files)}
        paths = {name: block_nodes.file_key(self._paths.path_of(name)) for name in names}
        self._nodes = {name: opened[path] for name, path in paths.items() if path in opened}

    async def _read_tree(self) -> dict[str, str]:
        return await run_or_abandon(chains.read_tree, self._pool, self._directory)

    async def _remove(self, *names: str) -> None:
        for name in names:
            await files.remove_pool_file(self._pool, name)

    async def _is_locked(self, name: str) -> bool:
        return await image_locks.is_locked(self._pools, self._pool, self._pool.path_of(name))

    async def _rebase_idle(self, name: str, reference: str, merge: Merge) -> None:
        path, sandbox = self._pool.path_of(name), self._sandbox(merge)
        await qemu_img.rebase(path, reference, format="qcow2", what=ACTION, sandbox=sandbox)

    def _base_image_files(self) -> list[str]:
        """Return the paths of the images at the bottom of the VM's backing chains."""
        roots = [name for name, backing in self._tree.items() if not backing]
        references = {name: qcow2.read_header(self._paths.path_of(name)).backing for name in roots}
        return [chains.resolve_backing(name, one) for name, one in references.items() if one]

    async def _delete_unneeded_overlays(self, discarded: Collection[str]) -> None:
        await self._load_backing_file_tree()
        committed = await run_or_abandon(marked_overlays, self._pool, self._directory)
        deletions = plan_deletions(
            self._tree, self._owner.needed(), {*discarded, *committed, *self._committed}
        )
        if deletions or committed:
            # After the listing: one from after a takeover could show the new owner's disk as unused.
            await self._owner.confirm()
        if (guest := self._owner.guest) is not None and self._nodes.keys() & deletions:
            for name in reversed(deletions):
                if name in self._nodes:
                    await block_jobs.close_node(guest, self._nodes[name])
            await self._load_backing_file_tree()
        for name in deletions:
            await self._check_unused(name)
        await self._remove(*deletions)
        for name in deletions:
            del self._tree[name]
        for name in committed:
            await files.remove_pool_file(self._pool, name + COMMIT_MARK_SUFFIX)

    async def _check_unused(self, name: str) -> None:
        """Raise VmConflictError if a QEMU has the overlay open; the records may be stale."""
        if name in self._nodes or await self._is_locked(name):
            raise VmConflictError(
                f"cannot delete the overlay {name}",
                why="a QEMU process has the file open",
                remedy="run `novacron pool check` to compare the records with the files",
            )

    async def _merge_overlay_pair(self, merge: Merge) -> None:
        lower, upper = merge
        guest = self._owner.guest
        changed = {lower, upper, *overlays_of(self._tree).get(upper, ())}
        if not changed <= self._nodes.keys():
            # No fence stops qemu-img, or the rename that follows it.
            await self._owner.withdraw()
        if guest is None or lower not in self._nodes:
            await self._check_unused(lower)
            commit = await self._is_free_commit(merge) or await self._should_commit(merge)
            await (self._commit_offline if commit else self._stream_offline)(merge)
        elif upper not in self._nodes:
            # The guest writes to a file that the record does not name.
            raise VmConflictError(
                f"cannot {ACTION} of {guest.name}",
                why=f"QEMU has {lower} open, but not its overlay {upper}",
                remedy=f"novacron vm restart {guest.name}",
            )
        else:
            active = not self._nodes.keys() & overlays_of(self._tree)[upper]
            pull = (
                await pulling.plan(guest, self._paths, lower, upper, self._nodes, self._discard)
                if active
                else None
            )
            walk_bytes = pulling.MIN_SAVED_BYTES if pull else await self._walk_bytes(upper)
            commit = await self._should_commit(
                merge, 0 if active else CHEAP_STREAM_BYTES, walk_bytes=walk_bytes
            )
            if pull and not commit and await pulling.drop_backing_file(guest, pull, self._progress):
                await block_jobs.close_node(guest, pull.lower)
                await self._owner.confirm()
                await self._remove(lower)
                return
            async with block_jobs.cancelled_on_error(guest):
                if not commit:
                    await self._stream_live(guest, merge)
                elif active:
                    await self._commit_active(guest, merge)
                else:
                    await self._commit_live(guest, merge)

    async def _is_free_commit(self, merge: Merge) -> bool:
        """Return whether the overlay is empty, as after a stopped VM's backup or site round."""
        lower, upper = (self._paths.path_of(name) for name in merge)
        if merge.lower.endswith(qcow2.LINKED_SUFFIX):
            return False
        return await run_or_abandon(qcow2.changes_nothing, upper, lower)

    async def _walk_bytes(self, name: str) -> int:
        header = await run_or_abandon(qcow2.read_header, self._paths.path_of(name))
        return header.size_bytes // WALK_RATIO

    async def _should_commit(
        self, merge: Merge, stream_up_to_bytes: int = 0, *, walk_bytes: int = 0
    ) -> bool:
        """Choose commit over stream if it copies less. Raises _NoSpaceError if neither fits.

        *walk_bytes* is what only a stream costs besides its data.
        """
        lower, upper = (self._paths.path_of(name) for name in merge)
        lower_bytes, upper_bytes = [await files.used_bytes(self._pool, [name]) for name in merge]
        free_bytes = (await self._pools.space(self._pool)).free_bytes
        may_commit = not merge.lower.endswith(qcow2.LINKED_SUFFIX)
        commit = may_commit and lower_bytes + walk_bytes >= max(upper_bytes, stream_up_to_bytes)
        if 2 * (upper_bytes if commit else lower_bytes) <= free_bytes:
            return commit
        growth = qcow2.growth_bytes
        by_commit = await run_or_abandon(partial(growth, upper, lower, overwrite=True))
        by_stream = await run_or_abandon(partial(growth, lower, upper, overwrite=False))
        by_commit = by_commit if may_commit else by_stream + 1
        if min(by_commit, by_stream) > free_bytes:
            raise _NoSpaceError(
                f"not enough space to {ACTION} in pool {self._pool.name}",
                why=f"the merge temporarily needs {format_size(min(by_commit, by_stream))}, but only "
                f"{format_size(free_bytes)} is free",
                remedy="free space in the pool; the merge is retried automatically",
            )
        return by_commit <= by_stream

    def _sandbox(self, merge: Merge) -> qemu_img.Sandbox:
        directory = self._pool.path_of(self._directory)
        return qemu_img.Sandbox.of_volume(self._pool, merge.upper, directory)

    async def _backing_of(self, name: str) -> tuple[str, str]:
        """Return the pool-relative path and the format of the backing file of *name*."""
        header = await run_or_abandon(qcow2.read_header, self._paths.path_of(name))
        return chains.resolve_backing(name, header.backing), header.backing_format or "qcow2"

    async def _commit_offline(self, merge: Merge) -> None:
        """Write an overlay into its backing file with qemu-img; no QEMU has them open."""
        lower, upper = (self._paths.path_of(name) for name in merge)
        name = await self._prepare_idle(merge.upper)
        await stored_bitmaps.prepare_commit(self._run_on_bitmaps, upper, lower)
        # Even with nothing to commit, qemu-img would rewrite all bitmaps of both files.
        if not await self._is_free_commit(merge):
            await qemu_img.commit(
                name, what=ACTION, progress=self._progress, sandbox=self._sandbox(merge)
            )
        await stored_bitmaps.copy(self._run_on_bitmaps, upper, lower)
        await self._replace_overlay(merge)

    async def _prepare_idle(self, name: str) -> Path | str:
        """Check the backing chain of a volume, and return the name by which qemu-img opens it."""
        await prepare_chain(self._pool, name)
        return self._pool.path_of(name)

    async def _replace_overlay(self, merge: Merge) -> None:
        """Give the merged file the overlay's name, so no record and no other overlay changes."""
        lower, upper = (self._pool.path_of(name) for name in merge)

        def rename_merged_over_overlay() -> None:
            os.rename(lower, upper)
            fsync_directory(upper.parent)

        await run_or_abandon(sync, lower)
        await trio.to_thread.run_sync(rename_merged_over_overlay)

    async def _stream_offline(self, merge: Merge) -> None:
        """Copy a backing file's data into its overlay without a QEMU, and delete that file."""
        await prepare_chain(self._pool, merge.upper)
        backing, format = await self._backing_of(merge.lower)
        upper = self._pool.path_of(merge.upper)
        reference = backing and chains.backing_reference(merge.upper, backing)
        await rebasing.drop_backing_files(
            upper,
            1,
            reference,
            format=format,
            what=ACTION,
            progress=self._progress,
            sandbox=self._sandbox(merge),
        )
        await self._remove(merge.lower)

    async def _stream_live(self, guest: RunningVm, merge: Merge) -> None:
        """Have the running QEMU copy a backing file into its overlay, and delete that file."""
        arguments = {"device": self._nodes[merge.upper]}
        if backing := (await self._backing_of(merge.lower))[0]:
            reference = chains.backing_reference(merge.upper, backing)
            arguments |= {"base-node": self._nodes[backing], "backing-file": reference}
        await block_jobs.start(guest, "block-stream", arguments)
        await block_jobs.wait_copied(guest, self._progress)
        await self._write_back(merge.upper)
        await block_jobs.flush(guest, self._nodes[merge.upper])
        await block_jobs.finalize(guest, self._nodes[merge.lower])
        await run_or_abandon(sync, self._paths.path_of(merge.upper))
        await self._owner.confirm()
        await self._remove(merge.lower)

    async def _commit_active(self, guest: RunningVm, merge: Merge) -> None:
        """Commit the active overlay, pausing the guest while the record switches files."""
        lower, upper = (self._nodes[name] for name in merge)
        target, overlay = (self._paths.path_of(name) for name in merge)
        plan = await run_or_abandon(paced_commit.plan, overlay, target)
        arguments = {"device": upper, "base-node": lower}
        options = arguments | (paced_commit.JOB_OPTIONS if plan else {})
        may_miss_writes = False
        if not await block_nodes.has_lossy_mirror_start(guest):  # An active commit is a mirror job.
            await block_jobs.start(guest, "block-commit", options)
        elif await block_nodes.query_version(guest) >= block_nodes.TARGET_IS_ZERO_VERSION:
            # The job would take a block that the node has copied for zero still, and so would not
            # zero it for the guest.
            async with self._owner.paused():
                await block_jobs.start(guest, "block-commit", options)
                await block_jobs.wait_scanned(guest)
        else:
            may_miss_writes = True
            await missed_writes.start_recording(guest, upper)
            # The job must not end by itself while the node writes to the backing file.
            await block_jobs.start(guest, "block-commit", options | {"on-error": "stop"})
        if plan or may_miss_writes:
            await block_jobs.wait_scanned(guest)
        if plan:
            await paced_commit.settle(guest, plan)
        if may_miss_writes:
            # This holds the guest's requests back until those of the job have ended.
            await missed_writes.stop_recording(guest, upper)
        if plan:
            await paced_commit.copy(guest, upper, lower, plan, self._progress)
        if may_miss_writes:
            await block_jobs.wait_copied(guest, self._progress)
            await self._write_back(*merge)
            await missed_writes.copy(guest, upper, lower)
        await block_jobs.wait_copied(guest, self._progress)
        await bitmaps.replace(guest, upper, lower)
        await self._write_back(*merge)
        async with self._owner.paused():
            await block_jobs.complete(guest)
            await block_jobs.finalize(guest, upper)
            await self._record_commit(merge)
        await guest.refresh_disks()

    async def _commit_live(self, guest: RunningVm, merge: Merge) -> None:
        """Commit a running VM's overlay; QEMU reopens files by name, so the record is updated."""
        lower, upper = (self._nodes[name] for name in merge)
        await block_jobs.start_commit_below(guest, upper, lower)
        await block_jobs.wait_copied(guest, self._progress)  # A ready job has flushed.
        await self._record_commit(merge)
        await block_jobs.complete_commit_below(guest)
        await self._bypass_committed_overlays(guest)
        reference = chains.backing_reference(merge.upper, merge.lower)
        for name in overlays_of(self._tree)[merge.upper]:
            if name not in self._nodes:
                await self._rebase_idle(name, reference, merge)
            await self._write_back(name)

    async def _bypass_committed_overlays(self, guest: RunningVm) -> None:
        """Take the committed overlays that QEMU no longer reads out of the open files' headers."""
        marked = await run_or_abandon(marked_overlays, self._pool, self._directory)
        overlays = overlays_of(self._tree)
        for committed in sorted((marked | self._committed) & self._tree.keys()):
            opened = self._nodes.keys() & overlays[committed]
            if not opened or self._tree[committed] not in self._nodes:
                continue
            if committed in self._nodes:
                # QEMU refuses this while the chain has the node.
                await block_jobs.close_node(guest, self._nodes[committed])
                if self._nodes[committed] in await block_nodes.query_block_node_names(guest):
                    continue
                del self._nodes[committed]
            top = name = min(opened)
            while above := self._nodes.keys() & overlays[top]:
                top = min(above)
            arguments = {
                "device": self._nodes[top],
                "image-node-name": self._nodes[name],
                "backing-file": chains.backing_reference(name, self._tree[committed]),
            }
            await guest.execute("change-backing-file", arguments, within=DISK_TIMEOUT_SECONDS)
            await run_or_abandon(sync, self._paths.path_of(name))

    async def _write_back(self, *names: str) -> None:
        """Empty the host's page cache of these files, so that QEMU's flush stalls no guest."""
        for name in names:
            await run_or_abandon(sync, self._paths.path_of(name))

    async def _record_commit(self, merge: Merge) -> None:
        """Point the record at the lower file, and mark the committed overlay for deletion."""

        def write_merged_marker() -> None:
            """Create the marker file that says an overlay was committed and can be deleted."""
            # Without a marker, as in a pool with no inode left, a crash only leaves an orphan.
            with contextlib.suppress(OSError):
                self._pool.path_of(merge.upper + COMMIT_MARK_SUFFIX).touch()
                fsync_directory(self._pool.path_of(self._directory))

        await self._owner.confirm()
        await trio.to_thread.run_sync(write_merged_marker)
        await self._owner.rename(merge.upper, merge.lower)
        self._committed.add(merge.upper)


class _NoSpaceError(VmCapacityError):
    """A merge was not started: filling the pool would pause its VMs."""


async def prepare_chain(pool: Pool, name: str) -> list[chains.ChainLink]:
    """Check and return a volume's backing chain, shortening long backing names where unlocked."""
    links = await run_or_abandon(chains.read_chain, pool, name)
    for link in chains.links_to_shorten(pool, links):
        path, prefix = pool.path_of(link.name), chains.long_prefix(link.name)
        await trio.to_thread.run_sync(qcow2.strip_backing_prefix, path, prefix)
    return links
