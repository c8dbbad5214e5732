"""Storage pools: the directories that hold images and disks.

A pool is self-contained and uses relative paths, so it can be mounted elsewhere or moved. It
contains ``pool.json`` (its identity), ``images/``, ``machines/`` and ``incoming/``. Unfinished
files are only in the last, and are removed at the node's next start.

Whether a pool is available, new or absent is decided in :mod:`novacron.vm.storage.pool_presence`.
A pool that is *given up* is never touched, even if it returns, and counts as empty for deletions.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Container, Iterable, Mapping
from pathlib import Path
from typing import TypeVar

import trio

from novacron.config.schema import VmSettings
from novacron.data_directory import DataDirectory
from novacron.parsing.text import format_size
from novacron.vm.errors import VmCapacityError, VmError, VmNotFoundError, VmUnavailableError
from novacron.vm.spec import Image, Vm
from novacron.vm.storage import pool_identity
from novacron.vm.storage.pool import (
    LOCAL,
    Pool,
    PoolStatus,
    PoolUnavailableError,
    Space,
    copy_error,
    ensure_writable_pool_directories,
    give_up_hint,
    given_up_error,
    pool_unavailable_error,
    read_pool_disk_space,
    read_pool_write_fault,
)
from novacron.vm.storage.pool_identity import KnownPool, KnownPools
from novacron.vm.storage.pool_presence import PoolEvidence, PoolPresence
from novacron.vm.storage.pool_threads import PoolThreads
from novacron.vm.storage.qemu_img import kill_orphans
from novacron.vm.storage.registry import DRIVERS, load_driver
from novacron.vm.storage.working_copies import WorkingCopies

Result = TypeVar("Result")

PEER_POLL_INTERVAL_SECONDS = 30.0
CLEAN_UP_INTERVAL_SECONDS = 60.0
_ADD_HINT = (
    "add it to the configuration, or with `novacron pool add` if it is shared, in Ceph or on a SAN"
)


class PoolStorage:
    """The part of ``PoolDriver`` that concerns the storage as a whole, and that :class:`Pools` calls.

    The defaults suit storage behind a server, which files reach by way of this host's own disk.
    """

    def __init__(self, pools: Pools, pool: Pool) -> None:
        self._pools, self.pool, self.capabilities = pools, pool, pool.capabilities

    @classmethod
    def configure(cls, pool: Pool) -> Pool | None:
        """Complete a pool that ``vm.pools`` has as ``DRIVER:LOCATION``, if it may. No I/O."""
        return None

    async def probe(self) -> None:
        """Raise PoolUnavailableError unless storage off a file system responds within seconds."""

    async def space(self) -> Space:
        return await self._pools.in_thread(self.pool, read_pool_disk_space)

    async def clean_up(self) -> None:
        """Delete what this node's interrupted operations have left off the file system."""

    async def fetch_image(self, name: str) -> None:
        """Make sure that an image is also the file of that name in the pool's directory."""

    async def poll(self, *, ask_peers: bool = False) -> PoolStatus:
        """Find out the pool's status now, even if that waits for a server that is down."""
        return await self._pools.presence.probe(self.pool, self.probe)

    async def first_poll(self) -> None:
        """Find out the status that :meth:`Pools.prepare` has left open, so as not to delay the boot."""
        await self.poll()

    async def read_status(self, *, ask_peers: bool, initialize: bool) -> PoolStatus:
        """Return the status for an operation. Only the monitor waits for a server that is down."""
        known = self._pools.status(self.pool)
        return known if known.error else await self.poll()

    async def accept(self) -> None:
        """Take the storage that is there now as the pool's. Raises PoolUnavailableError."""
        if error := (await self.poll()).error:
            raise copy_error(error)

    async def keep_clean(self) -> None:
        """Call :meth:`clean_up` regularly, until the pool is removed or given up."""
        while self.pool in self._pools.all():
            with contextlib.suppress(VmError):
                await self._pools.require_present([self.pool.name])
                await self.clean_up()
            await trio.sleep(CLEAN_UP_INTERVAL_SECONDS)

    async def require_room_to_stage(self, size_bytes: int, what: str) -> None:
        """Raise VmCapacityError unless this host has space for a file on its way to or from the pool."""
        local = self._pools.get(LOCAL)
        await self._pools.require_space(local, size_bytes, f"a temporary copy of {what}")

    async def require_room_to_publish(self, size_bytes: int, what: str) -> None:
        """Raise VmCapacityError unless a file that is staged already can become a volume."""
        await self._pools.require_space(self.pool, size_bytes, what, staged=False)

    async def write_fault(self) -> str:
        """Return why the pool can take no file although it has space, if so."""
        return ""

    async def guard_own_disk(self, size_bytes: int, what: str) -> None:
        """Raise VmCapacityError if a write to the pool would fill the node's own disk."""


