"""Shared directory pools that were added for the whole cluster, with ``pool add --shared``.

A node uses such a pool only once it has shown that it mounts the same storage as a node that already
uses it. It then saves the pool in its own records, so that its VMs start without a quorum.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio
from pydantic import Field

from novacron.cluster.collections.collection import (
    Collection,
    Decision,
    Note,
    Restore,
    Saved,
    SharedRecord,
)
from novacron.database.host_records import Put, Remove
from novacron.errors import NovaCronError
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage, ask_each
from novacron.orchestration.frame.peers import Node, UnknownRequestError
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.pool_sharing import POOL_IDENTITY, IdentityRequest
from novacron.orchestration.host.wiring import SAVED_POOL_KIND, SavedPool, load_saved_pools
from novacron.orchestration.storage.fence_reports import FenceReports
from novacron.orchestration.storage.pools import PoolService
from novacron.orchestration.storage.requests import AddSharedPool
from novacron.pacing import clock
from novacron.tasks import conditions
from novacron.vm.errors import VmConflictError
from novacron.vm.qemu.access import DEFAULT_USER
from novacron.vm.storage import shared_directory
from novacron.vm.storage.pool import Pool, PoolUnavailableError, pool_unavailable_error

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.storage.pool_locks import PoolLocks

log = logging.getLogger("novacron.vm")

RETRY_SECONDS: Final = 3.0
CHECK_TIMEOUT_SECONDS: Final = 12.0
"""Longer than a node waits for its file server."""
ADOPTION_SECONDS: Final = 8.0
"""How long ``pool add`` waits for the nodes that passed the check to use the pool."""


class SharedPool(SharedRecord):
    path: str
    id: str
    """The pool's identity; empty once it is removed. A missing record means that the state was lost."""
    stamp: str = ""
    asked_at: float = 0.0
    """When ``pool add`` last ran, which makes every node test its locks again."""


class CheckRequest(PeerMessage):
    pool: str
    path: str = Field(pattern=r"^/[^\x00]*$")
    probe: str = Field(pattern=shared_directory.PROBE_PATTERN)
    ids: dict[str, int] = Field(default_factory=dict)
    """The user and group ids of the node that wrote the probe file."""


class CheckResponse(PeerMessage):
    problem: str = ""


def _restore(restore: Restore, name: str, saved: SharedPool) -> Decision:
    what = f"shared pool {name} at {saved.path}" if saved.id else f"the removal of pool {name}"
    return Decision(saved, Note(what))


SHARED_POOLS: Final = Collection("shared-pools", SharedPool, Saved(_restore))
POOL_CHECK_SHARED: Final = PeerCall("pool.check_shared", CheckRequest, CheckResponse)


