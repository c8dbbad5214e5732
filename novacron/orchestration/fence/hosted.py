"""The local VMs, as :mod:`novacron.orchestration.fence.engine` sees them."""

from __future__ import annotations

import contextlib
import logging
import shutil
from collections.abc import Callable, Collection, Mapping
from typing import Annotated, Final

import trio
from pydantic import Field, ValidationError

from novacron.cluster.fence.owners import Owner
from novacron.errors import NovaCronError
from novacron.files.stored import OMITTED_IF_EMPTY, Stored
from novacron.observe import Gauge
from novacron.orchestration.fence import awaited
from novacron.orchestration.fence.cluster_fence import ClusterFence
from novacron.orchestration.fence.late_writes import LateWrites
from novacron.orchestration.fence.ownership import VmOwnership
from novacron.orchestration.fence.start_order import StartOrder
from novacron.orchestration.host import Host
from novacron.orchestration.host.claim_rules import (
    Use,
    creates,
    keeps_failover,
    yields_to_failover,
)
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.failover_checks import failover_blocker
from novacron.orchestration.host.hooks import Takeover
from novacron.orchestration.nodes.vm_catalog.service import VmCatalog
from novacron.orchestration.vms.replica_status import Replicated
from novacron.orchestration.vms.wiring import VmServices
from novacron.tasks.kinds import holding_of
from novacron.tasks.record import Task
from novacron.units import VmId
from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Image, Vm, WriteFence
from novacron.vm.storage import transfer
from novacron.vm.versions import FIRST_SPEC_VERSION, required_version

log = logging.getLogger("novacron.failover")

LOST: Final = Gauge(
    "novacron_node_lost",
    "1 for each other node whose lease has expired, unless it was stopped by plan and has no VM to fail over. Needs a cluster that can fail over.",
    ("peer",),
)
KILL_WAIT_SECONDS: Final = 5.0
BUSY_POLL_SECONDS: Final = 0.25
FROZEN_REASON: Final = "this node cannot reach a quorum, and another node may be running the VM"
NEWER_SPEC_LABEL: Final = "novacron.newer-spec"
"""A host label that no host has. Releases without spec versions refuse a VM that requires it."""
IN_ROUND_LABEL: Final = "novacron.in-round"
"""Likewise, for the releases that do not know :attr:`Description.in_round`."""
LEFTOVERS_LABEL: Final = "novacron.leftovers"
"""Likewise, for release 290191266 and earlier ones, which would keep a committed overlay."""
SURRENDER_LABEL: Final = "novacron.surrendered"
"""Likewise, for those that would neither check their own host nor shut out late writes."""


class Surrender(Stored):
    """Why a node that is up has killed a VM, and left it to the others."""

    why: str
    lacking: tuple[tuple[str, str], ...]
    """The kind and name of each thing that its host has lost, and that the next one must have."""
    to: str
    """Id of the node that has accepted the VM."""
    at: float
    late_writes: bool = True
    """Whether writes of the killed QEMU may still be queued on its host."""