class FileSystemStorage(PoolStorage):
    """The storage of a pool that is its directory. Files are staged in the pool, and then renamed."""

    async def poll(self, *, ask_peers: bool = False) -> PoolStatus:
        return await self.read_status(ask_peers=ask_peers, initialize=False)

    async def first_poll(self) -> None:
        """The boot has checked the directory."""

    async def read_status(self, *, ask_peers: bool, initialize: bool) -> PoolStatus:
        presence = self._pools.presence
        return await presence.identify(self.pool, ask_peers=ask_peers, initialize=initialize)

    async def accept(self) -> None:
        await self._pools.presence.trust(self.pool)

    async def keep_clean(self) -> None:
        """Unfinished files are all in ``incoming/``, which the node's next start empties."""

    async def require_room_to_stage(self, size_bytes: int, what: str) -> None:
        pass

    async def require_room_to_publish(self, size_bytes: int, what: str) -> None:
        pass

    async def write_fault(self) -> str:
        return await self._pools.in_thread(self.pool, read_pool_write_fault)

    async def guard_own_disk(self, size_bytes: int, what: str) -> None:
        await self._pools.admit_write(self.pool.path, size_bytes, what)


async def _admit_any_write(path: Path, size_bytes: int, what: str) -> None:
    """The check of the node's own disk, for pools that are used without a node."""


