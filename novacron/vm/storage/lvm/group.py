"""A pool's volume group as this node sees it: its metadata, its turn, and its LVs' devices."""

from __future__ import annotations

import contextlib
import errno
import itertools
import os
import threading
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import trio

from novacron.pacing import stalls
from novacron.record import Record
from novacron.vm.errors import VmError, VmUnavailableError, VmUnresponsiveError
from novacron.vm.storage import direct_io
from novacron.vm.storage.files import missing_volume_error
from novacron.vm.storage.lvm import index
from novacron.vm.storage.lvm.hosts import Hosts
from novacron.vm.storage.lvm.index import Index
from novacron.vm.storage.lvm.service.client import LvmClient
from novacron.vm.storage.lvm.service.messages import MAX_MAPPED_AT_ONCE, GroupState
from novacron.vm.storage.lvm.service.messages import Volume as Lv
from novacron.vm.storage.pool import Capabilities, Pool, PoolUnavailableError
from novacron.vm.storage.qcow2 import Qcow2Header
from novacron.vm.storage.writers import Writers

Result = TypeVar("Result")

OWNER_LABEL: Final = "owner"
PATHS_HINT: Final = "check the paths to the array with `multipath -ll`, and run `novacron doctor`"
IO_TIMEOUT_SECONDS: Final = 60.0
OUTCOME_TIMEOUT_SECONDS: Final = 30.0
_OUTCOME_POLL_SECONDS: Final = 0.1
MAX_THREADS: Final = 32
_LOST_ERRORS: Final = (errno.EIO, errno.ENOLINK, errno.ETIMEDOUT, errno.EREMOTEIO)

CAPABILITIES: Final = Capabilities(
    thin_overlays=False,
    qcow2_volumes=True,
    block_devices=True,
    late_moves=True,  # LVM commits once a hung array returns.
)


class ArrayError(PoolUnavailableError):
    """The array has failed or refused a request."""


class Device(Record):
    """A volume that was mapped."""

    lv: Lv
    path: Path
    header: Qcow2Header | None = None  # of a disk
    extent: tuple[int, int] = (0, 0)  # the offset and length of any other volume's bytes


class Change:
    """Changes the metadata during a turn, provided that it is still as ``index`` has it.

    That refuses a second holder of the turn, unless both change it in the same instant.
    """

    def __init__(self, group: Group, found: Index, state: GroupState) -> None:
        self.index, self.state = found, state
        self._client, self._uuid, self._node = group.client, group.uuid, group.node

    async def create(self, size_bytes: int, tags: Mapping[str, str]) -> Lv:
        sequence = self.state.sequence
        return await self._client.create(self._uuid, size_bytes, tags, if_sequence=sequence)

    async def grow(self, lv: Lv, size_bytes: int) -> Lv:
        sequence = self.state.sequence
        return await self._client.grow(self._uuid, lv.name, size_bytes, if_sequence=sequence)

    async def commit(
        self, tags: Mapping[str, Mapping[str, str]] | None = None, free: Sequence[Lv] = ()
    ) -> None:
        """Give some LVs new *tags*, and *free* others for this node to wipe; all or nothing."""
        if tags or free:
            freed = [lv.name for lv in free]
            sequence = self.state.sequence
            try:
                await self._client.retag(self._uuid, tags, freed, self._node, if_sequence=sequence)
            except VmUnavailableError:
                # LVM or the service may have died after the commit. The caller would then keep
                # records of names that no longer exist.
                if not await self._is_committed(tags or {}, freed):
                    raise

    async def _is_committed(
        self, tags: Mapping[str, Mapping[str, str]], freed: Sequence[str]
    ) -> bool:
        """Return False also if that cannot be found out."""
        with stalls.move_on_after(OUTCOME_TIMEOUT_SECONDS), contextlib.suppress(VmError):
            while (await self._client.activity(self._uuid)).changing:  # noqa: ASYNC110
                await trio.sleep(_OUTCOME_POLL_SECONDS)
            lvs = (await self._client.list(self._uuid)).volumes
            is_tagged = all(name in lvs and lvs[name].tags == tags[name] for name in tags)
            return is_tagged and all(
                name in lvs and lvs[name].wiper == self._node for name in freed
            )
        return False


class _WriteOrder:
    """Keeps the write of an abandoned thread from landing after a later one to the same LV."""

    def __init__(self) -> None:
        self.waiting = trio.Lock()
        self.tickets = itertools.count(1)
        self.lock = threading.Lock()
        self.started = 0


