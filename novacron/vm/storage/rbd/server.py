"""A node's access to one Ceph pool, and the copying of files into and out of it.

The pool's local directory holds its settings, uploads until they are checked, the
cloud-init seeds of running VMs, and recently used copies of images.
"""

from __future__ import annotations

import contextlib
import json
import math
import secrets
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from novacron.pacing import stalls
from novacron.vm.errors import VmError
from novacron.vm.storage import qemu_img
from novacron.vm.storage.pool import Capabilities, Pool, PoolUnavailableError
from novacron.vm.storage.qemu_img import Progress
from novacron.vm.storage.rbd.client import INSTALL_HINT, CephClient, full_error, unreachable_error
from novacron.vm.storage.rbd.index import Entry, Index, new_image_name
from novacron.vm.storage.rbd.settings import CephSettings
from novacron.vm.storage.rbd.streams import CHUNK_BYTES

PROBE_TIMEOUT_SECONDS = 10.0
MAX_OUTAGE_SECONDS = 30.0
"""After the first failed probe; then running operations fail. Ceph takes about 25 seconds to replace a dead OSD."""
WORKER_ATTEMPTS: Final = 3
WORKER_CRASH_SECONDS: Final = 4.0
"""A worker that is gone sooner has crashed, which QEMU's own connection does not notice."""
HANG_SECONDS: Final = 15.0
"""A worker that cannot connect to the monitors has said so by then."""
FORMAT: Final = "1"
CAPABILITIES: Final = Capabilities(
    fences_writers=True,
    bitmaps_keep_blocks=True,
    takes_io_threads=True,
)


def base_of(image_file: str) -> str:
    """Return the volume that disks are cloned from: the image, or a raw copy of a qcow2 file."""
    return f"{image_file}.base" if image_file.endswith(".qcow2") else image_file