class Description(Stored):
    """The spec from which another node can start a VM."""

    machine: Vm
    images: tuple[Image, ...] = ()
    holder: str = ""
    """Id of the node with the current replica. Other nodes may have older ones."""
    newer_holder: str = ""
    """Replaces :attr:`holder` for spec versions after the first: a release without spec versions
    starts any VM whose replica it holds, regardless of the VM's labels."""
    pool_ids: dict[str, str] = Field(default_factory=dict)
    """Identity of each shared pool that holds the VM's files. Earlier releases omit this."""
    pool_stamps: dict[str, str] = Field(default_factory=dict)
    """Stamp of each pool as seen on :attr:`node`, the id of the VM's node."""
    node: str = ""
    in_round: bool = False
    """Whether its shared volumes may be ahead of it. Only release 290191266 and earlier ones set
    this, during a round to another site."""
    surrender: Annotated[Surrender | None, OMITTED_IF_EMPTY] = None
    fence: Annotated[WriteFence | None, OMITTED_IF_EMPTY] = None
    """What ends the writes of :attr:`node` in the VM's shared directories, if anything does."""

    @property
    def has_late_writes(self) -> bool:
        """Whether a former host, not only the last one, may still write to the VM's volumes."""
        return any(one and one.late_writes for one in (self.surrender, self.machine.taken))

    def awaited(self, directories: Collection[str]) -> WriteFence | None:
        """Return what the next node must wait for, given the names of those *directories*."""
        earlier = awaited.still_awaited(self.machine, directories)
        if self.surrender is not None and not self.surrender.late_writes:
            return earlier
        is_cut_off = self.surrender is not None
        latest = awaited.awaited_from(self.node, self.fence, directories, is_cut_off=is_cut_off)
        return awaited.both(earlier, latest)

    def encode(self) -> bytes:
        """Serialise the VM spec so that a release too old for its settings refuses to start it."""
        vm = self.machine
        if vm.leftovers:
            vm = vm.model_copy(update={"where": vm.where | {LEFTOVERS_LABEL: "yes"}})
        if self.surrender or self.has_late_writes:
            vm = vm.model_copy(update={"where": vm.where | {SURRENDER_LABEL: "yes"}})
        if required_version(vm) == FIRST_SPEC_VERSION:
            return self.model_copy(update={"machine": vm}).model_dump_json().encode()
        vm = vm.model_copy(update={"where": vm.where | {NEWER_SPEC_LABEL: "yes"}})
        update: dict[str, object] = {"machine": vm}
        # A replica has no snapshots, so what only they use does not count.
        if required_version(vm.model_copy(update={"snapshots": ()})) > FIRST_SPEC_VERSION:
            update |= {"holder": "", "newer_holder": self.holder}
        return self.model_copy(update=update).model_dump_json().encode()

    @classmethod
    def decode(cls, body: bytes) -> Description:
        """Parse a published VM spec. Raises VmUnavailableError if it is invalid."""
        try:
            found = cls.model_validate_json(body)
        except ValidationError as exc:
            raise VmUnavailableError(
                "cannot read the spec of a lost node's VM",
                why=exc.errors(include_input=False)[0]["msg"],
                remedy="upgrade this node",
            ) from exc
        added = NEWER_SPEC_LABEL, IN_ROUND_LABEL, LEFTOVERS_LABEL, SURRENDER_LABEL
        where = {key: one for key, one in found.machine.where.items() if key not in added}
        vm = found.machine.model_copy(update={"where": where})
        return found.model_copy(
            update={"machine": vm, "holder": found.holder or found.newer_holder}
        )


def _taken_over_error(task: Task) -> VmUnavailableError:
    return VmUnavailableError(
        f"{task.title} was cancelled",
        why="another node has taken the VM over",
        remedy="find the VM with `novacron vm list`, and run the operation again",
    )


