"""A shared group's keys in the cluster state, and what its fencing needs of this host."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Final, Generic, Protocol, TypeVar

from pydantic import ValidationError

from novacron.cluster.state.store import Delete, Entry, Expect, Put, Revision, StateStore
from novacron.files.stored import Stored
from novacron.orchestration.storage.lvm.fence_core import Standing, Turn, VmWriters
from novacron.orchestration.storage.lvm.metadata_core import LastChange
from novacron.units import VmId
from novacron.vm.errors import VmUnavailableError
from novacron.vm.storage.lvm.service.reservation_messages import ArrayView, Unfinished, WriteResult

Value = TypeVar("Value", bound=Stored)

PREFIX: Final = "lvm/"


class Array(Protocol):
    """Documented in :mod:`novacron.vm.storage.lvm.service.reservation_messages`."""

    async def survey(self, tag: int = 0) -> ArrayView: ...

    async def unfinished(self) -> Unfinished: ...

    async def register(self, key: int, replaces: list[int], path: str = "") -> None: ...

    async def replace_key(self, old: int, new: int, path: str) -> bool: ...

    async def preempt(self, key: int, victims: list[int]) -> None: ...

    async def try_write(self, path: str) -> WriteResult: ...


class Surroundings(Protocol):
    """One pool on a host, real or simulated."""

    @property
    def pool_name(self) -> str: ...

    @property
    def no_lock_out(self) -> str:
        """Why the array has not passed the proof, if so."""

    @property
    def proved_wwid(self) -> str:
        """The LUN that has passed it, if that is known."""

    def name_of(self, node: str) -> str: ...

    def other_nodes(self) -> Sequence[str]:
        """Return the ids of the cluster's other nodes."""

    def is_lost(self, node: str) -> bool:
        """Return whether a node has lost its lease, or was removed. It decides no safety."""

    def has_vm(self, id: VmId) -> bool: ...

    async def has_open_volumes(self, id: VmId) -> bool:
        """Return whether anything on this host may still write to a VM's volumes."""

    async def has_volumes(self, id: VmId) -> bool: ...

    async def why_not_ended(self, taken: Collection[VmId]) -> str:
        """Return what this host may still write to volumes that have become another's, if anything.

        *taken* has the ids of the VMs that are known to be another's.
        """


class Seen(Generic[Value]):
    """A key as it was read. *value* is None if it did not exist."""

    def __init__(
        self, key: str, value: Value | None, revision: Revision | None, epoch: int
    ) -> None:
        self.key, self.value, self.epoch = key, value, epoch
        self.unchanged = Expect(key, revision)


class GroupRecords:
    """Methods raise StateError, and VmUnavailableError for a record that they cannot read."""

    def __init__(self, store: Callable[[], Awaitable[StateStore]], group: str) -> None:
        self._store = store
        self._prefix = f"{PREFIX}{group}/"

    async def standing(self, tag: int) -> Seen[Standing]:
        return await self._read(f"hosts/{tag:012x}", Standing)

    async def standings(self) -> dict[int, Standing]:
        return {int(tag, 16): one for tag, one in (await self._list("hosts/", Standing)).items()}

    async def turn(self) -> Seen[Turn]:
        return await self._read("turn", Turn)

    async def last_change(self) -> Seen[LastChange]:
        return await self._read("last-change", LastChange)

    async def writers(self, vm_id: VmId) -> Seen[VmWriters]:
        return await self._read(f"vms/{vm_id}", VmWriters)

    async def all_writers(self) -> dict[VmId, VmWriters]:
        return {VmId(id): one for id, one in (await self._list("vms/", VmWriters)).items()}

    async def _read(self, name: str, kind: type[Value]) -> Seen[Value]:
        key = self._prefix + name
        # Only a listing has the present epoch.
        listing = await (await self._store()).list(key)
        entry = next((one for one in listing.entries if one.key == key), None)
        if entry is None:
            return Seen(key, None, None, listing.revision.epoch)
        return Seen(key, _decode(entry, kind), entry.revision, listing.revision.epoch)

    async def _list(self, directory: str, kind: type[Value]) -> dict[str, Value]:
        prefix = self._prefix + directory
        entries = (await (await self._store()).list(prefix)).entries
        return {entry.key.removeprefix(prefix): _decode(entry, kind) for entry in entries}

    async def replace(
        self, seen: Seen[Value], value: Value | None, *only_if: Expect
    ) -> Seen[Value] | None:
        """Write or delete a key, unless it has changed since it was *seen*."""
        change = Put(seen.key, value.model_dump_json().encode()) if value else Delete(seen.key)
        revision = await (await self._store()).commit([seen.unchanged, *only_if], [change])
        # A key that did not exist is also absent from the next state, where nothing was checked.
        if revision is None or revision.epoch != seen.epoch:
            return None
        return Seen(seen.key, value, revision if value else None, revision.epoch)


def _decode(entry: Entry, kind: type[Value]) -> Value:
    try:
        return kind.model_validate_json(entry.value)
    except ValidationError as exc:
        raise VmUnavailableError(
            f"cannot read {entry.key} in the cluster state",
            why=exc.errors(include_input=False)[0]["msg"],
            remedy="upgrade this node",
        ) from exc


def unlock_hint(host: Surroundings, node: str) -> str:
    name = host.name_of(node)
    return (
        f"bring {name} back; or switch its host off, and run: "
        f"novacron pool unlock {host.pool_name} {name} --node-is-off"
    )
