"""Claims the VMs of sources, and releases them when their import has ended, in whichever way.

A task only records what it is about to do to an original. What follows is decided here, from the
record and from whether the new VM exists, so it also happens after a crash, and is retried:

    the VM has its disks      the original may start again; its autostart and HA stay off
    the VM is gone before     the original also gets those back, and is started if the guest
                              was running there and has never run here
"""

from __future__ import annotations

import contextlib
import logging
import shlex
from collections.abc import AsyncIterator, Iterator
from typing import TYPE_CHECKING, Any, Final

import trio

from novacron.cluster.state.errors import StateError
from novacron.errors import NovaCronError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.watches import watch_events
from novacron.orchestration.host import Host
from novacron.orchestration.imports.sources.records import IMPORTS, SOURCES, Import
from novacron.orchestration.imports.sources.registry import SourceRegistry, unknown_source_error
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.pacing import clock
from novacron.pacing.retry import RetryPolicy
from novacron.pacing.timeouts import hang_timeout
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmNotFoundError
from novacron.vm.sources.model import Address
from novacron.vm.spec import Vm

if TYPE_CHECKING:
    from novacron.tasks.events import Event

log = logging.getLogger("novacron.sources")

RETRY: Final = RetryPolicy(delay=1.0, max_delay=30.0)
BUSY_POLL_SECONDS: Final = 0.2
SHUTDOWN_POLL_SECONDS: Final = 2.0
RESYNC_SECONDS: Final = 300.0
SETTLE_SECONDS: Final = 90.0
"""How long a task waits to say what has become of an original."""
STILL_RUNNING: Final = "its guest was asked to shut down, and is started again if it does"


