"""The node's copy of its LVM pools, with which it boots without a quorum.

A group's owner is in its tags: one node for a local pool, a cluster for a shared one. No other node
or cluster adds the group, so a LUN that is mapped to more hosts does not get a second writer.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Final, NoReturn

import trio
from pydantic import ConfigDict

from novacron.config.schema import VmSettings
from novacron.data_directory import DataDirectory
from novacron.durable import fsync_directory, make_directory, write_durably
from novacron.files.stored import OMITTED_IF_EMPTY, Stored
from novacron.record import Record
from novacron.vm.errors import VmError
from novacron.vm.storage.files import remove_directory_tree
from novacron.vm.storage.lvm.group import Group
from novacron.vm.storage.lvm.service.own_service import client_for
from novacron.vm.storage.pool import DIRECTORY_MODE, Pool, pool_unavailable_error
from novacron.vm.storage.pools import Pools

log = logging.getLogger("novacron.vm")

SETTINGS_FILE: Final = "settings.json"
NOT_TESTED: Final = "SCSI reservations have not been tested on its array"
_NODE: Final = "node."
_CLUSTER: Final = "cluster."
_CLUSTER_DIGITS: Final = 32


class LvmSettings(Stored):
    # A node publishes its copy again if the cluster loses the record, with a later release's fields.
    model_config = ConfigDict(extra="allow")

    uuid: str
    """The volume group's UUID, which is also the pool's id."""
    owner: str
    device: str
    """As it was given to ``pool add``. Only shown: a device's name differs between hosts."""
    no_failover: str = NOT_TESTED
    """Why a lost host cannot be locked out; empty once that was proved."""
    proved_wwid: Annotated[str, OMITTED_IF_EMPTY] = ""
    """The LUN on which it was proved; empty if it has no name, or from release 290191266."""
    former_nodes: Annotated[tuple[str, ...], OMITTED_IF_EMPTY] = ()
    """The ids of the nodes of the cluster from which the pool was taken over."""

    @property
    def is_shared(self) -> bool:
        return self.owner.startswith(_CLUSTER)

    @property
    def refusal(self) -> str:
        """Why a shared pool refuses fail-over, if it does."""
        return self.no_failover if self.is_shared else ""

    def is_same_pool(self, other: LvmSettings) -> bool:
        return (self.uuid, self.owner) == (other.uuid, other.owner)


class Owners(Record):
    """The owners of the groups that this node may use."""

    node_id: str
    cluster_hashes: Sequence[str]
    """All that identify its cluster, the lasting one first."""

    @property
    def node(self) -> str:
        return node_owner(self.node_id)

    @property
    def cluster(self) -> str:
        return self._clusters()[0]

    def is_cluster(self, owner: str) -> bool:
        return owner in self._clusters()

    def includes(self, owner: str) -> bool:
        return owner == self.node or self.is_cluster(owner)

    def _clusters(self) -> list[str]:
        hashes = self.cluster_hashes or ["0" * _CLUSTER_DIGITS]
        return [_CLUSTER + one[:_CLUSTER_DIGITS] for one in hashes]


def node_owner(node_id: str) -> str:
    return _NODE + node_id


def is_node_owner(owner: str) -> bool:
    return owner.startswith(_NODE)


class SavedLvmPools:
    def __init__(
        self, data: DataDirectory, pools: Pools, vm_settings: VmSettings, owners: Owners
    ) -> None:
        self.owners = owners
        self._root = data.root / "vm" / "lvm"
        self._pools = pools
        self.client = client_for(vm_settings, data.root)
        self._lock = trio.Lock()
        self.groups: dict[str, Group] = {}
        self.settings: dict[str, LvmSettings] = {}
        self.on_added: list[Callable[[str, Group], None]] = []
        """Called for each new group, before anything can use its pool."""

    def pool(self, name: str) -> Pool:
        return self._pools.configured()[name]

    def name_of(self, uuid: str) -> str:
        """Return the name of this node's pool on a volume group, or an empty string."""
        return next((name for name, one in self.settings.items() if one.uuid == uuid), "")

    def is_other_pool(self, name: str) -> bool:
        """Return whether a pool of another kind has that name on this node."""
        return name in self._pools.configured() and name not in self.groups

    async def load(self) -> None:
        for path in await trio.to_thread.run_sync(sorted, self._root.glob(f"*/{SETTINGS_FILE}")):
            name = path.parent.name
            try:
                settings = LvmSettings.model_validate_json(await trio.Path(path).read_bytes())
            except (OSError, ValueError):
                log.warning("%s is unreadable; `novacron pool add` restores the pool", path)
                continue
            if self.is_other_pool(name):
                log.error("ignoring the LVM pool %s: another pool has that name", name)
            elif not self.owners.includes(settings.owner):
                log.error("ignoring the LVM pool %s: it belongs to another node or cluster", name)
            else:
                self._add(name, settings)

    async def save(
        self, name: str, settings: LvmSettings | None, check: Callable[[], None] = lambda: None
    ) -> None:
        """Add, update or remove a pool. Raises OSError or StorageFailedError.

        *check* may raise to keep the pool; no task runs between it and a removal.
        """
        async with self._lock:
            with trio.CancelScope(shield=True):
                old = self.settings.get(name)
                if old is not None and (settings is None or not old.is_same_pool(settings)):
                    check()
                    await self._remove(name)
                if settings is None or self.settings.get(name) == settings:
                    return
                await trio.to_thread.run_sync(self._write, self._root / name, settings)
                if name in self.groups:
                    self.settings[name] = settings
                    _note_verdict(self.groups[name], settings)
                else:
                    self._add(name, settings)

    def _add(self, name: str, settings: LvmSettings) -> None:
        group = Group(
            self.client,
            settings.uuid,
            shared=settings.is_shared,
            owner=settings.owner,
            node=self.owners.node_id,
        )
        group.wipe_bytes_per_second = self._pools.settings.wipe_bytes_per_second
        _note_verdict(group, settings)
        self.groups[name], self.settings[name] = group, settings
        self._pools.add(group.as_pool(name, self._root / name, f"lvm:{settings.device}"))
        for added in self.on_added:
            added(name, group)

    async def _remove(self, name: str) -> None:
        """Once this returns, the node changes the group no more: other hosts may get it next."""
        directory, group = self._root / name, self.groups.pop(name)
        del self.settings[name]
        self._pools.remove(name)
        group.turn = partial(_refuse_turn, name)
        await trio.Path(directory / SETTINGS_FILE).unlink(missing_ok=True)
        await trio.to_thread.run_sync(fsync_directory, directory)
        with contextlib.suppress(VmError):
            async with group.changing():  # It is refused, but only after the change under way.
                pass
        await remove_directory_tree(directory)

    def _write(self, directory: Path, settings: LvmSettings) -> None:
        for path in (self._root.parent, self._root, directory):
            make_directory(path, DIRECTORY_MODE)
        write_durably(directory / SETTINGS_FILE, settings.model_dump_json().encode())


def _note_verdict(group: Group, settings: LvmSettings) -> None:
    group.no_failover, group.proved_wwid = settings.refusal, settings.proved_wwid


def _refuse_turn(name: str) -> NoReturn:
    raise pool_unavailable_error(name, "the pool was removed from this node", "try again")
