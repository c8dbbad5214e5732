"""Storage pools: the directories that hold images and disks.

A pool is self-contained and uses relative paths, so it can be mounted elsewhere or moved. It
contains ``pool.json`` (its identity), ``images/``, ``machines/`` and ``incoming/``. Unfinished
files are only in the last, and are removed at the node's next start.

A pool is *available* while its directory has the identity that the node remembers, else *absent*.
An unknown empty directory is *new*, and gets its identity with the first change. So a node that
boots before its file server writes nothing into the mount point, and adopts the pool later.
A pool that is *given up* is never touched, even if it returns, and counts as empty for deletions.
"""

from __future__ import annotations

import contextlib
import logging
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Container, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Protocol, TypeVar

import trio

from novacron.config.schema import VmSettings
from novacron.data_directory import DataDirectory
from novacron.pacing import stalls
from novacron.pacing.retry import seconds_to_tick
from novacron.vm.errors import VmError, VmNotFoundError, VmUnavailableError
from novacron.vm.spec import Image, Vm
from novacron.vm.storage import pool_identity
from novacron.vm.storage.pool import LOCAL as LOCAL
from novacron.vm.storage.pool import (
    Pool,
    PoolStatus,
    Space,
    admit_any_write,
    copy_error,
    ensure_writable_pool_directories,
    give_up_hint,
    given_up_error,
    naming_way_around_staging,
    pool_full_error,
    pool_full_remedy,
    pool_timeout_error,
    pool_unavailable_error,
    read_pool_disk_space,
    remove_leftovers,
    revalidate_directories,
)
from novacron.vm.storage.pool import PoolUnavailableError as PoolUnavailableError
from novacron.vm.storage.pool_identity import KnownPool, KnownPools, PoolMismatchError
from novacron.vm.storage.qemu_img import kill_orphans
from novacron.vm.storage.registry import DRIVERS, load_driver
from novacron.vm.storage.working_copies import WorkingCopies

log = logging.getLogger("novacron.vm")

Result = TypeVar("Result")

TIMEOUT_SECONDS = 10.0  # an unreachable file server would otherwise block the caller forever
POLL_INTERVAL_SECONDS = 5.0
ABSENT_POLL_INTERVAL_SECONDS = 1.0
PEER_POLL_INTERVAL_SECONDS = 30.0
CLEAN_UP_INTERVAL_SECONDS = 60.0
MAX_VOLUME_THREADS = 32
_ADD_HINT = (
    "add it to the configuration, or with `novacron pool add` if it is shared, in Ceph or on a SAN"
)


class PoolEvidence(Protocol):
    """Outside knowledge about a pool whose identity the node has not seen yet."""

    def recorded(self, pool: str) -> Mapping[str, str]:
        """Map the relative path of each VM and image recorded in *pool* to its name."""

    async def identity_on_peers(self, pool: str) -> str:
        """Return the identity that another node knows for the shared *pool*, if any."""


class PoolStorage:
    """The part of ``PoolDriver`` that :class:`Pools` calls. A file system gets this very class."""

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