class SharedPools:
    def __init__(
        self, host: Host, context: NodeContext, service: PoolService, locks: Callable[[], PoolLocks]
    ) -> None:
        self._records = host.records
        self._pools = host.pools
        self._service = service
        self._locks = locks
        self._own = context.own
        self._peers = context.peers
        self._cluster = cluster = context.cluster
        self._settings = context.vm_settings
        self.reports = FenceReports(host, context, locks, self._asked_at)
        self._saved: dict[str, SavedPool] = {}
        self._saving = trio.Lock()
        self._problems: dict[str, str] = {}
        """Why this node does not use a pool of the cluster, by name."""
        self.controller = Controller(
            "follow the shared pools of the cluster",
            self._reconcile,
            keys=lambda: {*cluster.view(SHARED_POOLS), *self._saved},
            watches=[cluster.watch(SHARED_POOLS)],
            after=cluster.wait_started,
        )
        POOL_CHECK_SHARED.serve(self._peers, self._serve_check)

    async def open(self) -> None:
        self._saved = {one.name: one for one in await load_saved_pools(self._records)}

    @property
    def health_problem(self) -> str:
        return next(iter(self._problems.values()), "")

    def _asked_at(self, name: str) -> float:
        record = self._cluster.view(SHARED_POOLS).get(name)
        return record.asked_at if record else 0.0

    def has(self, name: str) -> bool:
        """Return whether *name* was added as a shared directory, even if this node lacks it."""
        record = self._cluster.view(SHARED_POOLS).get(name)
        return name in self._saved or bool(record and record.id)

    async def add(self, request: AddSharedPool) -> responses.AddedPool:
        """Check the directory on every node that is up, then add it. Raises VmError, StateError."""
        name, what = request.name, f"cannot add pool {request.name}"
        path = str(Path(request.path))
        collections = await self._cluster.start()
        known = await collections.read_all(SHARED_POOLS)
        before = known[name] if name in known and known[name].id else None
        conditions.check_absent(
            "pool", exists=before is not None or name in self._pools.configured()
        )
        if before is not None and before.path != path:
            raise VmConflictError(
                what,
                why=f"the pool already exists at {before.path}",
                remedy=f"choose another name, or first run `novacron pool remove {name}`",
            )
        pool = self._pool_here(name, path)
        # With another identity, only after `pool accept`: else an empty mount point could pass.
        await self._pools.require_present({name} & self._pools.configured().keys())
        if before is not None and name not in self._saved:
            await self._pools.in_thread(pool, partial(shared_directory.check_identity, before.id))
        found = await self._pools.in_thread(pool, shared_directory.read_mounted_identity)
        taken = {one.id: other for other, one in known.items()}
        taken |= {self._pools.status(one).id: one.name for one in self._pools.all()}
        if found and taken.get(found, name) != name:
            raise VmConflictError(
                what, why=f"{path} is already the pool {taken[found]}", remedy="use that pool"
            )
        checked, unreachable = await self._check_on_other_nodes(what, pool, path)
        id, stamp = await self._pools.in_thread(pool, shared_directory.initialize)

        def replace(old: SharedPool | None) -> SharedPool:
            conditions.check_absent("pool", exists=bool(old and old.id))
            if old is not None and old.id not in ("", id, before and before.id):
                raise VmConflictError(what, why="it was just added with another directory")
            return SharedPool(path=path, id=id, stamp=stamp, asked_at=clock.wall())

        await collections.update(SHARED_POOLS, name, replace)
        await self._save(SavedPool(name=name, path=path, id=id, stamp=stamp))
        waiting = {node.id: node for node in checked}
        with trio.move_on_after(ADOPTION_SECONDS):
            for node in checked:
                while not await self._uses_pool(node, name, id):  # noqa: ASYNC110
                    await trio.sleep(0.1)
                del waiting[node.id]
        notes = [
            f"{node.name} runs an older release; it checks and adds the pool once upgraded"
            if isinstance(error, UnknownRequestError)
            else f"{node.name} does not respond; it checks and adds the pool when it returns"
            for node, error in unreachable.items()
        ]
        notes += [
            f"{node.name} passed the check, but does not use the pool yet"
            for node in waiting.values()
        ]
        nodes = sorted(node.name for node in (self._own, *checked) if node.id not in waiting)
        # Last: it refuses nothing, and a node clears a crash's probe file only from a saved pool.
        locks = await self._locks().probe(name, unreachable)
        self.reports.refresh()
        await self.reports.wait_reported(name, [self._own, *checked])
        self._service.fences.forget()
        view = await self._service.describe_pool(self._pools.configured()[name])
        return {
            **view,
            "nodes": nodes,
            "notes": sorted(notes),
            "locks": locks.results,
            "warnings": locks.warnings(name, path),
        }

    async def _check_on_other_nodes(
        self, what: str, pool: Pool, path: str
    ) -> tuple[list[Node], dict[Node, NovaCronError]]:
        """Return the nodes that share the directory, and the error of each that cannot be asked."""
        async with self._probing(pool, path) as request:
            checked, failures = await ask_each(
                self._peers.all_nodes(), lambda node: self._ask(node, request)
            )
        if problems := [
            f"on {node.name}, {problem}" for node, problem in checked.items() if problem
        ]:
            raise VmConflictError(
                what,
                why="; ".join(sorted(problems)),
                remedy=f"mount the same storage at {path} on every host, with the same user ids",
            )
        return list(checked), failures

    @contextlib.asynccontextmanager
    async def _probing(self, pool: Pool, path: str) -> AsyncIterator[CheckRequest]:
        """Keep a probe file in the directory, and yield the request to look for it."""
        probe = await self._pools.in_thread(pool, shared_directory.write_probe)
        try:
            yield CheckRequest(pool=pool.name, path=path, probe=probe, ids=self._ids())
        finally:
            with trio.CancelScope(shield=True), contextlib.suppress(PoolUnavailableError):
                await self._pools.in_thread(pool, partial(shared_directory.remove_probe, probe))

    def _ids(self) -> dict[str, int]:
        return shared_directory.user_ids(self._settings.user or DEFAULT_USER)

    async def _ask(self, node: Node, request: CheckRequest) -> str:
        response = await POOL_CHECK_SHARED.call(
            self._peers, node.id, request, timeout_seconds=CHECK_TIMEOUT_SECONDS
        )
        return response.problem

    async def _serve_check(self, node: str, request: CheckRequest) -> CheckResponse:
        try:
            pool = self._pool_here(request.pool, request.path)
            await self._pools.in_thread(
                pool, partial(shared_directory.check_probe, request.probe, request.ids, self._ids())
            )
        except (PoolUnavailableError, VmConflictError) as exc:
            return CheckResponse(problem=exc.why or exc.what)
        return CheckResponse()

    def _pool_here(self, name: str, path: str) -> Pool:
        """Return where this node has the pool: ``vm.pools`` may name another mount point."""
        existing = self._pools.configured().get(name)
        if existing is None or (name in self._saved and name not in self._settings.pools):
            return Pool(name, Path(path), shared=True, node=self._own.id)
        if not existing.capabilities.on_file_system or not existing.shared:
            product = existing.product
            kind = f"a pool in {product}" if product else "a pool that is not in vm.shared_pools"
            raise VmConflictError(
                f"cannot add pool {name}", why=f"{kind} has that name", remedy="choose another name"
            )
        return existing

    async def _uses_pool(self, node: Node, name: str, id: str) -> bool:
        with contextlib.suppress(NovaCronError):
            theirs = await POOL_IDENTITY.call(self._peers, node.id, IdentityRequest(pool=name))
            return theirs.available and theirs.id == id
        return False

    async def check_empty(self, name: str) -> None:
        try:
            await self._pools.require_present([name])
        except PoolUnavailableError as exc:
            exc.remedy = "run this on a node that mounts the pool, or add --force"
            raise
        pool = self._pools.get(name)
        if contents := await self._pools.in_thread(pool, shared_directory.contents):
            raise VmConflictError(
                f"pool {name} is in use by {contents}",
                remedy="delete them, or move disks with `novacron vm disk move`"
                + ("; `novacron site discard` deletes a copy" if "site" in contents else ""),
            )

    async def remove(self, name: str, *, force: bool) -> responses.Deleted:
        """Remove the pool from all nodes, and leave its files. Raises VmError, StateError."""
        if not force:
            await self.check_empty(name)
        collections = await self._cluster.start()
        await collections.update(SHARED_POOLS, name, lambda _: SharedPool(path="", id=""))
        await self._forget(name)
        return {"deleted": name}

    async def _reconcile(self, name: str) -> float | None:
        """Adopt the cluster's record of a pool, or publish this node's if the cluster has lost it."""
        record, saved = self._cluster.view(SHARED_POOLS).get(name), self._saved.get(name)
        if record is None and saved is not None:
            own = SharedPool(path=saved.path, id=saved.id, stamp=saved.stamp)
            self._cluster.publish(SHARED_POOLS, name, lambda now: now or own)
        elif record is None or not record.id:
            await self._forget(name)
        elif saved is None or (saved.path, saved.id) != (record.path, record.id):
            try:
                await self._verify(name, record)
            except (PoolUnavailableError, VmConflictError) as exc:
                problem = f"this node cannot use the cluster's pool {name}: {exc.why or exc.what}"
                if problem != self._problems.get(name):
                    log.warning("%s", problem)
                self._problems[name] = problem
                return RETRY_SECONDS
            await self._save(
                SavedPool(name=name, path=record.path, id=record.id, stamp=record.stamp)
            )
        self.reports.refresh()
        return None

    async def _verify(self, name: str, record: SharedPool) -> None:
        """Raise unless this node's directory is the pool itself, and not a copy."""
        pool = self._pool_here(name, record.path)
        await self._pools.in_thread(pool, partial(shared_directory.check_identity, record.id))
        connected = self._peers.round_trips()
        for node in sorted(self._peers.all_nodes(), key=lambda one: one.id not in connected)[:8]:
            if not await self._uses_pool(node, name, record.id):
                continue
            async with self._probing(pool, record.path) as request:
                try:
                    problem = await self._ask(node, request)
                except NovaCronError:
                    continue
            if problem:
                raise pool_unavailable_error(name, f"on {node.name}, {problem}")
            return
        await self._pools.in_thread(pool, partial(shared_directory.check_stamp, record.stamp))

    async def _save(self, saved: SavedPool) -> None:
        async with self._saving:
            self._problems.pop(saved.name, None)
            if self._saved.get(saved.name) == saved:
                return
            pool = self._pool_here(saved.name, saved.path)
            # First, so that an empty mount point never counts as a new pool.
            await self._pools.expect_identity(pool, saved.id)
            with trio.CancelScope(shield=True):
                await self._records.apply(
                    Put(SAVED_POOL_KIND, saved.name, None, saved.model_dump_json())
                )
                self._saved[saved.name] = saved
                if self._pools.configured().get(saved.name) != pool:
                    self._pools.add(pool)
            # The pool's status reports a failure.
            with contextlib.suppress(PoolUnavailableError):
                await self._pools.check(pool)

    async def _forget(self, name: str) -> None:
        async with self._saving:
            self._problems.pop(name, None)
            if name in self._saved:
                with trio.CancelScope(shield=True):
                    await self._records.apply(Remove(SAVED_POOL_KIND, name))
                    del self._saved[name]
                    if name not in self._settings.pools:
                        self._pools.remove(name)