class HostedVms:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        vms: VmServices,
        fence: ClusterFence,
        catalog: VmCatalog,
        ownership: VmOwnership,
        late_writes: LateWrites,
        start_order: StartOrder,
    ) -> None:
        self._events = host.events
        self._inventory = host.inventory
        self._tasks = host.tasks
        self._pools = host.pools
        self._hypervisor = host.hypervisor
        self._power = host.power
        self._own = context.own
        self._hooks = context.hooks
        self._replicas = vms.replica_status
        self._trash = vms.trash_store
        self._fence = fence
        self._catalog = catalog
        self._ownership = ownership
        self._late_writes = late_writes
        self._start_order = start_order
        self.promoting: set[str] = set()
        """Ids of the VMs whose replica is becoming their disks."""
        self.migrating: set[VmId] = set()
        """Ids of the VMs that stay open to takeover while they are copied to another node."""
        self.awaiting_start: set[VmId] = set()
        """Ids of the VMs that were taken over, until their start has ended."""
        self._node_states: dict[str, str] = {}
        """Last reported state of each node whose heartbeats are missing."""
        LOST.values.clear()  # After a restart of the component, nothing would remove them.
        self._lost_names: dict[str, str] = {}
        """The labels of :data:`LOST`, by node id."""
        self.is_planned_absence: Callable[[str], bool] = lambda node: False
        """Whether a node was drained or has announced its stop, and leaves no VM to fail over."""
        self._starting: dict[str, trio.Event] = {}
        self._starts = trio.CapacityLimiter(context.settings.parallel_starts)

    def vm_ids(self) -> Collection[VmId]:
        return self._inventory.vms.keys()

    def marked_ids(self) -> Collection[VmId]:
        """Return the ids of the VMs that are open to takeover by other nodes."""
        return self._fence.marked

    def is_running(self, id: VmId) -> bool:
        return self._power.state(id).has_qemu

    def is_busy(self, id: VmId) -> bool:
        """Return whether a task or a replica promotion is changing what a takeover needs."""
        if (vm := self._inventory.vms.get(id)) is not None and vm.is_migrating:
            return True
        if vm is not None and id in self.migrating:
            return False
        task = self._tasks.holder(id)
        if task and yields_to_failover(task.kind) and id not in self.promoting:
            # Not the tasks that wait behind it: each suspends fail-over when its turn comes.
            is_withdrawn = creates(task, id) or self._fence.withdrawn_by.get(id) == task.id
            return is_withdrawn or not keeps_failover(task.kind, vm)
        return self._is_being_changed(id)

    def _is_being_changed(self, id: VmId) -> bool:
        kind = self._tasks.busy(id)
        return (bool(kind) and holding_of(kind).failover != "stays") or id in self.promoting

    def is_handed_over(self, id: VmId) -> bool:
        return (vm := self._inventory.vms.get(id)) is not None and vm.is_leaving

    def encode_spec(self, id: VmId, surrender: Surrender | None = None) -> bytes | None:
        vm = self._inventory.vms.get(id)
        return None if vm is None else self.describe(vm, surrender)

    def describe(self, vm: Vm, surrender: Surrender | None = None) -> bytes | None:
        """Like :meth:`encode_spec`, also for a record that is about to be saved."""
        id = vm.id
        if (
            vm.on_node_loss != "restart"
            or vm.is_migrating
            or self.failover_obstacle(vm)
            or id in self._fence.too_large
            or self._ownership.is_superseded(vm)
        ):
            return None
        needed = {vm.kernel, vm.initrd}
        images = [one for one in self._inventory.images.values() if one.id in needed]
        holder = self._replicas.holder(id)
        pools = [] if vm.replicate_seconds else sorted(transfer.owned_pools(vm))
        ids = {name: self._pools.status(self._pools.get(name)).id for name in pools}
        return Description(
            machine=vm,
            images=tuple(images),
            holder=holder,
            pool_ids=ids,
            pool_stamps={name: self._pools.stamp(self._pools.get(name)) for name in pools},
            node=self._own.id,
            surrender=surrender,
            fence=self._fence.guards.promise(vm) if pools else None,
        ).encode()

    def note_published(self, id: VmId, spec: bytes) -> None:
        """Record which node may take the VM over from its replica, now that *spec* is stored."""
        if (vm := self._inventory.vms.get(id)) is None:
            return
        before = self._fence.published_holders.pop(id, "")
        if vm.replicate_seconds and (holder := Description.decode(spec).holder):
            self._fence.published_holders[id] = holder
            if holder != before:
                # Pages list the VM anew at an event, and the next round may be days away.
                self._events.publish("vm", id, vm.name)

    def failover_obstacle(self, vm: Vm) -> str:
        return failover_blocker(vm, self._inventory.images, self._pools.all())

    async def mark_for_failover(self, id: VmId) -> None:
        await self._fence.mark_for_failover(id)

    async def unmark_for_failover(self, id: VmId) -> None:
        await self._fence.unmark_for_failover(id)

    async def set_watchdog(self, ids: Collection[VmId], until: float | None) -> Collection[VmId]:
        # The launcher also holds a crashed QEMU to its deadline, until its writes have ended.
        is_armed = bool(self._hypervisor.host_watchdog.seconds)
        running = [id for id in ids if is_armed or self.is_running(id)]
        return {*map(VmId, await self._hypervisor.set_watchdog(running, until))} if running else ()

    def report_lost_nodes(
        self, lost: Collection[str], doubtful: Collection[str], removed: Collection[str]
    ) -> None:
        now = dict.fromkeys(lost, "lost") | dict.fromkeys(doubtful, "in doubt")
        for node in now.keys() | self._node_states.keys():
            state = now.get(node, "back")
            if state == self._node_states.get(node) or node in removed:
                continue
            name = self._catalog.name_of(node)
            if state != "back" and self.is_planned_absence(node):
                self._events.publish("node", node, name, state=state, planned=True)
                log.info("node is down for a planned stop", extra={"peer": name})
                continue
            self._events.publish("node", node, name, state=state)
            if state != "back":
                self._lost_names[node] = name
                LOST.set(1, name)
            if state == "lost":
                log.warning("node lost: its VMs fail over to other nodes", extra={"peer": name})
            elif state == "back":
                log.info("lost node is back online", extra={"peer": name})
            else:
                log.error(
                    "node sends no heartbeats, but fail-over is suspended because too many others are also silent; if it is permanently down, run: novacron node remove %s",
                    name,
                    extra={"peer": name},
                )
        self._node_states = now
        for node in [one for one in self._lost_names if one not in now or one in removed]:
            LOST.remove(self._lost_names.pop(node))

    def report_frozen(self, *, frozen: bool, is_certain: bool) -> None:
        """Mark and log the running fail-over VMs as frozen by fencing, or as resumed."""
        for guest in self._power.all_guests():
            id = guest.id
            if frozen == bool(guest.freeze_reason):
                continue
            if frozen:
                if id in self._fence.marked and (is_certain or guest.is_frozen):
                    guest.set_frozen(FROZEN_REASON)
                    log.warning("VM frozen: %s", FROZEN_REASON, extra={"vm": guest.name})
            else:
                # Marked or not: a VM whose claim or release was cut off has lost its mark by now.
                guest.set_frozen("")
                log.info("VM resumed", extra={"vm": guest.name})

    async def has_left(self, id: VmId) -> bool:
        return await self._ownership.has_left(id)

    async def recorded_specs(self, ids: Collection[VmId]) -> Mapping[VmId, bytes]:
        try:
            return (await self._hooks.takeovers.use()).recorded_specs(ids)
        except VmUnavailableError:
            return {}

    async def rank_vms(
        self, described: Mapping[VmId, bytes], lost: Collection[str], owners: Mapping[VmId, Owner]
    ) -> Mapping[VmId, int | str]:
        try:
            takeovers = await self._hooks.takeovers.use()
        except VmUnavailableError as exc:
            # The other nodes take the VMs when their turn comes.
            return dict.fromkeys(described, exc.what)
        return await takeovers.rank_vms(described, lost, owners)

    async def check_vms(self, described: Mapping[VmId, bytes]) -> Mapping[VmId, str]:
        return await self._loaded_takeovers().check_vms(described)

    async def adopt(
        self, id: VmId, description: bytes, lost: str, confirm: Callable[[], None]
    ) -> None:
        # Without waiting: the engine holds a lock that the renewal of the lease may need.
        await self._loaded_takeovers().adopt(id, description, lost, confirm)

    def _loaded_takeovers(self) -> Takeover:
        if (takeovers := self._hooks.takeovers.loaded) is None:
            raise self._hooks.takeovers.unavailable_error()
        return takeovers

    async def start_if_desired(self, id: VmId) -> None:
        self.awaiting_start.add(id)
        try:
            # Before its turn, or the wait for one VM's fence would hold up all other starts.
            await self._late_writes.shut_out_if_wanted(id)
            await self._start_order.wait(id)
            if (vm := self._inventory.vms.get(id)) and self._fence.guards.promise(vm):
                # The published spec is still the former node's, and says nothing of this QEMU.
                with contextlib.suppress(VmUnavailableError):  # The start checks the lease itself.
                    await self._fence.share(vm)
            await self._start_in_turn(id)
        finally:
            self.awaiting_start.discard(id)

    async def _start_in_turn(self, id: VmId) -> None:
        while True:
            async with self._starts:
                # A task relies on the state in which it found the VM, and may migrate or delete it.
                # Beside an operator's launch this start would fail, and give the VM up.
                if not (self._is_being_changed(id) or self._power.state(id).is_launching):
                    started = self._starting[id] = trio.Event()
                    try:
                        return await self._start_unless_stopped(id)
                    finally:
                        self._starting.pop(id, None)
                        started.set()
            await trio.sleep(BUSY_POLL_SECONDS)

    async def wait_started(self, id: VmId) -> None:
        """Wait until a start after a takeover has set up the VM's disks, or failed."""
        if (started := self._starting.get(id)) is not None:
            await started.wait()

    async def _start_unless_stopped(self, id: VmId) -> None:
        vm = self._inventory.vms.get(id)
        if vm is None or vm.wanted != "running" or self.is_running(id):
            return
        try:
            # No other node has a replicated VM's disks, so it stays for its restart policy or operator.
            with (
                self._power.retrying_start(id) if vm.replicate_seconds else contextlib.nullcontext()
            ):
                await self._power.start(vm)
        except NovaCronError as exc:
            if not vm.replicate_seconds:
                raise
            self._power.report_failed_start(id, f"failed to start from its replica: {exc}")
            log.error("cannot start VM from its replica: %s", exc, extra={"vm": vm.name})
            return
        if vm.taken is not None and vm.taken.why:
            former, why = vm.taken.node_name, vm.taken.why
            self._events.publish("vm", id, vm.name, state="running", taken_from=former, why=why)
            log.warning("VM restarted on this node because %s", why, extra={"vm": vm.name})
        elif vm.taken is not None:
            self._events.publish("vm", id, vm.name, state="running", taken_from=vm.taken.node_name)
            log.warning(
                "VM restarted on this node after the loss of %s",
                vm.taken.node_name,
                extra={"vm": vm.name},
            )

    async def drop(self, id: VmId) -> None:
        """Kill and unregister a VM that another node now owns."""
        vm = self._inventory.vms.get(id)
        guest = self._power.state(id).guest
        if guest is not None:
            # It must not flush cached writes. A guarded QEMU stays frozen until its requests end.
            await guest.kill()
        if vm is not None and vm.replicate_seconds:
            await self._trash_superseded(vm)
        # Without a record, nothing restarts the VM.
        await self._inventory.drop(id)
        for task in self._tasks.active(id):
            if yields_to_failover(task.kind):
                self._tasks.fail(task.id, _taken_over_error(task))
        if guest is not None:
            # A killed process writes nothing, even if a hung disk keeps it from exiting.
            with trio.move_on_after(KILL_WAIT_SECONDS):
                await guest.settled.wait()
        await self.unmark_for_failover(id)
        directory = self._hypervisor.directory(id)
        await trio.to_thread.run_sync(lambda: shutil.rmtree(directory, ignore_errors=True))
        if vm is not None:
            log.warning("VM removed from this node: another node owns it", extra={"vm": vm.name})

    async def _trash_superseded(self, vm: Vm) -> None:
        """Move a killed VM's disks to the trash after another node took over from its replica."""
        # A round's merge or a replica's round must not continue while the disks move.
        async with self._power.claims.seized(Use.FAIL_OVER, vm.id):
            if record := self._replicas.by_vm.get(vm.id):
                # That node may not have promoted the replica yet, so never ask it to remove it.
                await self._replicas.save(
                    Replicated(id=vm.id, nodes=record.nodes - {record.holder})
                )
            try:
                await self._trash.add_vm(vm, "fail-over")
            except (NovaCronError, OSError, trio.TooSlowError) as exc:
                text = "cannot move the VM's old disks to the trash; run `novacron pool check`: %s"
                log.error(text, exc, extra={"vm": vm.name})
