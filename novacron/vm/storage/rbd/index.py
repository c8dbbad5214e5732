"""The pool's index: the keys of one RADOS object, which change atomically.

``machines/ID/FILE``, ``images/FILE`` and ``trash/…`` map a volume to an RBD image or snapshot, and
``refs/IMAGE/VOLUME`` is the reverse. ``incoming/NODE.RANDOM`` names what a node is creating or has
yet to delete, so that a crash leaks nothing. Other images in the Ceph pool are never touched.
"""

from __future__ import annotations

import contextlib
import logging
import random
import secrets
from collections.abc import AsyncIterator, Iterator, Mapping
from contextvars import ContextVar
from pathlib import PurePosixPath
from typing import Any, Final, Self

import trio
from pydantic import Field

from novacron.files.stored import Stored
from novacron.pacing import clock
from novacron.vm.errors import VmConflictError, VmError
from novacron.vm.storage.files import missing_volume_error
from novacron.vm.storage.rbd.client import CephClient

log = logging.getLogger("novacron.vm")

BUSY_PAUSES_SECONDS: Final = (0.25, 0.5, 1.0, 2.0, 4.0)
"""The longest pause before each further attempt to free an image that Ceph calls busy."""


_REQUIRED_KEYS: ContextVar[tuple[tuple[Index, str, str], ...]] = ContextVar("keys", default=())
"""An index, a VM's directory in it, and the key without which that directory must not change."""


class Entry(Stored):
    image: str = ""  # empty in the entry that marks a VM's directory
    snapshot: str = ""  # empty for the image's writable head
    backing: str = ""
    """The volume that it continues: a name in its own directory, or ``images/FILE``."""
    parent: str = ""  # the same VM's image that this one is a clone of
    bitmaps: dict[str, str] = Field(default_factory=dict)
    """The snapshot at which each dirty bitmap begins; empty until the backing volume has one."""
    opened: bool = False  # whether anything may have written to it
    created_at: float = Field(default_factory=clock.wall)

    def snapshots(self) -> set[str]:
        return {self.snapshot, *self.bitmaps.values()} - {""}

    def changed(self, **fields: Any) -> Self:
        return self.model_copy(update=fields)


def new_image_name(volume: str) -> str:
    """Return a name that shows the VM and the disk in ``rbd ls``."""
    path = PurePosixPath(volume)
    title = path.stem.partition("_")[0][:20]
    return f"novacron-{path.parent.name[:8]}-{title}-{secrets.token_hex(6)}"


class Index:
    def __init__(self, client: CephClient, node: str) -> None:
        self._client = client
        self._incoming = f"incoming/{node}."
        self._in_progress: set[str] = set()
        self._held: set[str] = set()
        """Images that stayed busy through all pauses, which must not recur for each snapshot."""
        self.cached: dict[str, Entry] = {}
        """The entries as last read or written, for building QEMU's options without I/O."""

    async def list(self, prefix: str) -> dict[str, Entry]:
        found = await self._client.call("keys", prefix)
        return {key: Entry.model_validate_json(text) for key, text in found.items()}

    async def find(self, name: str) -> Entry | None:
        return (await self.list(name)).get(name)

    async def get(self, name: str) -> Entry:
        if (entry := await self.find(name)) is None:
            raise missing_volume_error(self._client.pool, name)
        self.cached[name] = entry
        return entry

    async def check_unused(self, name: str) -> None:
        if await self.find(name):
            raise VmConflictError(
                f"cannot create {name}", why=f"it already exists in pool {self._client.pool}"
            )

    async def users(self, image: str) -> dict[str, Entry]:
        prefix = f"refs/{image}/"
        return {key.removeprefix(prefix): one for key, one in (await self.list(prefix)).items()}

    @contextlib.contextmanager
    def requiring(self, directory: str, key: str) -> Iterator[None]:
        """Have Ceph refuse the block's commits in *directory* once *key* is gone, however late."""
        token = _REQUIRED_KEYS.set((*_REQUIRED_KEYS.get(), (self, f"{directory}/", key)))
        try:
            yield
        finally:
            _REQUIRED_KEYS.reset(token)

    async def commit(self, changes: Mapping[str, Entry | None]) -> None:
        """Set or remove entries atomically, then delete what only the former ones referred to."""
        keys: dict[str, str | None] = {}
        garbage = {}
        for name, entry in changes.items():
            if (old := await self.find(name)) and old.image:
                keys[f"refs/{old.image}/{name}"] = None
                garbage[self._incoming + secrets.token_hex(8)] = old
            keys[name] = entry.model_dump_json() if entry else None
            if entry and entry.image:
                keys[f"refs/{entry.image}/{name}"] = keys[name]
        if keys:
            notes = {key: old.model_dump_json() for key, old in garbage.items()}
            required = [
                key
                for index, prefix, key in _REQUIRED_KEYS.get()
                if index is self and any(name.startswith(prefix) for name in changes)
            ]
            await self._client.call("update", keys | notes, required)
        for name, entry in changes.items():
            self.cached.pop(name, None)
            self.cached |= {name: entry} if entry else {}
        for key, old in garbage.items():
            await self._collect(key, old)

    @contextlib.asynccontextmanager
    async def creating(self, entry: Entry) -> AsyncIterator[Entry]:
        """Delete the image or snapshot that the block creates, unless it commits a use of it."""
        key = self._incoming + secrets.token_hex(8)
        self._in_progress.add(key)
        try:
            await self._client.call("update", {key: entry.model_dump_json()})
            yield entry
            await self._collect(key, entry)
        finally:
            self._in_progress.discard(key)

    async def sweep(self) -> None:
        """Delete what this node's failed and interrupted operations have left."""
        for key, entry in (await self.list(self._incoming)).items():
            if key not in self._in_progress:
                await self._collect(key, entry)

    async def _collect(self, key: str, entry: Entry) -> None:
        try:
            await self._free_with_retries(entry)
            await self._client.call("update", {key: None})
        except VmError as exc:
            # Ceph counts a killed client as a user of its images for another 30 seconds.
            log.warning("the space of RBD image %s will be freed later: %s", entry.image, exc)

    async def _free_with_retries(self, entry: Entry) -> None:
        """All nodes remove a shared image at once. Each opens it for that, so Ceph can refuse all."""
        for seconds in () if entry.image in self._held else BUSY_PAUSES_SECONDS:
            with contextlib.suppress(VmConflictError):
                await self._free(entry)
                return
            await trio.sleep(random.uniform(0, seconds))
        self._held.add(entry.image)
        await self._free(entry)
        self._held.discard(entry.image)

    async def _free(self, entry: Entry) -> None:
        call = self._client.call
        if users := (await self.users(entry.image)).values():
            for snapshot in entry.snapshots().difference(*(one.snapshots() for one in users)):
                await call("remove_snapshot", entry.image, snapshot)
            if not entry.snapshot and all(one.snapshot for one in users):
                await call("resize", entry.image, 0)  # Snapshots keep their size and content.
        else:
            await call("remove", entry.image)
