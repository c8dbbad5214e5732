"""A VM's overlays, as RBD snapshots and clones.

An overlay of a writable volume is at first a second name for the same image, so no write is lost
whichever of the two the VM's record names. *Sealing* then turns the lower one into a snapshot. An
overlay of a sealed volume, as after a restore, is a clone.

Ceph's administrator can remove any RBD snapshot without the index knowing. That costs the volume or
the dirty bitmap that it was, and must cost nothing else: an image's head needs no snapshot.
"""

from __future__ import annotations

import contextlib
import posixpath
import secrets
from collections.abc import Collection, Mapping

from novacron.vm.errors import VmConflictError, VmNotFoundError
from novacron.vm.storage.rbd.index import Entry, new_image_name
from novacron.vm.storage.rbd.server import RbdServer
from novacron.vm.storage.volumes import plan_deletions


def backing_of(name: str, entry: Entry) -> str:
    is_sibling = entry.backing and "/" not in entry.backing
    return f"{posixpath.dirname(name)}/{entry.backing}" if is_sibling else entry.backing


def tree_of(entries: Mapping[str, Entry]) -> dict[str, str]:
    """Map each disk volume to the one that it continues, or to an empty name."""
    return {
        name: "" if "/" in entry.backing else backing_of(name, entry)
        for name, entry in entries.items()
        if name.endswith(".qcow2")
    }


def chain_of(tree: Mapping[str, str], name: str) -> list[str]:
    found = []
    while name in tree:
        found.append(name)
        name = tree[name]
    return found


def obsolete_snapshots(tree: Mapping[str, str], needed: Collection[str]) -> set[str]:
    return {lower for name in needed for lower in chain_of(tree, name)}.difference(needed)


def clones_to_flatten(entries: Mapping[str, Entry]) -> set[str]:
    """Return the images whose parent no volume refers to; each would lengthen the path of reads."""
    images = {"", *(entry.image for entry in entries.values())}
    return {entry.image for entry in entries.values() if entry.parent not in images}


