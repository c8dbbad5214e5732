"""``pool add --lvm``: makes a volume group, or finds the one that an earlier attempt has made.

The group begins as this node's. It becomes the cluster's only after this node has stopped using it
as a local pool, and the cluster's record comes last. So wherever the node is killed, nobody changes
the group without a turn, and the same command continues.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.peer_calls import ask_each
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.pool_sharing import POOL_IDENTITY, IdentityRequest
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.storage.lvm.parts import Parts
from novacron.orchestration.storage.lvm.records import LVM_POOLS, LvmPool
from novacron.orchestration.storage.lvm.requests import AddLvmPool
from novacron.orchestration.storage.lvm.sightings import LIMIT_SECONDS, Survey
from novacron.orchestration.storage.shared_pools import SHARED_POOLS
from novacron.orchestration.storage.wiring import StorageServices
from novacron.pacing.timeouts import hang_timeout
from novacron.tasks.conditions import check_absent
from novacron.vm.errors import VmConflictError, VmInvalidError, VmUnavailableError
from novacron.vm.storage.lvm.group import OWNER_LABEL
from novacron.vm.storage.lvm.saved_pools import (
    LvmSettings,
    is_node_owner,
    node_owner,
)
from novacron.vm.storage.lvm.service.messages import DeviceReport, GroupState, LockedOutError
from novacron.vm.storage.lvm.service.version_messages import VersionsClient

if TYPE_CHECKING:
    from novacron import responses

ADOPTION_SECONDS: Final = 5.0
"""How long the command waits for the nodes that see the group to use the pool."""
POLL_SECONDS: Final = 0.1
QUORUM_SECONDS: Final = 5.0


class Additions:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        parts: Parts,
        neighbours: Neighbours,
        storage: StorageServices,
    ) -> None:
        self._host = host
        self._own, self._peers, self._cluster = context.own, context.peers, context.cluster
        self._parts, self._saved = parts, parts.saved
        self._neighbours = neighbours
        self._service = storage.pools

    async def add(self, request: AddLvmPool) -> responses.AddedLvmPool:
        """Raises VmError, StateError."""
        name, owners = request.name, self._saved.owners
        if request.preempt and not request.take_over:
            raise VmInvalidError(
                _cannot_add(request),
                why="--preempt stops the VMs of every other cluster that uses the LUN",
                remedy="add --take-over as well, if that is what you want",
            )
        async with self._parts.lock:
            state = await self._find_or_make_group(request)
            survey = await self._parts.sightings.survey(state.uuid)
            record = self._cluster.view(LVM_POOLS).get(name)
            is_the_clusters = owners.is_cluster(state.labels.get(OWNER_LABEL, ""))
            # A local pool does not register, so it cannot keep a reservation against others.
            if survey.seeing or is_the_clusters or request.preempt or (record and record.settings):
                await self._add_shared(request, state)
                if request.preempt:
                    await self._parts.former_cluster.preempt(name)
                if request.take_over:
                    await self._parts.former_cluster.note_hosts(name)
                users = await self._wait_for_adoption(name, state.uuid, survey.seeing)
                notes = await self._prove(name, users)
            else:
                users, notes = [], []
                await self._set_owner(request, state, owners.node)
                settings = LvmSettings(uuid=state.uuid, owner=owners.node, device=request.device)
                await self._saved.save(name, settings)
            pool, settings = self._saved.pool(name), self._saved.settings[name]
        return {
            **await self._service.describe_pool(pool),
            "nodes": sorted(node.name for node in (self._own, *users)),
            "notes": notes + _notes(settings, survey, users),
            "failover": settings.is_shared and not pool.why_no_failover(),
        }

    async def _find_or_make_group(self, request: AddLvmPool) -> GroupState:
        """Refuse before anything is written to the device."""
        client, what = self._saved.client, _cannot_add(request)
        if self._cluster.is_in_cluster:
            await self._cluster.start()
        report = await client.inspect(request.device)
        if not report.group:
            await self._check_not_a_pools(request, report)
        if report.has_remains and report.damaged_group:
            return await self._restore_remains(request, report.damaged_group)
        if report.obstacle:
            raise VmConflictError(what, why=report.obstacle, remedy=report.remedy)
        self._check_name(request, report.group or "")
        if not report.group:
            return await client.make_group(request.device, {OWNER_LABEL: self._saved.owners.node})
        state = await client.state(report.group)
        self._check_owner(request, state.labels.get(OWNER_LABEL, ""))
        return state

    async def _check_not_a_pools(self, request: AddLvmPool, report: DeviceReport) -> None:
        """Raise VmConflictError if a device without a readable group is that of a pool."""
        records = self._cluster.view(LVM_POOLS)
        pools = {one.settings.uuid: name for name, one in records.items() if one.settings}
        pools |= {one.uuid: name for name, one in self._saved.settings.items()}
        name = pools.get(report.damaged_group or "") or await self._damaged_pool_on(report.device)
        if not name and report.wwid:
            name = await self._parts.copies.pool_of_others_on(report.wwid)
        if name:
            raise VmConflictError(
                _cannot_add(request),
                why=f"{request.device} has the disks of pool {name}, whose metadata is damaged",
                remedy=f"write nothing to the device, stop the pool's VMs, and run `novacron pool restore {name}` on a node that uses the pool",
            )

    async def _damaged_pool_on(self, device: str) -> str:
        """Until a boot, the service also knows a pool's device that has no WWID or serial number."""
        client, settings = self._saved.client, dict(self._saved.settings)
        conditions, _ = await ask_each(
            settings,
            lambda name: VersionsClient(client, settings[name].uuid).examine(),
            limit_seconds=LIMIT_SECONDS,
        )
        damaged = {one.device: name for name, one in conditions.items() if one.damage}
        return damaged.get(device, "")

    async def _restore_remains(self, request: AddLvmPool, uuid: str) -> GroupState:
        """Restore a damaged group that is no pool here, from the area that has survived."""
        versions = VersionsClient(self._saved.client, uuid)
        if not request.take_over:
            raise VmConflictError(
                _cannot_add(request),
                why=f"{request.device} holds a NovaCron pool whose metadata is damaged",
                remedy="run `novacron pool restore` where that pool is in use; only if its node or cluster is gone for good, add --take-over, which restores it here",
            )
        self._check_name(request, uuid)
        self._check_owner(request, ((await versions.examine()).labels or {}).get(OWNER_LABEL, ""))

        async def restore() -> None:
            if (version := (await versions.examine()).on_device) is not None:
                await versions.restore(version.sequence, version.sequence + 1)

        await self._write_as_new_owner(request, uuid, restore)
        return await self._saved.client.state(uuid)

    def _check_name(self, request: AddLvmPool, uuid: str) -> None:
        """Raise VmConflictError if another pool has that name, or the group has another."""
        name, records = request.name, self._cluster.view(LVM_POOLS)
        shared = {key: one.settings.uuid for key, one in records.items() if one.settings}
        own = {key: one.uuid for key, one in self._saved.settings.items()}
        check_absent("pool", exists=name in shared or name in own)
        for other, its_uuid in (*shared.items(), *own.items()):
            if other != name and its_uuid == uuid:
                why = f"{request.device} is already the pool {other}"
                raise VmConflictError(_cannot_add(request), why=why, remedy=f"use pool {other}")
        directory = self._cluster.view(SHARED_POOLS).get(name)
        hosts = (one.host for one in self._neighbours.cached() if one.host)
        is_shared_elsewhere = any(
            pool.name == name and pool.shared for host in hosts for pool in host.pools
        )
        if (
            self._saved.is_other_pool(name)
            or (directory is not None and directory.id)
            # A peer's report may still have a pool that was just removed.
            or (is_shared_elsewhere and name not in records and name not in own)
            or {shared.get(name, uuid), own.get(name, uuid)} != {uuid}
        ):
            raise _name_taken(request)

    def _check_owner(self, request: AddLvmPool, owner: str) -> None:
        if self._saved.owners.includes(owner):
            return
        for node in self._peers.all_nodes():
            if owner == node_owner(node.id):
                raise VmConflictError(
                    _cannot_add(request),
                    why=f"{request.device} has a local pool of {node.name}",
                    remedy=f"to share it, run this command on {node.name}; if that node is gone for good, remove it from the cluster and add --take-over",
                )
        if not request.take_over:
            kind = "node" if is_node_owner(owner) else "cluster"
            raise VmConflictError(
                _cannot_add(request),
                why=f"{request.device} has a pool of another NovaCron {kind}, and two users would destroy it",
                remedy=f"use another LUN; only if that {kind} is gone for good, add --take-over",
            )

    async def _add_shared(self, request: AddLvmPool, state: GroupState) -> None:
        name, owners = request.name, self._saved.owners
        try:
            collections = await self._cluster.start()
            await collections.fetch(LVM_POOLS, within=hang_timeout(QUORUM_SECONDS))
        except NovaCronError as exc:
            raise VmUnavailableError(
                _cannot_add(request),
                why=f"hosts that share a volume group take turns through the cluster state, which is unavailable: {exc.why or exc.what}",
                remedy="see `novacron cluster status`, and run this again once there is a quorum",
            ) from exc
        self._check_name(request, state.uuid)
        # After an interruption, a node's last report may still show this very group as local.
        is_new = not owners.is_cluster(state.labels.get(OWNER_LABEL, ""))
        for one in self._neighbours.cached() if is_new else ():
            pools = one.host.pools if one.host else ()
            if any(pool.name == name and not pool.shared for pool in pools):
                raise _name_taken(request, f"a local pool of {one.node.name}")
        if (own := self._saved.settings.get(name)) is not None and not own.is_shared:
            await self._saved.save(name, None, check=lambda: self._check_idle(request))
            state = await self._saved.client.state(state.uuid)
        found = state.labels.get(OWNER_LABEL, "")
        owner = found if owners.is_cluster(found) else owners.cluster
        await self._set_owner(request, state, owner)
        new = LvmSettings(uuid=state.uuid, owner=owner, device=request.device)
        if own is not None and own.is_same_pool(new):
            new = own

        def replace(old: LvmPool | None) -> LvmPool:
            if old is None or old.settings is None:
                return LvmPool(settings=new)
            if old.settings.uuid != new.uuid:
                raise _name_taken(request)
            return old if old.settings.is_same_pool(new) else LvmPool(settings=new)

        record = await collections.update(LVM_POOLS, name, replace)
        assert record is not None
        await self._saved.save(name, record.settings)

    def _check_idle(self, request: AddLvmPool) -> None:
        """What has begun in a local pool takes no turns, and has no registration with the array."""
        what = f"cannot make the local pool {request.name} shared"
        if running := self._parts.adoption.running_vms(request.name):
            raise VmConflictError(
                what,
                why=f"VMs run in it: {', '.join(running)}",
                remedy="stop them, and run this again",
            )
        if self._host.tasks.unfinished():
            raise VmConflictError(
                what,
                why=f"{self._own.name} has unfinished tasks, which may use it",
                remedy="run this again when `novacron task list` shows none",
            )

    async def _set_owner(self, request: AddLvmPool, state: GroupState, owner: str) -> None:
        """Needs no turn: no node of this cluster uses a group that has another owner."""
        found = state.labels.get(OWNER_LABEL, "")
        if found == owner:
            return
        self._check_owner(request, found)
        client = self._saved.client

        async def label() -> None:
            # A former owner may have changed the group until it was preempted.
            now = await client.state(state.uuid) if request.preempt else state
            labels = {**now.labels, OWNER_LABEL: owner}
            await client.label_group(state.uuid, labels, if_sequence=now.sequence)

        await self._write_as_new_owner(request, state.uuid, label)

    async def _write_as_new_owner(
        self, request: AddLvmPool, uuid: str, write: Callable[[], Awaitable[None]]
    ) -> None:
        if request.preempt:
            await self._parts.former_cluster.seize(uuid, write)
            return
        # A host that was one of the former cluster could write under that cluster's key.
        if not (request.take_over and await self._parts.former_cluster.has_reserved(uuid)):
            with contextlib.suppress(LockedOutError):
                await write()
                return
        raise VmConflictError(
            _cannot_add(request),
            why=f"other hosts have a SCSI reservation on {request.device}",
            remedy="add --take-over --preempt to lock them out; their VMs on the LUN then stop for good",
        )

    async def _wait_for_adoption(self, name: str, uuid: str, nodes: Sequence[Node]) -> list[Node]:
        """Return those of *nodes* that use the pool in time."""

        async def wait_for(node: Node) -> None:
            while True:
                with contextlib.suppress(NovaCronError):
                    request = IdentityRequest(pool=name)
                    theirs = await POOL_IDENTITY.call(self._peers, node.id, request)
                    if theirs.available and theirs.id == uuid:
                        return
                await trio.sleep(POLL_SECONDS)

        users, _ = await ask_each(nodes, wait_for, limit_seconds=hang_timeout(ADOPTION_SECONDS))
        return list(users)

    async def _prove(self, name: str, nodes: Sequence[Node]) -> list[str]:
        """Test the array's reservations, and give the verdict to every node. Returns notes."""
        settings = self._saved.settings[name]
        try:
            verdict = await self._parts.fencing.prove(name, nodes)
        except NovaCronError as exc:
            if not settings.no_failover:
                return [f"that is the result of an earlier test: {exc.why or exc.what}"]
            verdict = f"the test of SCSI reservations could not run: {exc.why or exc.what}"

        def with_verdict(old: LvmPool | None) -> LvmPool | None:
            if old is None or old.settings is None or not old.settings.is_same_pool(settings):
                raise VmConflictError(f"cannot add pool {name}", why="it was just removed")
            update = {"no_failover": verdict, "proved_wwid": self._parts.fencing.wwid_of(name)}
            changed = old.settings.model_copy(update=update)
            return old.model_copy(update={"settings": changed})

        record = await (await self._cluster.start()).update(LVM_POOLS, name, with_verdict)
        assert record is not None
        await self._saved.save(name, record.settings)
        return []


def _cannot_add(request: AddLvmPool) -> str:
    return f"cannot add pool {request.name}"


def _name_taken(request: AddLvmPool, holder: str = "another pool") -> VmConflictError:
    return VmConflictError(
        _cannot_add(request), why=f"{holder} has that name", remedy="choose another name"
    )


def _notes(settings: LvmSettings, survey: Survey, users: Sequence[Node]) -> list[str]:
    if not settings.is_shared:
        return [
            *survey.why_not_seeing(),
            "the pool is local; to share it, map the LUN to other hosts of the cluster, stop its VMs, and run this again",
        ]
    notes = [f"{why}; it adds the pool once it can" for why in survey.why_not_seeing()]
    return notes + sorted(
        f"{node.name} sees the volume group, but does not use the pool yet"
        for node in survey.seeing
        if node not in users
    )
