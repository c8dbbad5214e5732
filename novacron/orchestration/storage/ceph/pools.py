"""Adding and removing Ceph pools, which the cluster state gives to every node."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Container
from typing import TYPE_CHECKING, Annotated

from pydantic import model_validator

from novacron.cluster.collections.collection import (
    SECRET_SUFFIX,
    Collection,
    Note,
    Omitted,
    SharedRecord,
)
from novacron.cluster.state.sealing.service import SEALING
from novacron.cluster.state.store import Put
from novacron.files.stored import OMITTED_IF_EMPTY
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.frame.peer_calls import PeerCall
from novacron.orchestration.frame.peers import Peers
from novacron.orchestration.frame.setting_trials import SettingTrials, Trial, TrySetting
from novacron.orchestration.storage.ceph.requests import AddPool, RemovePool
from novacron.orchestration.storage.pools import PoolService
from novacron.tasks import conditions
from novacron.vm.errors import VmConflictError, VmNotFoundError
from novacron.vm.storage.rbd.saved_pools import SavedRbdPools, initialize_pool
from novacron.vm.storage.rbd.settings import CephSettings, parse_settings

if TYPE_CHECKING:
    from novacron import responses


class CephPool(SharedRecord):
    settings: CephSettings | None
    """None once the pool is removed. A missing record means that the cluster state was lost."""
    sealed_key: Annotated[str, OMITTED_IF_EMPTY] = ""
    """In place of the key in ``settings``, once every node has a release that can open it."""

    @model_validator(mode="before")
    @classmethod
    def _allow_sealed_key(cls, fields: object) -> object:
        if (
            isinstance(fields, dict)
            and fields.get("sealed_key")
            and isinstance(settings := fields.get("settings"), dict)
        ):
            return fields | {"settings": {"key": ""} | settings}
        return fields


class _CephPools(Collection[CephPool]):
    """Omits a sealed key: an older release then refuses the record, and keeps the key it has."""

    def put(self, key: str, record: CephPool) -> Put:
        omitted = {"settings": {"key"}} if record.sealed_key else None
        return Put(self.prefix + key, record.model_dump_json(exclude=omitted).encode())


def _describe_omitted(name: str, pool: CephPool) -> Note | None:
    if pool.settings is None:
        return None
    words = ["novacron", "pool", "add", name, "--rbd", pool.settings.rbd_pool]
    words += ["--ceph-config", "FILE", "--keyring", "FILE", "--ceph-user", pool.settings.user]
    return Note(f"Ceph pool {name}, unless a node still has it", shlex.join(words))


CEPH_POOLS = _CephPools(
    f"ceph-pools{SECRET_SUFFIX}",
    CephPool,
    Omitted(
        Note(
            "Ceph pools, unless a node still has them",
            "novacron pool add NAME --rbd POOL --ceph-config FILE --keyring FILE",
        ),
        _describe_omitted,
    ),
)
TRY_POOL = PeerCall("ceph.try", TrySetting, Trial)
_CONTENTS = {"machines": "VMs", "images": "images", "trash": "trash entries"}


class CephPools:
    def __init__(
        self,
        cluster: ClusterRecords,
        saved: SavedRbdPools,
        service: PoolService,
        pools_of_peers: Callable[[], Container[str]],
        peers: Peers,
    ) -> None:
        self._trials = SettingTrials(peers, TRY_POOL, self._try_here)
        self._cluster = cluster
        self._saved = saved
        self._service = service
        self._pools_of_peers = pools_of_peers
        self.controller = Controller(
            "follow the Ceph pools of the cluster",
            self._reconcile,
            keys=lambda: {*cluster.view(CEPH_POOLS), *saved.servers},
            watches=[cluster.watch(CEPH_POOLS), cluster.watch(SEALING, lambda key: saved.servers)],
            after=cluster.wait_started,
        )

    def has(self, name: str) -> bool:
        return name in self._saved.servers

    async def add(self, request: AddPool) -> responses.Pool:
        name, what = request.name, f"cannot add pool {request.name}"
        settings = parse_settings(
            request.rbd_pool, request.ceph_config, request.keyring, request.ceph_user
        )
        collections = await self._cluster.start()
        known = await collections.read_all(CEPH_POOLS)
        conditions.check_absent("pool", exists=name in known and bool(known[name].settings))
        if self._saved.is_directory_pool(name) or (
            name not in known and name in self._pools_of_peers()
        ):
            raise VmConflictError(
                what, why="an LVM or directory pool has that name", remedy="choose another name"
            )
        settings = await initialize_pool(name, settings)
        for other, record in known.items():
            if other != name and record.settings and record.settings.id == settings.id:
                raise VmConflictError(
                    what,
                    why=f"that Ceph pool was already added as {other}",
                    remedy=f"use pool {other}",
                )

        new = await self._record(name, settings)

        def replace(old: CephPool | None) -> CephPool:
            conditions.check_absent("pool", exists=bool(old and old.settings))
            if old and old.settings and old.settings.id != settings.id:
                raise VmConflictError(
                    what, why="another Ceph pool has that name", remedy="choose another name"
                )
            return new

        await collections.update(CEPH_POOLS, name, replace)
        await self._saved.save(name, settings)
        added = await self._service.describe_pool(self._saved.servers[name].pool)
        added["warnings"] = await self._trials.run(name, f"pool {name}")
        return added

    async def _try_here(self, name: str) -> None:
        record, _ = await (await self._cluster.start()).read(CEPH_POOLS, name)
        if record is None or record.settings is None:
            return  # It was removed meanwhile.
        if self._saved.is_directory_pool(name):
            raise VmConflictError(
                f"an LVM or directory pool has the name {name}",
                remedy="remove one of the two pools",
            )
        await self._adopt(name, record)
        if (server := self._saved.servers.get(name)) is not None:
            await server.probe()

    async def check_remove(self, request: RemovePool) -> None:
        if (server := self._saved.servers.get(request.pool)) is None:
            raise VmNotFoundError(
                f"pool {request.pool} was not added with `pool add`",
                remedy="see `novacron pool`; a pool in vm.pools is removed from the configuration",
                key="vm.pools",
                missing="pool",
            )
        for area, contents in () if request.force else _CONTENTS.items():
            if await server.call_briefly("keys", f"{area}/"):
                raise VmConflictError(
                    f"pool {request.pool} is in use by {contents}",
                    remedy="delete them, or move disks with `novacron vm disk move`",
                )

    async def remove(self, request: RemovePool) -> responses.Deleted:
        await self.check_remove(request)
        collections = await self._cluster.start()
        await collections.update(CEPH_POOLS, request.pool, lambda _: CephPool(settings=None))
        await self._saved.save(request.pool, None)
        return {"deleted": request.pool}

    async def _reconcile(self, name: str) -> None:
        """Adopt the cluster's record of a pool, or publish this node's if the cluster has lost it."""
        if (record := self._cluster.view(CEPH_POOLS).get(name)) is not None:
            await self._adopt(name, record)
        elif (server := self._saved.servers.get(name)) is not None:
            own = await self._record(name, server.client.settings)
            self._cluster.publish(CEPH_POOLS, name, lambda now: now or own)

    async def _adopt(self, name: str, record: CephPool) -> None:
        """Save the pool on this node, and seal the key in its record if that is still to do."""
        if (settings := record.settings) is None:
            await self._saved.save(name, None)
            return
        secrets = await self._cluster.secrets()
        if record.sealed_key:
            key = await secrets.open(record.sealed_key, _context(name))
            settings = settings.model_copy(update={"key": key})
        await self._saved.save(name, settings)
        if not record.sealed_key and secrets.is_enabled:
            sealed = await self._record(name, settings)
            collections = await self._cluster.start()
            await collections.update(CEPH_POOLS, name, lambda now: sealed if now == record else now)

    async def _record(self, name: str, settings: CephSettings) -> CephPool:
        secrets = await self._cluster.secrets()
        if not await secrets.can_seal():
            return CephPool(settings=settings)
        sealed = await secrets.seal(settings.key, _context(name))
        return CephPool(settings=settings.model_copy(update={"key": ""}), sealed_key=sealed)


def _context(pool: str) -> str:
    return f"Ceph pool {pool}"