class RbdServer:
    """The state that all drivers of one pool share. *node* is unique to this node."""

    def __init__(self, name: str, directory: Path, settings: CephSettings, node: str) -> None:
        self.node = node
        self.client = CephClient(name, settings)
        self.call = self.client.call
        self.index = Index(self.client, node)
        self.pool = Pool(
            name,
            directory,
            shared=True,
            driver_name="rbd",
            capabilities=CAPABILITIES,
            id=settings.id,
            location=f"rbd:{settings.rbd_pool}",
            product="Ceph",
            driver_state=self,
        )
        self.foreign_clients: dict[str, set[str]] = {}
        """By VM id: the clients that had its images open before its QEMU did."""
        self.has_hung = False
        """Whether :meth:`why_unreachable` has hung on an open connection since it last succeeded."""
        self._down_since = math.inf
        self._copies: dict[trio.CancelScope, VmError | None] = {}  # with why it was cancelled

    async def initialize(self) -> str:
        """Create the index unless it exists, try QEMU's access, and return the pool's identity."""
        await self.call("update", {f"format/{FORMAT}": FORMAT})
        await self.call_briefly("space")
        await self.require_not_full()
        async with self.index.creating(Entry(image=new_image_name("pool/probe"))) as entry:
            await self.call("create", entry.image, CHUNK_BYTES)
            with self.copying():
                await qemu_img.run(
                    "info", self.file_name(entry), what="open an RBD image", sandbox=None
                )
        return await self._identity()

    async def _identity(self) -> str:
        return str(uuid.uuid5(uuid.NAMESPACE_URL, f"rbd:{await self.call('identity')}"))

    async def probe(self) -> None:
        error = unreachable_error(self.pool.name)
        with stalls.move_on_after(PROBE_TIMEOUT_SECONDS) as waiting:
            try:
                if await self._identity() == self.pool.id:
                    await self.call("keys", "format/")
                    self._down_since = math.inf
                    if self._copies and (full := await self.call("full_pool")):
                        self._fail_copies(partial(self._full_error, full))
                    return
                error = PoolUnavailableError(
                    f"cannot use pool {self.pool.name}",
                    why="the Ceph pool or cluster was replaced by another of the same name",
                    remedy="remove the pool with `novacron pool remove --force`, and add it again",
                )
            except VmError as exc:
                error = PoolUnavailableError(exc.what, why=exc.why, remedy=exc.remedy)
        now = trio.current_time()
        self._down_since = min(self._down_since, now)
        if not waiting.cancelled_caught or now - self._down_since >= MAX_OUTAGE_SECONDS:
            await self.close()
        raise error

    async def why_unreachable(self, *, writes: bool) -> str:
        """Wait for an OSD to serve the index. Raises VmError if Ceph or the worker fails."""
        for _ in range(WORKER_ATTEMPTS):
            began = trio.current_time()
            try:
                await self.call("keys", "format/")
                if writes:
                    await self.call("update", {f"format/{FORMAT}": FORMAT})
            except VmError as exc:
                if exc.why != unreachable_error(self.pool.name).why:
                    raise
                # A broken socket may mean that :meth:`probe` has ended a worker which hung.
                seconds = trio.current_time() - began
                has_replied = not isinstance(exc.__cause__, OSError)
                self.has_hung |= seconds >= HANG_SECONDS and not has_replied
                if has_replied or seconds >= WORKER_CRASH_SECONDS:
                    return exc.why
            else:
                self.has_hung = False
                return ""
        raise unreachable_error(self.pool.name, "the node's Ceph client exits again and again")

    async def call_briefly(self, method: str, *arguments: Any) -> Any:
        """Make a call on behalf of a loop that serves other pools too."""
        with stalls.move_on_after(PROBE_TIMEOUT_SECONDS):
            return await self.call(method, *arguments)
        raise unreachable_error(self.pool.name)

    async def require_not_full(self) -> None:
        if full := await self.call_briefly("full_pool"):
            raise self._full_error(full)

    def _full_error(self, full: str) -> VmError:
        return full_error(self.pool.name, "" if full == self.client.settings.rbd_pool else full)

    def _fail_copies(self, error: Callable[[], VmError]) -> None:
        for scope in self._copies:
            self._copies[scope] = error()
            scope.cancel()

    async def close(self) -> None:
        self._fail_copies(partial(unreachable_error, self.pool.name))
        await self.client.close()

    @contextlib.contextmanager
    def copying(self) -> Iterator[None]:
        """Enclose a qemu-img that would wait forever for a Ceph that is unreachable or full."""
        with trio.CancelScope() as scope:
            self._copies[scope] = None
            try:
                yield
            except VmError as exc:
                if "Unknown driver" not in exc.why:
                    raise
                raise PoolUnavailableError(
                    f"cannot use pool {self.pool.name}",
                    why="QEMU's rbd driver is not installed",
                    remedy=INSTALL_HINT,
                ) from exc
            finally:
                error = self._copies.pop(scope)
        if scope.cancelled_caught and error is not None:
            raise error

    def blockdev(self, entry: Entry) -> dict[str, Any]:
        settings = self.client.settings
        file = {"driver": "rbd", "pool": settings.rbd_pool, "image": entry.image}
        file |= {"user": settings.user, "conf": self.client.config, "discard": "unmap"}
        return {
            "driver": "raw",
            "file": file | ({"snapshot": entry.snapshot} if entry.snapshot else {}),
        }

    def file_name(self, entry: Entry) -> str:
        return "json:" + json.dumps(self.blockdev(entry))

    @contextlib.asynccontextmanager
    async def new_volume(self, name: str, size_bytes: int) -> AsyncIterator[Entry]:
        """Yield an empty image, which becomes or replaces the volume *name* after the block."""
        snapshot = secrets.token_hex(8) if name.startswith("images/") else ""
        entry = Entry(image=new_image_name(name), snapshot=snapshot, opened=True)
        async with self.index.creating(entry):
            await self.call("create", entry.image, size_bytes)
            yield entry.changed(snapshot="")
            if snapshot:
                await self.call("snapshot", entry.image, snapshot)
            await self.index.commit({name: entry})

    async def import_disk(
        self, name: str, source: str, format: str, size_bytes: int, progress: Progress | None = None
    ) -> None:
        async with self.new_volume(name, size_bytes) as entry:
            with self.copying():
                await qemu_img.copy_into(
                    source, format, self.file_name(entry), "raw", progress, sandbox=None
                )

    async def remove_all(self, prefix: str) -> None:
        await self.index.commit(dict.fromkeys(await self.index.list(prefix)))


def server_of(pool: Pool) -> RbdServer:
    assert isinstance(pool.driver_state, RbdServer)
    return pool.driver_state