class RbdSnapshots:
    def __init__(self, server: RbdServer) -> None:
        self._index = server.index
        self._call = server.call

    async def siblings(self, name: str) -> dict[str, Entry]:
        return await self._index.list(posixpath.dirname(name) + "/")

    async def require_existing(self, image: str, *names: str) -> None:
        """Raise VmNotFoundError unless Ceph has these snapshots. An empty name is the head."""
        if missing := set(names) - {"", *await self._call("snapshots", image)}:
            raise VmNotFoundError(
                f"RBD snapshot {image}@{min(missing)} is missing",
                why="it was removed in Ceph",
                remedy="run `novacron pool check` to see which snapshots and images are affected",
                missing="volume",
            )

    async def clone(self, name: str, source: Entry, size_bytes: int = 0, **fields: object) -> None:
        await self.require_existing(source.image, source.snapshot)
        entry = Entry(image=new_image_name(name)).changed(**fields)
        async with self._index.creating(entry):
            await self._call("clone", source.image, source.snapshot, entry.image)
            if size_bytes:
                await self._call("resize", entry.image, size_bytes)
            await self._index.commit({name: entry})

    async def copy(self, name: str, source: str) -> None:
        """Clone another VM's volume. Ceph keeps the shared blocks as long as either needs them."""
        entry, entries = await self._index.get(source), await self.siblings(source)
        image = entries[chain_of(tree_of(entries), source)[-1]].backing
        sealed = Entry(image=entry.image, snapshot=entry.snapshot or secrets.token_hex(8))
        async with self._index.creating(sealed):
            if not entry.snapshot:
                await self._call("snapshot", sealed.image, sealed.snapshot)
            await self.clone(name, sealed, backing=image, opened=True)

    async def create_overlay(self, name: str, backing: str) -> None:
        await self.seal(backing)
        lower, reference = await self._index.get(backing), posixpath.basename(backing)
        if lower.snapshot:
            await self.clone(name, lower, backing=reference, parent=lower.image)
            return
        bitmaps = {bitmap: since for bitmap, since in lower.bitmaps.items() if since}
        upper = Entry(image=lower.image, backing=reference, parent=lower.parent, bitmaps=bitmaps)
        await self._index.commit({name: upper})

    async def _unsealed(self, image: str) -> dict[str, Entry]:
        """Return the names of an image's head: none, one, or a volume and then its overlay."""
        users = await self._index.users(image)
        heads = {name: entry for name, entry in users.items() if not entry.snapshot}
        return dict(sorted(heads.items(), key=lambda item: backing_of(*item) in heads))

    async def seal(self, name: str, *, opened: bool = False) -> None:
        """Take the pending snapshot of the volume's image, if there is one."""
        heads = await self._unsealed((await self._index.get(name)).image)
        if len(heads) < 2:
            return
        (lower_name, lower), (upper_name, upper) = heads.items()
        snapshot = secrets.token_hex(8)
        bitmaps = {bitmap: since or snapshot for bitmap, since in upper.bitmaps.items()}
        async with self._index.creating(lower.changed(snapshot=snapshot)) as sealed:
            await self._call("snapshot", lower.image, snapshot)
            upper = upper.changed(bitmaps=bitmaps, opened=opened)
            await self._index.commit({lower_name: sealed, upper_name: upper})

    async def make_writable(self, name: str) -> Entry:
        """Give a VM's active volume an image's head to itself."""
        entry = await self._index.get(name)
        heads = [*await self._unsealed(entry.image)]
        if len(heads) == 2 and heads[0] == name:
            # No record names that overlay, and it has no content of its own.
            await self._index.commit({heads[1]: None})
        elif entry.snapshot:
            # A trash entry, or a restore that was rolled back.
            await self.clone(name, entry, backing=entry.backing, parent=entry.image)
        else:
            await self.seal(name)
        if not (entry := await self._index.get(name)).opened:
            await self._index.commit({name: entry.changed(opened=True)})
        return entry

    async def usable_bitmaps(self, entry: Entry) -> set[str]:
        existing = await self._call("snapshots", entry.image) if entry.bitmaps else ()
        return {bitmap for bitmap, since in entry.bitmaps.items() if since in existing}

    async def lost_bitmaps(self, entries: Mapping[str, Entry]) -> dict[str, set[str]]:
        """Return, by volume, the bitmaps whose RBD snapshot Ceph no longer has."""
        existing: dict[str, list[str]] = {}
        for image in {one.image for one in entries.values() if one.bitmaps}:
            with contextlib.suppress(VmNotFoundError):
                existing[image] = ["", *await self._call("snapshots", image)]
        lost = {
            name: {key for key, since in one.bitmaps.items() if since not in existing[one.image]}
            for name, one in entries.items()
            if one.image in existing
        }
        return {name: bitmaps for name, bitmaps in lost.items() if bitmaps}

    async def forget_lost_bitmaps(self, prefix: str) -> None:
        for name, bitmaps in (await self.lost_bitmaps(await self._index.list(prefix))).items():
            for bitmap in bitmaps:
                await self.remove_bitmap(name, bitmap)

    async def add_bitmap(self, name: str, bitmap: str) -> None:
        entry = await self._index.get(name)
        if len(heads := await self._unsealed(entry.image)) == 2:
            # It must begin exactly at the pending snapshot, which the backup reads.
            name, entry = heads.popitem()
            await self._index.commit({name: entry.changed(bitmaps=entry.bitmaps | {bitmap: ""})})
            return
        entry = entry.changed(bitmaps=entry.bitmaps | {bitmap: secrets.token_hex(8)})
        async with self._index.creating(entry):
            await self._call("snapshot", entry.image, entry.bitmaps[bitmap])
            await self._index.commit({name: entry})

    async def remove_bitmap(self, name: str, bitmap: str) -> None:
        users = await self._index.users((await self._index.get(name)).image)
        await self._index.commit(
            {
                name: one.changed(bitmaps={k: v for k, v in one.bitmaps.items() if k != bitmap})
                for name, one in users.items()
                if bitmap in one.bitmaps
            }
        )

    async def prune(self, prefix: str, needed: Collection[str], discarded: Collection[str]) -> None:
        """Delete the *discarded* volumes, and the snapshots that are not *needed*."""
        entries = await self._index.list(prefix)
        tree = tree_of(entries)
        removed = obsolete_snapshots(tree, needed).union(plan_deletions(tree, needed, discarded))
        heads = {name: one.image for name, one in entries.items() if not one.snapshot}
        lost = set(heads.values()) - {heads[name] for name in heads.keys() - removed}
        if lost and (clients := await self._call("watchers", sorted(lost))):
            raise VmConflictError(
                f"cannot delete RBD image {min(lost)}",
                why=f"the Ceph client {clients[0]} has it open",
                remedy="run `novacron pool check` to compare the records with the images",
            )
        changes: dict[str, Entry | None] = dict.fromkeys(removed)
        for name in tree.keys() - removed:
            entry = entries[name]
            while (lower := backing_of(name, entry)) in removed:
                changes[name] = entry = entry.changed(backing=entries[lower].backing, opened=True)
        await self._index.commit(changes)

    async def plan_flattening(self, entries: Mapping[str, Entry]) -> list[str]:
        """Return the images of one VM to flatten, each after those that read through it.

        librbd does not watch the parents of an open image. It misses that one is flattened, and
        reads zeros once Ceph has freed that one's own parent. So the VM's own clones of an image are
        flattened first, and an image that another VM reads through keeps its parent.
        """
        own, counts = {one.image for one in entries.values()}, dict[str, int]()
        for image in clones_to_flatten(entries):
            has_parent = await self._call("ancestors", image, "")
            descendants = await self._call("descendants", image) if has_parent else []
            if own.issuperset(descendants):
                counts.setdefault(image, len(descendants))
                for one in descendants:
                    counts[one] = len(await self._call("descendants", one))
        return sorted(counts, key=lambda image: (counts[image], image))

    async def flatten(self, prefix: str) -> None:
        for image in await self.plan_flattening(await self._index.list(prefix)):
            await self._call("flatten", image)
            users = await self._index.users(image)
            await self._index.commit({name: one.changed(parent="") for name, one in users.items()})