class Originals:
    def __init__(
        self, host: Host, cluster: ClusterRecords, neighbours: Neighbours, registry: SourceRegistry
    ) -> None:
        self._inventory = host.inventory
        self._tasks = host.tasks
        self._power = host.power
        self._cluster = cluster
        self._neighbours = neighbours
        self._registry = registry
        self._failures: dict[str, int] = {}
        """By key, how often releasing or returning has failed in this run of the node."""
        self.controller = Controller(
            "release the originals of imported VMs",
            self._reconcile,
            keys=lambda: cluster.view(IMPORTS),
            watches=[cluster.watch(IMPORTS), watch_events(host.events, "vm", self._keys_of)],
            after=cluster.wait_started,
            workers=8,
            resync=RESYNC_SECONDS,
            retry=RETRY,
            expected=(StateError,),
        )

    @property
    def node(self) -> Node:
        return self._neighbours.own

    async def address(self, source: str) -> Address:
        return await self._registry.address(source)

    async def copied(self, vm: Vm) -> None:
        """Give an import its record again if the cluster state has lost it, for the guard's sake."""
        origin = vm.importing
        if origin is None or not origin.holder or self.of_vm(vm.id) is not None:
            return
        collections = await self._cluster.start()
        if any(one.vm_id == vm.id for one in (await collections.read_all(IMPORTS)).values()):
            return
        record = Import(
            source=origin.source,
            origin=vm.id,
            source_id=origin.vm_id,
            source_name=origin.vm_name,
            vm_id=vm.id,
            vm_name=vm.name,
            node=self.node.id,
            node_name=self.node.name,
            state="copying",
        )
        await collections.update(IMPORTS, record.key, lambda old: old or record)

    async def cancelled(self, vm: Vm) -> str:
        """The original is put back once *vm* is gone, which must not wait for the source."""
        return self.describe_going_back(vm)

    def describe_going_back(self, vm: Vm) -> str:
        """Say what cancelling the import of *vm* does to its original."""
        assert vm.importing is not None
        origin, record = vm.importing, self.of_vm(vm.id)
        where = f"{origin.vm_name} at source {origin.source}"
        if origin.trial:
            return f"the trial has not changed {where}"
        if record is None:
            original = shlex.quote(f"{origin.source}:{origin.vm_name}")
            return f"the cluster has no record of this import, so `novacron vm import {original} --dry-run` shows how to let {where} start again"
        if record.restarts:
            return f"{where} is started again, with the autostart and HA that it had"
        return f"{where} gets back the autostart and HA that it had; to go back, start it there"

    def _keys_of(self, event: Event) -> Iterator[str]:
        return (record.key for record in filter(None, [self.of_vm(VmId(event.subject))]))

    def of_vm(self, vm_id: VmId) -> Import | None:
        records = self._cluster.view(IMPORTS).values()
        return next((record for record in records if record.vm_id == vm_id), None)

    def trial_ids(self) -> set[str]:
        return {one.vm_id for one in self._cluster.view(IMPORTS).values() if one.state == "trial"}

    def of_origin(self, origin: str) -> Import | None:
        """Return the import of an original, unless its VM has been deleted since it ended."""
        record = self._cluster.view(IMPORTS).get(origin)
        return record if record and self._counts(record) else None

    def current_name(self, record: Import) -> str:
        vm = self._inventory.vms.get(record.vm_id) or self._cluster.view(VMS).get(record.vm_id)
        return vm.name if vm else record.vm_name

    def _counts(self, record: Import) -> bool:
        return record.state != "done" or self._is_here(record) or self._is_elsewhere(record)

    def _is_here(self, record: Import) -> bool:
        return record.vm_id in self._inventory.vms

    def _is_elsewhere(self, record: Import) -> bool:
        listed = self._cluster.view(VMS).get(record.vm_id)
        if listed is None:
            return False
        is_leaving = listed.destination is not None
        return listed.node != self._neighbours.own.id or is_leaving or listed.missing

    def conflict(self, record: Import, what: str) -> VmConflictError:
        """Return why an original with this *record* cannot be imported again."""
        name = self.current_name(record)
        if record.state in ("done", "releasing"):
            why = f"it has been imported already, as {name}"
            remedy = f"to import it again, delete {name} first"
        elif record.state == "returning":
            why = "an earlier import has not put it back yet"
            remedy = f"see `novacron source show {record.source}`"
        else:
            why = f"it is being imported as {name}, on {record.node_name}"
            remedy = f"wait for that, or cancel it with `novacron vm import {name} --cancel`"
        return VmConflictError(what, why=why, remedy=remedy)

    async def claim(self, record: Import) -> None:
        """Store a new record, for a task that holds its VM's id. Raises VmError or StateError."""
        collections = await self._cluster.start()
        while True:
            source, source_revision = await collections.read(SOURCES, record.source)
            if source is None:
                raise unknown_source_error(record.source)
            old, revision = await collections.read(IMPORTS, record.origin)
            if old is not None and self._counts(old):
                raise self.conflict(old, f"cannot import {record.source_name}")
            expected = [
                SOURCES.expect(source.name, source_revision),
                IMPORTS.expect(record.origin, revision),
            ]
            # Writing the source makes its removal fail, if that has not seen this record.
            changes = [SOURCES.put(source.name, source), IMPORTS.put(record.key, record)]
            if await collections.commit(expected, changes):
                return

    async def change(self, record: Import, **fields: Any) -> Import:
        """Change a record. Raises VmConflictError if it is gone, or StateError."""

        def apply(now: Import | None) -> Import:
            if now is None or now.vm_id != record.vm_id:
                raise VmConflictError(
                    f"the import of {record.source_name} from {record.source} was given up",
                    remedy="run it again",
                )
            return now.model_copy(update=fields)

        changed = await (await self._cluster.start()).update(IMPORTS, record.key, apply)
        assert changed is not None
        return changed

    async def forget(self, record: Import) -> None:
        def remove(now: Import | None) -> Import | None:
            return None if now is None or now.vm_id == record.vm_id else now

        await (await self._cluster.start()).update(IMPORTS, record.key, remove)

    async def wait_settled(self, vm_id: VmId) -> str:
        """Wait until the original of a finished or deleted VM is released; else return why not."""
        with trio.move_on_after(hang_timeout(SETTLE_SECONDS)):
            await self._cluster.start()
            await self._cluster.wait_synchronized()
            if (record := self.of_vm(vm_id)) is None:
                return ""
            failures = self._failures.get(record.key, 0)
            self.controller.enqueue(record.key)
            while (now := self.of_vm(vm_id)) is not None and now.state != "done":
                if self._failures.get(record.key, 0) > failures:
                    return now.problem or "the cluster's records are unavailable"
                await trio.sleep(BUSY_POLL_SECONDS / 4)
            return ""
        return "that has not finished in time"

    def _is_own(self, record: Import) -> bool:
        """Return whether this node acts on a record: it follows its VM, and outlives its node."""
        if (vm := self._inventory.vms.get(record.vm_id)) is not None:
            return record.node == self._neighbours.own.id or not (
                vm.is_migrating or self._is_elsewhere(record)
            )
        members = {one.node.id for one in self._neighbours.cached()}
        return record.node not in members and not self._is_elsewhere(record)

    async def _reconcile(self, key: str) -> float | None:
        record = self._cluster.view(IMPORTS).get(key)
        if record is None or not self._is_own(record):
            return None
        if self._is_at_rest(record):
            await self._follow(record)
            return None
        try:
            delay = await self._advance(key)
        except NovaCronError:
            self._failures[key] = self._failures.get(key, 0) + 1
            raise
        if delay is None:
            self._failures.pop(key, None)
        return delay

    def _is_at_rest(self, record: Import) -> bool:
        if (vm := self._inventory.vms.get(record.vm_id)) is None:
            return False
        is_copying = record.state == "copying" and not record.restarts and vm.importing is not None
        return is_copying or record.state in ("done", "trial")

    async def _follow(self, record: Import) -> None:
        own = self._neighbours.own
        if record.node != own.id:
            await self.change(record, node=own.id, node_name=own.name)

    async def _advance(self, key: str) -> float | None:
        vm_id = self._cluster.view(IMPORTS)[key].vm_id
        if self._is_busy(vm_id):
            return BUSY_POLL_SECONDS
        # Not from the views: after a restart they may be behind, and the steps cannot be undone.
        collections = await self._cluster.start()
        await collections.read(VMS, vm_id)
        record, _ = await collections.read(IMPORTS, key)
        if record is None or not self._is_own(record):
            return None
        if record.vm_id != vm_id or self._is_busy(vm_id):
            return BUSY_POLL_SECONDS
        was_own = record.node == self._neighbours.own.id
        await self._follow(record)
        vm = self._inventory.vms.get(vm_id)
        if record.state == "trial":
            if vm is None:
                await self.forget(record)
        elif vm is not None and vm.importing is not None:
            has_run = vm.importing.writes is not None or self._power.state(vm_id).has_qemu
            await self.change(record, state="copying", restarts=record.restarts and not has_run)
        elif vm is not None:
            await self._release(record)
            await self.change(record, state="done", restarts=False, problem="")
        else:
            # The VM may still run on a node that was removed from the cluster.
            if record.state == "releasing" or not (was_own or record.state == "done"):
                await self._release(record)
            elif record.state != "done" and not await self._put_back(record):
                self._failures[key] = self._failures.get(key, 0) + 1
                return SHUTDOWN_POLL_SECONDS
            await self.forget(record)
        return None

    def _is_busy(self, vm_id: VmId) -> bool:
        """Return whether a task may still create, start or delete a VM that lacks its disks."""
        if (vm := self._inventory.vms.get(vm_id)) is not None and vm.importing is None:
            return False
        return bool(self._tasks.busy(vm_id) or self._tasks.pending_rollback(vm_id))

    async def _release(self, record: Import) -> None:
        if record.state == "done":
            return
        await self.change(record, state="releasing")
        async with self._noting_problem(record), self._registry.connected(record.source) as driver:
            await driver.unguard(record.source_id, record.vm_id)
        log.info("released the original at source %s", record.source, extra={"vm": record.vm_name})

    async def _put_back(self, record: Import) -> bool:
        """Return False while the original runs only because its shutdown has not ended."""
        if record.startup is None:
            return True
        await self.change(record, state="returning")
        id, is_shutting_down = record.source_id, False
        async with self._noting_problem(record), self._registry.connected(record.source) as driver:
            with contextlib.suppress(VmNotFoundError):  # It was deleted there.
                await driver.unguard(id, record.vm_id)
                if (await driver.read_guard(id)).holder:
                    return True  # Another cluster has taken it meanwhile.
                if record.restarts and clock.wall() < record.shutdown_until:
                    is_shutting_down = (await driver.inspect(id)).vm.state != "stopped"
                await driver.restore_startup(id, record.startup)
                if record.restarts and not is_shutting_down:
                    await driver.start(id)
        if is_shutting_down:
            await self.change(record, problem=STILL_RUNNING)
            return False
        log.info("put the original back at source %s", record.source, extra={"vm": record.vm_name})
        return True

    @contextlib.asynccontextmanager
    async def _noting_problem(self, record: Import) -> AsyncIterator[None]:
        try:
            yield
        except NovaCronError as exc:
            await self.change(record, problem=": ".join(filter(None, (exc.what, exc.why))))
            raise