class Pools:
    """The configured pools of this host."""

    def __init__(
        self,
        settings: VmSettings,
        data: DataDirectory,
        evidence: PoolEvidence | None = None,
        trash_entries: Callable[[str], int] = lambda pool: 0,
        node_name: str = "this node",
        admit_write: Callable[[Path, int, str], Awaitable[None]] = _admit_any_write,
    ) -> None:
        """*trash_entries* counts those in a named pool; *admit_write* guards the node's own disk."""
        self._node_name, self.admit_write = node_name, admit_write
        self._trash_entries = trash_entries
        self.settings, self._reserved_bytes = settings, settings.reserved_disk_bytes
        self._node_identity = data.identity
        self._evidence = evidence
        self._pools = {LOCAL: Pool(LOCAL, data.root / "vm" / "pool")}
        self.working_copies = WorkingCopies(data.root / "vm" / "run")
        self._misconfigured: list[VmError] = []
        for name, path in settings.pools.items():
            if name == LOCAL:
                why = "the name is reserved for the pool in the data directory"
                self._misconfigured.append(pool_unavailable_error(name, why))
            else:
                self._pools[name] = _configured(name, path, name in settings.shared_pools, data)
        for name in settings.shared_pools:
            if name not in settings.pools:
                why = "the pool is in vm.shared_pools, but not in vm.pools"
                self._misconfigured.append(pool_unavailable_error(name, why))
        self._known = KnownPools(data.root / "vm" / "pools.json")
        self._threads = PoolThreads()
        self.presence = PoolPresence(self._pools, self._known, self._threads, evidence)
        self.is_first_run_since_boot = False
        self.unusable_at_start: dict[str, VmError] = {}
        self.given_up: set[str] = set()

    def add(self, pool: Pool) -> None:
        """Add a pool of the cluster, which is not in the configuration; the monitor polls it."""
        self._pools[pool.name] = pool
        self.presence.add(pool)

    async def expect_identity(self, pool: Pool, id: str) -> None:
        """Remember the identity of a pool's directory, which is absent while it lacks that."""
        await trio.to_thread.run_sync(
            self._known.remember, pool.name, KnownPool(str(pool.path), id)
        )

    def remove(self, name: str) -> None:
        del self._pools[name]
        self.presence.signal_change()

    def all(self) -> list[Pool]:
        """Return the configured pools, including unavailable ones, unless they are given up."""
        return [pool for pool in self._pools.values() if pool.name not in self.given_up]

    def configured(self) -> Mapping[str, Pool]:
        """Return the configured pools by name, even those that are given up."""
        return self._pools

    def give_up(self, name: str) -> None:
        """Stop using a pool until :meth:`accept`. The caller saves that."""
        self.given_up.add(name)
        self.presence.signal_change()

    def get(self, name: str) -> Pool:
        """Return the pool called *name*. Raises VmNotFoundError, PoolUnavailableError."""
        if name in self.given_up:
            raise given_up_error(name)
        try:
            return self._pools[name]
        except KeyError:
            raise VmNotFoundError(
                f"pool {name} not found",
                remedy=f"use one of: {', '.join(one.name for one in self.all())}; or {self._add_hint(name)}",
                key="vm.pools",
                missing="pool",
            ) from None

    def _add_hint(self, name: str) -> str:
        """Return the remedy for an unconfigured pool. A name never seen here may be mistyped."""
        used = self._known.identity(name) or (self._evidence and self._evidence.recorded(name))
        return f"{_ADD_HINT}; {give_up_hint(name)}" if used else _ADD_HINT

    async def prepare(
        self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> list[VmError]:
        """Identify the pools, create the pool ``local``, and remove the last run's unfinished files.

        Returns the problems. An absent pool is left as it is, and disturbs no other. It has
        started once the pools may be used; a hung mount delays only the rest.
        """
        node = await trio.to_thread.run_sync(pool_identity.read_node_id, self._node_identity)
        await trio.to_thread.run_sync(kill_orphans)
        problems = list(self._misconfigured)
        # An unreachable Ceph must not delay the start of other pools' VMs.
        directories = [name for name, one in self._pools.items() if one.capabilities.on_file_system]
        for pool in [self._pools[name] for name in directories]:
            self.presence.expect_leftovers(pool)
            self._pools[pool.name] = pool._replace(node=node) if pool.shared else pool
        task_status.started()

        async def check_pool_at_startup(pool: Pool) -> None:
            try:
                await self.check_unless_new(pool)
            except VmUnavailableError as exc:
                problems.append(exc)
                self.unusable_at_start[pool.name] = exc

        async with trio.open_nursery() as nursery:
            for pool in (one for one in self.all() if one.name in directories):
                nursery.start_soon(check_pool_at_startup, pool)
        return problems

    async def wait_usable(self, name: str) -> None:
        """Wait until a pool that failed :meth:`prepare` is usable or given up."""
        while True:
            await self.wait_available([name])
            if name in self.given_up:
                return
            with contextlib.suppress(VmUnavailableError):
                await self.check_unless_new(self._pools[name])
                return
            await trio.sleep(PEER_POLL_INTERVAL_SECONDS)

    async def check_unless_new(self, pool: Pool, *, ask_peers: bool = False) -> bool:
        """Like :meth:`check`, but leave a new pool untouched and return False for it.

        Scans and checks use this: a new pool may be the mount point of a late file server.
        """
        if pool.name != LOCAL:
            status = await self._refresh_pool_status(pool, ask_peers=ask_peers, initialize=False)
            if status.state == "new":
                return False
        await self.check(pool)
        return True

    def status(self, pool: Pool) -> PoolStatus:
        """Return the pool's state at the last poll, without I/O."""
        return self.presence.status(pool.name)

    def is_absent_since_boot(self, name: str) -> bool:
        """Return whether it is certain that no node has found the pool since the host's boot."""
        return self.is_first_run_since_boot and name not in self.presence.ever_present

    def stamp(self, pool: Pool) -> str:
        """Return the stamp that distinguishes a shared pool from a copy of its files."""
        return self.presence.stamp(pool.name)

    def absence_error(self, names: Iterable[str]) -> PoolUnavailableError | None:
        """Return the error of a pool that is unconfigured or was absent at the last poll, if any."""
        for name in sorted(names):
            if name in self.given_up:
                return given_up_error(name)
            if name not in self._pools:
                why = "the pool is not in vm.pools"
                return pool_unavailable_error(name, why, self._add_hint(name))
            if error := self.presence.status(name).error:
                return error
        return None

    async def wait_available(self, names: Iterable[str]) -> None:
        """Wait until none of these pools is absent, unless given up. Needs the monitor."""
        names = set(names)
        while self.absence_error(names - self.given_up):
            await self.presence.wait_changed()

    async def wait_changed(self) -> None:
        """Wait until the state or identity of any pool changes."""
        await self.presence.wait_changed()

    async def probe_new_servers(self, names: Container[str]) -> None:
        """Find out the state of those of these pools whose servers have not been probed yet."""
        for pool in self.all():
            is_new = pool.name in names and self.status(pool).state == "new"
            if is_new and pool.name not in self.given_up:
                await self.storage(pool).first_poll()

    def storage(self, pool: Pool) -> PoolStorage:
        """Return the part of the pool's driver that concerns its storage as a whole."""
        # Every boot uses file systems, and must not import their driver for that.
        if pool.capabilities.on_file_system:
            return FileSystemStorage(self, pool)
        driver: type[PoolStorage] = load_driver(pool.driver_name)
        return driver(self, pool)

    async def local_file(self, pool_name: str, name: str) -> Path:
        """Return the path on this host of an image's file, in any kind of pool."""
        pool = self.get(pool_name)
        await self.require_present([pool_name])
        await self.storage(pool).fetch_image(name)
        return pool.path_of(name)

    async def refresh(self, pool: Pool) -> PoolStatus:
        """Re-read the identity of *pool* and return its status, without initialising a new pool."""
        return await self._refresh_pool_status(pool, ask_peers=False, initialize=False)

    async def require_present(self, names: Iterable[str]) -> None:
        """Raise PoolUnavailableError if a pool is absent now. Full or read-only pools pass."""
        for name in sorted(set(names)):
            if name in self._pools:
                await self.refresh(self._pools[name])
            if error := self.absence_error([name]):
                raise copy_error(error)

    async def check(self, pool: Pool) -> None:
        """Raise PoolUnavailableError unless *pool* is present and writable, even if full."""
        status = await self._refresh_pool_status(pool, ask_peers=True, initialize=True)
        if status.error:
            raise copy_error(status.error)
        await self.in_thread(pool, ensure_writable_pool_directories)

    @contextlib.asynccontextmanager
    async def changing(self, pool: Pool) -> AsyncIterator[None]:
        """Check that *pool* is available both before and after a block that modifies it.

        If it was unmounted in between, a deletion found nothing and must not count as done. Raises
        PoolUnavailableError, also in place of an error that the absence caused.
        """
        await self.check(pool)
        try:
            yield
        except (OSError, VmError):
            await self.require_present([pool.name])
            raise
        await self.require_present([pool.name])

    async def accept(self, pool: Pool) -> PoolStatus:
        """Adopt the directory's current identity as the pool's, also if that was given up."""
        await self.storage(pool).accept()
        self.given_up.discard(pool.name)
        self.presence.signal_change()
        await self.check(pool)
        return self.status(pool)

    async def remembered(self) -> dict[str, KnownPool]:
        """Return where each directory pool was last seen, even if it is no longer configured."""
        return await trio.to_thread.run_sync(self._known.all)

    async def twins(self, name: str, among: Iterable[str] | None = None) -> set[str]:
        """Return the other names, of all or of *among*, that may lead to the files of a pool.

        Ask this before deleting a file because another pool has a copy, or because no record of
        this pool needs it. A pool that cannot be read counts with its remembered identity.
        """
        if among is not None and not (among := set(among) - {name}):
            return set()
        known = await self.remembered()

        async def fingerprint(name: str) -> set[object]:
            found: set[object] = {known[name].id} if name in known else set()
            if (pool := self._pools.get(name)) is not None and pool.id:
                return {pool.id}
            if pool is not None and not self.absence_error([name]):
                with contextlib.suppress(PoolUnavailableError):
                    found |= await self.in_thread(pool, pool_identity.read_fingerprint)
            return found - {""}

        own, others = await fingerprint(name), among or {*self._pools, *known} - {name}
        return {other for other in others if own & await fingerprint(other)}

    async def is_shared(self, name: str) -> bool:
        """Return whether the configuration declares a pool shared, under this name or a twin's."""
        shared = {pool.name for pool in self.all() if pool.shared}
        return name in shared or bool(await self.twins(name, shared))

    async def space(self, pool: Pool) -> Space:
        """Return the size and free space of *pool*. Raises PoolUnavailableError."""
        await self.require_present([pool.name])
        return await self.storage(pool).space()

    async def require_space(self, pool: Pool, size: int, what: str, *, staged: bool = True) -> None:
        """Raise VmCapacityError unless *size* more bytes fit into *pool* outside its reserve.

        *what* needs them, as in "image debian-12". Raises PoolUnavailableError as :meth:`check`.
        *staged* bytes reach a pool's server through a file on this host.
        """
        await self.check(pool)
        storage = self.storage(pool)
        if staged and size:
            await storage.require_room_to_stage(size, what)
        space = await storage.space()
        fits = size + self._reserved_bytes <= space.free_bytes
        await storage.guard_own_disk(size if fits else 0, what)
        if not fits:
            where, remedy = f"{pool.name} on {self._node_name}", self.how_to_free_space(pool)
            raise _pool_full_error(what, where, size, space, self._reserved_bytes, remedy)

    @property
    def reserved_bytes(self) -> int:
        """The free space that each pool keeps for its running guests."""
        return self._reserved_bytes

    def how_to_free_space(self, pool: Pool) -> str:
        """Return the remedy text for a full pool."""
        return _pool_full_remedy(self._trash_entries(pool.name))

    async def in_thread(
        self, pool: Pool, function: Callable[[Pool], Result], *, on_volumes: bool = False
    ) -> Result:
        """Run a short blocking *function* on *pool*. Raises PoolUnavailableError if it hangs or fails."""
        return await self._threads.run(pool, function, on_volumes=on_volumes)

    async def _refresh_pool_status(
        self, pool: Pool, *, ask_peers: bool, initialize: bool
    ) -> PoolStatus:
        if pool.name in self.given_up:
            return PoolStatus("absent", self.status(pool).id, given_up_error(pool.name))
        return await self.storage(pool).read_status(ask_peers=ask_peers, initialize=initialize)


def _pool_full_error(
    what: str, pool: str, size: int, space: Space, reserved: int, remedy: str
) -> VmCapacityError:
    why = (
        f"{format_size(size)} needed; {format_size(space.free_bytes)} free, of which "
        f"{format_size(reserved)} is reserved"
    )
    what = f"not enough space for {what} in pool {pool}"
    wiping = f"{format_size(space.wiping_bytes)} of deleted volumes"
    # A wipe can take hours, in which nobody should be told to delete more than is needed.
    if size + reserved <= space.free_bytes + space.wiping_bytes:
        wait = f"try again once {wiping} are wiped"
        return VmCapacityError(what, why=why, remedy=wait, key="vm.wipe_bytes_per_second")
    if space.wiping_bytes:
        why += f"; {wiping} will be free once they are wiped"
    return VmCapacityError(what, why=why, remedy=remedy, key="vm.reserved_disk_bytes")


def _pool_full_remedy(trash_entries: int) -> str:
    remedy = "delete unused images, snapshots or VMs, or use another pool"
    if not trash_entries:
        return remedy
    entries = "1 entry" if trash_entries == 1 else f"{trash_entries} entries"
    return f"purge the trash, which has {entries} in this pool (novacron trash list); or {remedy}"


def _configured(name: str, value: str, shared: bool, data: DataDirectory) -> Pool:
    """Return the pool of an entry in ``vm.pools``: a directory, or ``DRIVER:LOCATION``."""
    prefix = value.partition(":")[0]
    driver: type[PoolStorage] = load_driver(prefix) if prefix in DRIVERS else PoolStorage
    pool = Pool(name, data.root / "vm" / prefix / name, shared, driver_name=prefix, location=value)
    return driver.configure(pool) or Pool(name, Path(value), shared)


def pools_of(vm: Vm, images: Mapping[str, Image]) -> set[str]:
    """Return the names of the pools that *vm* needs to start. *images* are the node's, by id."""
    boot_images = (images.get(id) for id in (vm.kernel, vm.initrd) if id)
    return (
        {vm.pool}
        | {disk.pool for disk in vm.disks if disk.file}
        | {image.pool for image in boot_images if image}
    )