class Pools:
    """The configured pools of this host."""

    def __init__(
        self,
        settings: VmSettings,
        data: DataDirectory,
        evidence: PoolEvidence | None = None,
        trash_entries: Callable[[str], int] = lambda pool: 0,
        node_name: str = "this node",
        admit_write: Callable[[Path, int, str], Awaitable[None]] = admit_any_write,
    ) -> None:
        """*trash_entries* counts those in a named pool; *admit_write* guards the node's own disk."""
        self._node_name, self.admit_write = node_name, admit_write
        self._trash_entries = trash_entries
        self.settings, self._reserved_bytes = settings, settings.reserved_disk_bytes
        self._node_identity = data.identity
        self._evidence = evidence
        self._known = KnownPools(data.root / "vm" / "pools.json")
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
        self._status = {name: PoolStatus("new", pool.id) for name, pool in self._pools.items()}
        self._ever_present: set[str] = set()
        self.is_first_run_since_boot = False
        self.unusable_at_start: dict[str, VmError] = {}
        self._stamps: dict[str, str] = {}
        self._status_changed = trio.Event()
        self._limiters = defaultdict[str, trio.CapacityLimiter](lambda: trio.CapacityLimiter(2))
        self._volume_limiters = defaultdict[str, trio.CapacityLimiter](
            lambda: trio.CapacityLimiter(MAX_VOLUME_THREADS)
        )
        self._locks = {name: trio.Lock() for name in self._pools}
        self._with_leftovers = {pool.name for pool in self._pools.values() if pool.id}
        self.given_up: set[str] = set()

    def add(self, pool: Pool) -> None:
        """Add a pool of the cluster, which is not in the configuration; :meth:`monitor` polls it."""
        self._pools[pool.name] = pool
        self._status[pool.name] = PoolStatus("new", pool.id)
        self._locks[pool.name] = trio.Lock()
        self._with_leftovers.add(pool.name)
        self._signal_change()

    async def expect_identity(self, pool: Pool, id: str) -> None:
        """Remember the identity of a pool's directory, which is absent while it lacks that."""
        await trio.to_thread.run_sync(
            self._known.remember, pool.name, KnownPool(str(pool.path), id)
        )

    def remove(self, name: str) -> None:
        del self._pools[name]
        self._signal_change()

    def _signal_change(self) -> None:
        self._status_changed.set()
        self._status_changed = trio.Event()

    def all(self) -> list[Pool]:
        """Return the configured pools, including unavailable ones, unless they are given up."""
        return [pool for pool in self._pools.values() if pool.name not in self.given_up]

    def configured(self) -> Mapping[str, Pool]:
        """Return the configured pools by name, even those that are given up."""
        return self._pools

    def give_up(self, name: str) -> None:
        """Stop using a pool until :meth:`accept`. The caller saves that."""
        self.given_up.add(name)
        self._signal_change()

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
        for pool in [one for one in self._pools.values() if one.capabilities.on_file_system]:
            self._with_leftovers.add(pool.name)
            self._pools[pool.name] = pool._replace(node=node) if pool.shared else pool
        task_status.started()

        async def check_pool_at_startup(pool: Pool) -> None:
            try:
                await self.check_unless_new(pool)
            except VmUnavailableError as exc:
                problems.append(exc)
                self.unusable_at_start[pool.name] = exc

        async with trio.open_nursery() as nursery:
            # An unreachable Ceph must not delay the start of other pools' VMs.
            for pool in (one for one in self.all() if one.capabilities.on_file_system):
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
        return self._status[pool.name]

    def is_absent_since_boot(self, name: str) -> bool:
        """Return whether it is certain that no node has found the pool since the host's boot."""
        return self.is_first_run_since_boot and name not in self._ever_present

    def stamp(self, pool: Pool) -> str:
        """Return the stamp that distinguishes a shared pool from a copy of its files."""
        return self._stamps.get(pool.name, "")

    def absence_error(self, names: Iterable[str]) -> PoolUnavailableError | None:
        """Return the error of a pool that is unconfigured or was absent at the last poll, if any."""
        for name in sorted(names):
            if name in self.given_up:
                return given_up_error(name)
            if name not in self._pools:
                why = "the pool is not in vm.pools"
                return pool_unavailable_error(name, why, self._add_hint(name))
            if error := self._status[name].error:
                return error
        return None

    async def wait_available(self, names: Iterable[str]) -> None:
        """Wait until none of these pools is absent, unless given up. Needs :meth:`monitor`."""
        names = set(names)
        while self.absence_error(names - self.given_up):
            await self._status_changed.wait()

    async def wait_changed(self) -> None:
        """Wait until the state or identity of any pool changes."""
        await self._status_changed.wait()

    async def monitor(
        self,
        on_change: Callable[[Pool], None],
        on_poll: Callable[[VmError | None], None] = lambda error: None,
    ) -> None:
        """Poll every pool, and report each that became absent or returned.

        *on_poll* is called after each poll, with the reason if the pool is absent.
        """

        async def poll_pool_availability(pool: Pool) -> None:
            was_absent = self.status(pool).state == "absent"
            peers_asked_at = float("-inf")
            if not pool.capabilities.on_file_system:
                await self._probe(pool)
            while True:
                period = ABSENT_POLL_INTERVAL_SECONDS if was_absent else POLL_INTERVAL_SECONDS
                await trio.sleep(seconds_to_tick(trio.current_time(), period))
                if pool not in self.all():
                    return
                waited = trio.current_time() - peers_asked_at
                ask_peers = waited > PEER_POLL_INTERVAL_SECONDS - period / 2
                if ask_peers:
                    peers_asked_at = trio.current_time()
                status = await (
                    self._refresh_pool_status(pool, ask_peers=ask_peers, initialize=False)
                    if pool.capabilities.on_file_system
                    else self._probe(pool)
                )
                on_poll(status.error if status.state == "absent" else None)
                if was_absent != (status.state == "absent"):
                    was_absent = not was_absent
                    if was_absent:
                        log.warning("%s", status.error)
                    else:
                        log.info("pool %s is available again", pool.name)
                    on_change(pool)

        async def clean_up(pool: Pool) -> None:
            while not pool.capabilities.on_file_system and pool in self.all():
                with contextlib.suppress(VmError):
                    await self.require_present([pool.name])
                    await self._storage(pool).clean_up()
                await trio.sleep(CLEAN_UP_INTERVAL_SECONDS)

        monitored: set[Pool] = set()
        async with trio.open_nursery() as nursery:
            while True:
                for pool in set(self.all()) - monitored:
                    nursery.start_soon(poll_pool_availability, pool)
                    nursery.start_soon(clean_up, pool)
                monitored = set(self.all())
                await self.wait_changed()

    async def probe_new_servers(self, names: Container[str]) -> None:
        """Find out the state of those of these pools whose servers have not been probed yet."""
        for pool in self.all():
            is_new = pool.name in names and self.status(pool).state == "new"
            if is_new and not pool.capabilities.on_file_system:
                await self.refresh(pool)

    def _storage(self, pool: Pool) -> PoolStorage:
        # Every boot uses file systems, and must not import their driver for that.
        if pool.capabilities.on_file_system:
            return PoolStorage(self, pool)
        driver: type[PoolStorage] = load_driver(pool.driver_name)
        return driver(self, pool)

    async def _probe(self, pool: Pool) -> PoolStatus:
        try:
            async with self._locks[pool.name]:
                if pool.name in self._with_leftovers:
                    await self.in_thread(pool, remove_leftovers)
                    self._with_leftovers.discard(pool.name)
            await self._storage(pool).probe()
        except PoolUnavailableError as exc:
            return self._set_status(pool, PoolStatus("absent", pool.id, exc))
        return self._set_status(pool, PoolStatus("available", pool.id))

    def _set_status(self, pool: Pool, status: PoolStatus) -> PoolStatus:
        if status.error and pool.name != LOCAL:
            remedy = "; ".join(filter(None, (status.error.remedy, give_up_hint(pool.name))))
            status = status._replace(error=copy_error(status.error, remedy))
        self._ever_present.update(() if status.error else [pool.name])
        before, self._status[pool.name] = self._status[pool.name], status
        if (status.state, status.id) != (before.state, before.id):
            self._signal_change()
        return status

    async def local_file(self, pool_name: str, name: str) -> Path:
        """Return the path on this host of an image's file, in any kind of pool."""
        pool = self.get(pool_name)
        await self.require_present([pool_name])
        await self._storage(pool).fetch_image(name)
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
        if pool.capabilities.on_file_system:
            async with self._locks[pool.name]:
                await self.in_thread(pool, self._known.trust)
        elif error := (await self._probe(pool)).error:
            raise copy_error(error)
        self.given_up.discard(pool.name)
        self._signal_change()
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
        return await self._storage(pool).space()

    async def require_space(self, pool: Pool, size: int, what: str, *, staged: bool = True) -> None:
        """Raise VmCapacityError unless *size* more bytes fit into *pool* outside its reserve.

        *what* needs them, as in "image debian-12". Raises PoolUnavailableError as :meth:`check`.
        *staged* bytes reach a pool's server through a file on this host.
        """
        await self.check(pool)
        if staged and size and not pool.capabilities.on_file_system:
            with naming_way_around_staging(pool):
                await self.require_space(self.get(LOCAL), size, f"a temporary copy of {what}")
        space = await self._storage(pool).space()
        fits = size + self._reserved_bytes <= space.free_bytes
        if pool.capabilities.on_file_system:
            await self.admit_write(pool.path, size if fits else 0, what)
        if not fits:
            where, remedy = f"{pool.name} on {self._node_name}", self.how_to_free_space(pool)
            raise pool_full_error(what, where, size, space, self._reserved_bytes, remedy)

    @property
    def reserved_bytes(self) -> int:
        """The free space that each pool keeps for its running guests."""
        return self._reserved_bytes

    def how_to_free_space(self, pool: Pool) -> str:
        """Return the remedy text for a full pool."""
        return pool_full_remedy(self._trash_entries(pool.name))

    async def in_thread(
        self, pool: Pool, function: Callable[[Pool], Result], *, on_volumes: bool = False
    ) -> Result:
        """Run a short blocking *function* on *pool* in a thread, with a timeout.

        A hung call cannot starve other pools. Raises PoolUnavailableError on timeout or OSError.
        Calls *on_volumes* have their own threads: an NFS server holds them up while a dead host's
        lease lasts, and that must not make the whole pool absent.
        """
        limiter = (self._volume_limiters if on_volumes else self._limiters)[pool.name]
        if not pool.path.is_absolute():
            raise pool_unavailable_error(pool.name, f"{pool.path} is not an absolute path")
        try:
            with stalls.fail_after(TIMEOUT_SECONDS):
                return await trio.to_thread.run_sync(
                    function, pool, abandon_on_cancel=True, limiter=limiter
                )
        except trio.TooSlowError:
            raise pool_timeout_error(pool) from None
        except PoolMismatchError as exc:
            raise pool_unavailable_error(
                pool.name,
                str(exc),
                f"mount the pool; if the directory is new or was replaced on purpose, run `novacron pool accept {pool.name}`",
            ) from exc
        except FileNotFoundError as exc:
            why = f"directory {pool.path} does not exist; it may not be mounted"
            raise pool_unavailable_error(
                pool.name, why, "mount the pool, or create the directory"
            ) from exc
        except OSError as exc:
            raise pool_unavailable_error(
                pool.name, f"{exc.filename or pool.path}: {exc.strerror}"
            ) from exc

    async def _refresh_pool_status(
        self, pool: Pool, *, ask_peers: bool, initialize: bool
    ) -> PoolStatus:
        if pool.name in self.given_up:
            return PoolStatus("absent", self.status(pool).id, given_up_error(pool.name))
        if not pool.capabilities.on_file_system:
            # Only the monitor waits for a server that is known to be down.
            known = self.status(pool)
            return known if known.error else await self._probe(pool)
        status = await self._identify_once(pool, "", initialize=False)
        if status.state == "new":
            on_peers = ""
            if ask_peers and pool.shared and self._evidence is not None:
                on_peers = await self._evidence.identity_on_peers(pool.name)
            if on_peers or initialize:
                status = await self._identify_once(pool, on_peers, initialize=initialize)
        return status

    async def _identify_once(self, pool: Pool, on_peers: str, *, initialize: bool) -> PoolStatus:
        """Read the pool's identity with a timeout, store its status and signal any change."""
        before = self._status[pool.name]
        status = PoolStatus("absent", before.id, pool_timeout_error(pool))
        # The lock blocks changes until leftovers are removed, and orders the results.
        with stalls.move_on_after(TIMEOUT_SECONDS):
            async with self._locks[pool.name]:
                status = await self._identify_locked(pool, on_peers, initialize)
        return self._set_status(pool, status)

    async def _identify_locked(self, pool: Pool, on_peers: str, initialize: bool) -> PoolStatus:
        """Verify or adopt the pool's identity and remove leftovers. The pool's lock is held."""
        pool = self._pools.get(pool.name, pool)
        try:
            if pool.shared:
                await self.in_thread(pool, revalidate_directories)
            status = await self.in_thread(pool, self._known.verify)
            if status is None:
                recorded = self._evidence.recorded(pool.name) if self._evidence else {}
                status = await self.in_thread(
                    pool, partial(self._known.adopt, recorded, on_peers, initialize)
                )
            if status.state == "available" and pool.shared:
                self._stamps[pool.name] = await self.in_thread(
                    pool, lambda pool: pool_identity.read_stamp(pool.path)
                )
            # Also in a new pool: later, its unfinished files may be those of a twin's first write.
            if pool.name in self._with_leftovers:
                await self.in_thread(pool, remove_leftovers)
                self._with_leftovers.discard(pool.name)
        except PoolUnavailableError as exc:
            return PoolStatus("absent", self._known.identity(pool.name), exc)
        return status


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
