"""Makes this node's VMs agree with the records of where they run.

An old copy is powered off and goes to the trash, a VM that has come or stays is started in its
turn, and a switch whose task is gone is settled. So a kill at any step leaves nothing for long.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Final

import trio

from novacron.cluster.state.errors import StateError
from novacron.errors import NetworkError, NovaCronError
from novacron.files.stored import new_id
from novacron.orchestration.frame.controller import UNLIMITED, Controller
from novacron.orchestration.frame.records.primaries import PRIMARIES, Handover, Primary
from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.frame.watches import watch_events
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.sites.recovery import core, return_protection
from novacron.orchestration.sites.recovery.adaptation import former_of
from novacron.orchestration.sites.recovery.hearing import Hearing
from novacron.orchestration.sites.recovery.overflow import Overflow
from novacron.orchestration.sites.recovery.primaries import Primaries, is_migrating, site_name
from novacron.orchestration.sites.recovery.steps import NodeSteps, Parent
from novacron.orchestration.vms.autostart import is_guest_ready
from novacron.orchestration.vms.wiring import VmServices
from novacron.pacing import clock, stalls
from novacron.pacing.retry import RetryPolicy
from novacron.tasks.events import Event
from novacron.tasks.queue import TaskContext
from novacron.tasks.record import TaskArguments, check_done
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.errors import VmError, VmUnavailableError
from novacron.vm.spec import Vm

log = logging.getLogger("novacron.sites")

POLL_SECONDS: Final = 0.5
SETTLE_SECONDS: Final = 2.0
CANCEL_SECONDS: Final = 5.0
RENEW_SECONDS: Final = 60.0

Seed = Callable[[Vm, Primary], Awaitable[None]]
"""Makes a stopped VM's disks the base of its copy."""


class RetireTask(TaskArguments):
    KIND = "site.step.retire"
    TRAITS = Traits(
        title="Retiring {} for its VM at another site",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="no member",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks=True,
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=True,
        ),
    )
    id: VmId


class Retirement:
    """Takes an old copy out of service. It starts no more, whether or not this succeeds."""

    def __init__(
        self, host: Host, context: NodeContext, vms: VmServices, primaries: Primaries, seed: Seed
    ) -> None:
        self._host, self.vms, self._primaries, self._seed = host, vms, primaries, seed
        self._reservations = Reservations(context.hooks)
        host.tasks.register(RetireTask, self._run)

    async def retire(self, vm: Vm) -> None:
        host = self._host
        # At once, and not after the task that holds it: the VM runs elsewhere.
        await host.power.stop(vm, force=True, timeout_seconds=0)
        if vm.wanted == "running" and vm.id in host.inventory.vms:
            await host.inventory.update(vm.id, wanted="stopped")
        if vm.id in self._primaries.unsaved:
            return
        for other in host.tasks.active(vm.id):
            await host.tasks.wait_recovered(other.id)  # Or it would resume after its rollback.
        for other in host.tasks.active(vm.id):
            if other.kind != RetireTask.KIND:
                with contextlib.suppress(NovaCronError), trio.move_on_after(CANCEL_SECONDS):
                    await host.tasks.cancel(other.id)
        task = await host.tasks.enqueue(RetireTask(id=vm.id), vm.name, holds=[vm.id])
        check_done(await host.tasks.wait_ended(task.id))

    async def _run(self, task: TaskContext, arguments: RetireTask) -> None:
        host, id = self._host, arguments.id
        record, vm = await self._primaries.read(id), host.inventory.vms.get(id)
        if record is None or vm is None or not core.is_left_over(record, vm.current_generation()):
            await task.commit()
            return
        await host.power.stop(vm, force=True, timeout_seconds=0)
        if not record.is_here:
            await self._prepare_return(task, vm, record)
        task.progress("moving the old disks to the trash")
        with trio.CancelScope(shield=True):
            old = return_protection.unprotected(self._primaries.cluster, vm)
            trashed = await self.vms.trash_store.add_vm(old, "fail-over")
            await self.vms.provisioner.remove_files(vm)
            await host.inventory.drop(id)
            await self._reservations.release_deleted(vm)
            await task.commit(result={"trash": [entry.summary() for entry in trashed]})
        site = site_name(self._primaries.cluster, record.pairing)
        where = f"site {site} runs it" if site else "it has been at another site since"
        log.warning("VM moved to the trash: %s", where, extra={"vm": vm.name})

    async def _prepare_return(self, task: TaskContext, vm: Vm, record: Primary) -> None:
        task.progress("keeping the disks as the base of the VM's copy")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._hold_rounds_off, vm.id)
            try:
                await self._seed(vm, record)
            except (NovaCronError, OSError) as exc:
                log.warning(
                    "the VM's first round back will send more: %s", exc, extra={"vm": vm.name}
                )
            nursery.cancel_scope.cancel()
        changes = {
            "former": former_of(vm, record.pairing).model_dump(mode="json"),
            "seed_until": 0.0,
        }
        await self._primaries.change(vm.id, lambda old: old and old.model_copy(update=changes))
        await return_protection.end(self._primaries.cluster, vm.id)

    async def _hold_rounds_off(self, id: str) -> None:
        """Large disks take longer than ``SEED_SECONDS``, and a round would end their seeding."""

        def renewed(old: Primary | None) -> Primary | None:
            return old and old.model_copy(update={"seed_until": clock.wall() + core.SEED_SECONDS})

        while True:
            # Shielded, or a write that is under way could land after the one that ends the wait.
            with trio.CancelScope(shield=True), contextlib.suppress(NovaCronError):
                await self._primaries.change(id, renewed)
            await trio.sleep(RENEW_SECONDS)