class Group:
    def __init__(
        self, client: LvmClient, uuid: str, *, shared: bool, owner: str, node: str
    ) -> None:
        """*owner* is the label that the group must have, and *node* this node's id."""
        self.client, self.uuid, self.name = client, uuid, uuid
        self.shared, self.owner, self.node = shared, owner, node

        self.turn: Callable[[], contextlib.AbstractAsyncContextManager[object]] = self._own_turn
        """Returns the context in which no other host changes the metadata. It is never nested."""
        self.writers: Callable[[str], Writers] = lambda vm_id: Writers()
        self.has_left: Callable[[str], bool] = lambda node: False
        """Returns whether a node was removed from the cluster, and can never write again."""
        self.why_locked_out: Callable[[], Awaitable[str]] = _never_locked_out
        self.no_failover = ""
        """Why the array has not passed the test of its reservations, if so."""
        self.proved_wwid = ""
        self.why_unprotected: Callable[[], str] = str
        """Returns why an array that has passed it could not lock a lost host out now."""

        self.hosts = Hosts(self)
        self.in_use: Counter[str] = Counter()
        """The LVs in the blocks of :meth:`opened`."""
        self.unfinished: set[str] = set()
        """The names of the volumes that this run of the node is filling."""
        self.wiping = trio.Lock()
        self.wipe_bytes_per_second = 0
        """The limit of a wipe's load on the array; 0 for none."""
        self.last_index = Index({})
        self.devices: dict[str, Device] = {}
        """By volume, what was last read: ``blockdev`` cannot wait for the array."""

        self._changing = trio.Lock()
        self._unmapping = trio.Lock()
        self._threads = trio.CapacityLimiter(MAX_THREADS)
        self._write_orders: dict[str, _WriteOrder] = {}
        self._sequence = -1

    def as_pool(self, name: str, directory: Path, location: str = "") -> Pool:
        """Return the group's pool. *directory* is on this host, for staged files and seeds."""
        self.name = name
        return Pool(
            name,
            directory,
            self.shared,
            self.node if self.shared else "",
            driver_name="lvm",
            capabilities=CAPABILITIES._replace(fences_writers=self.shared),
            id=self.uuid,
            location=location or f"lvm:{self.uuid}",
            product="LVM",
            driver_state=self,
            why_no_failover=self._why_no_failover,
        )

    def _why_no_failover(self) -> str:
        return self.no_failover or self.why_unprotected()

    def _own_turn(self) -> contextlib.AbstractAsyncContextManager[object]:
        if self.shared:
            raise PoolUnavailableError(
                f"cannot change pool {self.name}",
                why="this node cannot yet take turns with the pool's other hosts",
                remedy="try again once the node has started; see `novacron cluster status`",
            )
        return contextlib.nullcontext()

    async def _list(self) -> tuple[Index, GroupState]:
        state, lvs = await self.client.list(self.uuid)
        self.check_owner(state)
        if lvs is self.last_index.lvs:
            return self.last_index, state
        found = Index(lvs)
        if state.sequence >= self._sequence:  # Responses may overtake each other.
            for lv in self.last_index.lvs.keys() - lvs.keys():
                self._write_orders.pop(lv, None)
            for name, device in list(self.devices.items()):
                if name not in found.volumes or found.volumes[name].name != device.lv.name:
                    del self.devices[name]
            self.last_index, self._sequence = found, state.sequence
        return found, state

    def check_owner(self, state: GroupState) -> None:
        if state.labels.get(OWNER_LABEL, "") != self.owner:
            raise PoolUnavailableError(
                f"cannot use pool {self.name}",
                why=f"the volume group on {state.device} now belongs to another node or cluster",
                remedy=f"add it again with `novacron pool add {self.name} --lvm {state.device}`",
            )

    async def index(self) -> Index:
        """Return the metadata as it is now. It costs one small read while nothing has changed."""
        return (await self._list())[0]

    async def get(self, name: str) -> Lv:
        if (lv := (await self.index()).volumes.get(name)) is None:
            raise missing_volume_error(self.name, name)
        return lv

    @contextlib.asynccontextmanager
    async def changing(self) -> AsyncIterator[Change]:
        """Take the turn for one change. Nothing slow happens in the block, and nothing is claimed."""
        async with self._changing, self.turn():
            yield Change(self, *await self._list())
        # The change is made, whether or not this succeeds.
        with contextlib.suppress(VmError):
            await self._list()

    async def _map(self, lvs: Sequence[Lv], owned_vm: str) -> list[Path]:
        names = [lv.name for lv in lvs]
        following = {lv.name for lv in lvs if index.vm_of(lv) in {"", owned_vm}}
        paths: list[Path] = []
        for first in range(0, len(names), MAX_MAPPED_AT_ONCE):
            batch = names[first : first + MAX_MAPPED_AT_ONCE]
            paths += await self.client.map(self.uuid, batch, following)
        return paths

    @contextlib.asynccontextmanager
    async def opened(
        self, lvs: Sequence[Lv], *, claim: bool = True, owned_vm: str = ""
    ) -> AsyncIterator[list[Path]]:
        """Yield devices that no host wipes during the block, nor while anything has them open.

        Without a *claim*, which is a write, another host may. That is enough to look at a header.
        A VM's open LVs follow the LUN to a new device only if the caller names it as *owned_vm*.
        """
        names, descriptors = Counter(lv.name for lv in lvs), list[int]()
        self.in_use += names
        try:
            if claim and names:
                await self.hosts.claim(names)
            if self._unmapping.locked():  # That request could remove what is mapped here.
                async with self._unmapping:
                    pass
            paths = await self._map(lvs, owned_vm)
            # The service removes a mapping that nothing has open. Opening does no I/O.
            with self._translating_errors():
                descriptors.extend(map(direct_io.open_device, paths))
            yield paths
        finally:
            for descriptor in descriptors:
                os.close(descriptor)
            self.in_use -= names

    async def in_thread(self, work: Callable[[], Result]) -> Result:
        """Run a bounded piece of I/O on the group's devices. It opens them itself."""
        with stalls.move_on_after(IO_TIMEOUT_SECONDS), self._translating_errors():
            return await trio.to_thread.run_sync(
                work, abandon_on_cancel=True, limiter=self._threads
            )
        raise VmUnresponsiveError(
            f"cannot use pool {self.name}",
            why=f"the array has not responded for {IO_TIMEOUT_SECONDS:g} s",
            remedy=PATHS_HINT,
        )

    @contextlib.contextmanager
    def _translating_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as exc:
            is_refused = exc.errno == errno.EBADE
            kind = ArrayError if is_refused or exc.errno in _LOST_ERRORS else PoolUnavailableError
            raise kind(
                f"cannot use pool {self.name}",
                why="the array refuses this host's writes with a reservation conflict"
                if is_refused
                else f"{exc.filename or 'a logical volume'}: {exc.strerror}",
                remedy="run `novacron doctor`" if is_refused else PATHS_HINT,
            ) from exc

    async def read(self, lv: Lv, work: Callable[[int], Result]) -> Result:
        """Call *work* with a descriptor of *lv*. What it reads must carry its own checksum."""

        def read_device(path: Path) -> Result:
            with direct_io.opened(path) as device:
                return work(device)

        async with self.opened([lv], claim=False) as [path]:
            return await self.in_thread(partial(read_device, path))

    async def write(self, lv: Lv, work: Callable[[int], Result]) -> Result:
        """Call *work* with a writable descriptor of *lv*, in the order of the calls."""
        order = self._write_orders.setdefault(lv.name, _WriteOrder())

        def write_device(path: Path, ticket: int) -> Result:
            with direct_io.opened(path, writing=True) as device, order.lock:
                if ticket < order.started:
                    raise OSError(errno.ECANCELED, "a later write has overtaken this one")
                order.started = ticket
                return work(device)

        is_never_freed = index.name_of(lv) == index.HOSTS
        async with self.opened([lv], claim=not is_never_freed) as [path], order.waiting:
            return await self.in_thread(partial(write_device, path, next(order.tickets)))

    def vm_of(self, lv: Lv) -> str:
        """Return the id of the VM that an LV belongs to; empty for images, records and the like."""
        return index.vm_of(lv)

    async def contents(self) -> list[str]:
        """Return the names of the VMs' volumes, the images and what is in the trash."""
        areas = ("machines/", "images/", "trash/")
        return sorted(name for name in (await self.index()).volumes if name.startswith(areas))

    async def release(self, lvs: Sequence[Lv] | None = None) -> None:
        """Unmap those of these LVs, or of all, that nothing uses, and withdraw their claims."""
        mapped = await self.client.mapped(self.uuid)
        names = mapped.keys() if lvs is None else mapped.keys() & {lv.name for lv in lvs}
        async with self._unmapping:
            if idle := sorted(names - self.in_use.keys()):
                await self.client.unmap(self.uuid, idle)
        with contextlib.suppress(VmError):  # A claim that stays only delays a wipe.
            await self.hosts.renew()


async def _never_locked_out() -> str:
    return ""


def group_of(pool: Pool) -> Group:
    assert isinstance(pool.driver_state, Group)
    return pool.driver_state