class Standby:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        steps: NodeSteps,
        hearing: Hearing,
        retirement: Retirement,
        overflow: Overflow,
    ) -> None:
        self._overflow = overflow
        self._host, self._vms, self._own = host, retirement.vms, context.own
        self._ready_seconds = context.settings.ready_timeout
        self._steps, self._hearing, self._retirement = steps, hearing, retirement
        self._primaries = hearing.primaries
        self._waiting_since: dict[str, float] = {}
        self._starts = trio.CapacityLimiter(context.settings.parallel_starts)
        self.controller = Controller(
            "follow which site runs each VM",
            self._reconcile,
            keys=lambda: self._pending([*self._primaries.all(), *self._primaries.unsaved]),
            watches=[
                context.cluster.watch(PRIMARIES, lambda id: self._pending([id])),
                watch_events(host.events, "vm", self._keys_of_event),
            ],
            after=host.tasks.wait_started,
            workers=UNLIMITED,
            retry=RetryPolicy(delay=2.0, factor=1.5, max_delay=30.0),
            expected=(StateError, NetworkError),
        )
        hearing.on_unsaved.append(self.controller.enqueue)

    def _keys_of_event(self, event: Event) -> list[str]:
        # A failed attempt causes events too, which must not end its back-off.
        id = VmId(event.subject)
        return [] if id in self.controller.pending() else self._pending([id])

    def _pending(self, ids: Iterable[VmId]) -> list[str]:
        return [id for id in ids if self._has_work(id)]

    def _has_work(self, id: VmId) -> bool:
        record, vm = self._primaries.of(id), self._host.inventory.vms.get(id)
        if record is None:
            return False
        if vm is None:
            return record.handover is not None and record.handover.node == self._own.id
        return record.start_after is not None or not core.may_start(record, vm.current_generation())

    async def _reconcile(self, id: VmId) -> float | None:
        record, vm = self._primaries.of(id), self._host.inventory.vms.get(id)
        if record is None or not self._has_work(id):
            self._waiting_since.pop(id, None)
            return None
        if vm is not None and is_migrating(record, vm):
            return POLL_SECONDS
        if vm is not None and core.is_left_over(record, vm.current_generation()):
            # A replica that is behind may not know yet that the VM has come back.
            await self._primaries.refresh(id)
            if (now := self._primaries.of(id)) and core.is_left_over(now, vm.current_generation()):
                await self._retirement.retire(vm)
            return SETTLE_SECONDS
        if record.handover is not None:
            await self._settle_if_abandoned(id, record.handover)
            return SETTLE_SECONDS
        if vm is None or self._host.tasks.busy(id) or vm.is_migrating:
            return POLL_SECONDS
        if record.start_on not in ("", self._own.id) and not self._host.power.state(id).has_qemu:
            await self._move(vm, record)
            return POLL_SECONDS
        if self._must_wait(id, record):
            return POLL_SECONDS
        await self._start(vm, record)
        return None

    async def _move(self, vm: Vm, record: Primary) -> None:
        """The other node then finds the record, and starts the VM. If this fails, this one tries."""
        try:
            await self._overflow.move(vm, record.start_on)
        except NovaCronError as exc:
            log.error("cannot move VM to a node with room for it: %s", exc, extra={"vm": vm.name})
            failed = {"start_on": "", "start_error": str(exc)}
            await self._primaries.change(vm.id, lambda old: old and old.model_copy(update=failed))

    async def _settle_if_abandoned(self, id: VmId, handover: Handover) -> None:
        """Also if its node is merely silent: every step of the switch is a conditional write."""
        if await self._steps.is_active(Parent(node=handover.node, task=handover.task)):
            return
        try:
            await self._hearing.settle(id, handover.token)
        except NovaCronError:
            if not self._has_stayed(id, handover):
                raise
            await self._primaries.change(id, partial(_reclaimed, handover.token))

    def _has_stayed(self, id: VmId, handover: Handover) -> bool:
        """Return whether a migration from this node has ended, and left the VM in no doubt."""
        vm = self._host.inventory.vms.get(id)
        if vm is None or not handover.destination or handover.node != self._own.id:
            return False
        # With a later generation it has been on another node, which has not kept the doubt.
        return not vm.is_migrating and vm.current_generation() < handover.offered

    def _must_wait(self, id: str, record: Primary) -> bool:
        before = record.start_after or ()
        since = self._waiting_since.setdefault(id, trio.current_time())
        if trio.current_time() > since + self._ready_seconds * (len(before) + 1):
            return False  # Their node may be down.
        others = (self._primaries.of(one) for one in before)
        return any(one and (one.start_after is not None or one.handover) for one in others)

    async def _start(self, vm: Vm, record: Primary) -> None:
        host, error = self._host, ""
        try:
            if not host.power.state(vm.id).has_qemu:
                try:
                    await self._run_start(vm)
                except VmUnavailableError:
                    # The node may have begun to claim it for fail-over; a new task waits for that.
                    await self._run_start(vm)
            await self._wait_ready(vm)
        except VmError as exc:
            error = "; ".join(filter(None, (record.start_error, str(exc))))
            log.error("cannot start VM: %s", exc, extra={"vm": vm.name})

        def started(old: Primary | None) -> Primary | None:
            is_same = old is not None and (old.token, old.since) == (record.token, record.since)
            done = {"start_after": None, "start_on": "", "start_error": error}
            return old.model_copy(update=done) if old and is_same else old

        await self._primaries.change(vm.id, started)
        self._waiting_since.pop(vm.id, None)
        if now := host.inventory.vms.get(vm.id):
            await self._vms.overlays.merge_if_needed(now)

    async def _run_start(self, vm: Vm) -> None:
        async with self._starts:
            task = await self._vms.commands.start(OfVm(vm=vm.id), "site")
            check_done(await self._host.tasks.wait_ended(task.id))

    async def _wait_ready(self, vm: Vm) -> None:
        """Only if another VM waits for it: a guest that never answers must not delay the report."""
        power = self._host.power
        is_needed = any(vm.id in (one.start_after or ()) for one in self._primaries.all().values())
        guest = power.state(vm.id).guest
        if guest is None or vm.ready == "started" or not is_needed:
            return
        with stalls.move_on_after(self._ready_seconds):
            while not (guest.ended.is_set() or await is_guest_ready(vm, guest, power)):  # noqa: ASYNC110
                await trio.sleep(POLL_SECONDS)


def _reclaimed(token: str, old: Primary | None) -> Primary | None:
    is_same = old is not None and old.handover is not None and old.handover.token == token
    return core.reclaimed(old, new_id(), clock.wall()) if old and is_same else old
