"""Runs the rounds of this node's protected VMs. A key is that of the copy: pairing and VM id."""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import partial
from math import inf, nextafter
from typing import Final

import trio

from novacron.cluster.state.errors import StateUnavailableError
from novacron.errors import NetworkError, NovaCronError
from novacron.observe import Counter
from novacron.orchestration.availability.replication.blocks import ROUND_ERRORS, describe_failure
from novacron.orchestration.frame.controller import UNLIMITED, Controller, report_error
from novacron.orchestration.frame.records.pairings import PAIRINGS, Pairing
from novacron.orchestration.frame.records.primaries import PRIMARIES
from novacron.orchestration.frame.watches import watch_events
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.sites.copies.messages import CopyFinding
from novacron.orchestration.sites.copies.records import copy_key
from novacron.orchestration.sites.protection.delivery import Delivered, Delivery
from novacron.orchestration.sites.protection.forecast import smoothed_rate
from novacron.orchestration.sites.protection.limits import RateLimits
from novacron.orchestration.sites.protection.records import (
    PROGRESS,
    PROTECTIONS,
    Confirmation,
    Progress,
    Protection,
    protections_of,
)
from novacron.orchestration.sites.protection.turns import Turns
from novacron.orchestration.sites.rounds.sender import Progress as Counters
from novacron.orchestration.sites.rounds.sender import RoundDisplacedError
from novacron.pacing import clock
from novacron.pacing.rates import Bucket
from novacron.pacing.retry import backoff_delay
from novacron.units import MIB, VmId
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.spec import Vm

log = logging.getLogger("novacron.sites")

ROUNDS_AT_ONCE: Final = 2
"""One fills the link while the other takes its snapshot. Each protection has its own turns, since
a rate limit makes rounds long, and its first copies, which may take hours, have as many again."""
RETRY_SECONDS: Final = 2.0
MAX_RETRY_SECONDS: Final = 60.0
SUPERVISE_SECONDS: Final = 0.5
REPORT_SECONDS: Final = 10.0
UNCONFIRMED_SECONDS: Final = 25.0
"""How long a copy stays ok while the other site cannot check it, as during a restart."""
MAX_ERROR_CHARACTERS: Final = 1000

ROUNDS = Counter(
    "novacron_site_rounds_total",
    "Rounds that this node has sent to another site, by result: done or failed.",
    ("site", "result"),
)
SENT = Counter(
    "novacron_site_sent_bytes_total",
    "Bytes that the rounds of this node's VMs took on the link to another site.",
    ("site",),
)


class _Schedule:
    """What this node knows of one copy. Times are by Trio's clock, which is never set."""

    def __init__(self, progress: Progress) -> None:
        self.progress = progress
        age = max(0.0, clock.wall() - (progress.copied_at or progress.since))
        self.began = trio.current_time() - age
        """When the last complete round began; before the first, when the protection did."""
        self.not_before = -inf
        self.failures = 0
        self.confirmed_at = trio.current_time()
        self.protection: Protection | None = None
        self.lock = trio.Lock()
        self.scope = trio.CancelScope()
        """Of the scheduled round that is waiting for its turn, or running."""

    def due(self, protection: Protection) -> float:
        progress = self.progress
        is_urgent = progress.error or progress.requested_at > progress.began_at
        waits = progress.copied_at and not is_urgent
        return self.began + (protection.policy.every_seconds if waits else 0)


class Sender:
    def __init__(self, host: Host, context: NodeContext, delivery: Delivery) -> None:
        self._vms, self._events = host.inventory.vms, host.events
        self._own, self._cluster = context.own, context.cluster
        self._delivery = delivery
        self.on_superseded = delivery.on_superseded
        self._limits = RateLimits(context)
        self._schedules: dict[str, _Schedule] = {}
        self._turns: defaultdict[tuple[str, bool], Turns] = defaultdict(
            partial(Turns, ROUNDS_AT_ONCE)
        )
        cluster = context.cluster
        self.controller = Controller(
            "copy VMs to other sites",
            self._reconcile,
            keys=self._all_keys,
            watches=[
                watch_events(host.events, "vm", lambda event: self._keys_of(VmId(event.subject))),
                cluster.watch(PROTECTIONS, lambda key: self._all_keys()),
                cluster.watch(PAIRINGS, lambda key: self._all_keys()),
                cluster.watch(PRIMARIES, self._keys_of),
                cluster.watch(VMS, self._keys_of),
            ],
            after=cluster.wait_started,
            workers=UNLIMITED,
            expected=(StateUnavailableError, NetworkError),
        )

    def progress(self) -> Mapping[str, Progress]:
        """Return the state of every copy by key; for local VMs it is current without a quorum."""
        local = {key: one.progress for key, one in self._schedules.items()}
        return {**self._cluster.view(PROGRESS), **local}

    def progress_of(self, key: str) -> Progress | None:
        local = self._schedules.get(key)
        return local.progress if local else self._cluster.view(PROGRESS).get(key)

    def retry(self, pairing: str) -> None:
        """End the pauses after failed rounds, because the site answers again."""
        for key, schedule in self._schedules.items():
            if schedule.failures and schedule.progress.pairing == pairing:
                schedule.not_before, schedule.failures = -inf, 0
                self.controller.enqueue(key)

    def request_round(self, pairing: str, vm_id: VmId) -> float | None:
        """Make a round due, and return :attr:`Progress.requested_at`. None: this node sends none."""
        key = copy_key(pairing, vm_id)
        if (duty := self._duty(key)) is None:
            return None
        schedule = self._schedule(key, *duty)
        schedule.not_before = -inf
        self._make_due(schedule)
        return schedule.progress.requested_at

    def _make_due(self, schedule: _Schedule, **changes: object) -> None:
        progress = schedule.progress
        # Later than both, even if the clock was set back or the VM has changed nodes.
        least = nextafter(max(progress.began_at, progress.requested_at), inf)
        self._record(schedule, requested_at=max(clock.wall(), least), **changes)
        self.controller.enqueue(copy_key(progress.pairing, progress.vm_id))

    def latest_rounds(self, pairing: str) -> dict[VmId, str]:
        """Return the round that a site should have of each local VM, by the VM's id."""
        known = (schedule.progress for schedule in self._schedules.values())
        return {one.vm_id: one.round for one in known if one.pairing == pairing and one.round}

    def note_finding(self, pairing: Pairing, vm_id: VmId, asked: str, finding: CopyFinding) -> None:
        """Record what the site has said about the round *asked*, and send what it lacks."""
        key, site = copy_key(pairing.id, vm_id), pairing.name
        schedule, duty = self._schedules.get(key), self._duty(key)
        if schedule is None or duty is None or schedule.progress.round != asked:
            return
        before, fault = schedule.progress.confirmed, ""
        if finding.fault:
            if trio.current_time() < schedule.confirmed_at + UNCONFIRMED_SECONDS:
                return
            fault = f"site {site} does not confirm the copy: {finding.fault}"
        elif not finding.round:
            fault = f"site {site} has lost the copy, which is sent again"
            self._make_due(schedule, copied_at=None, round="", holder_name="")
        elif finding.round == asked and not finding.has_ended:
            schedule.confirmed_at = trio.current_time()
        elif schedule.lock.locked():
            return  # The site may have committed the round that is under way.
        else:
            fault = f"the copy at site {site} is not as it was sent, so another round follows"
            self._make_due(schedule)
        after = Confirmation(
            round=schedule.progress.round,
            fault=fault[:MAX_ERROR_CHARACTERS],
            missing_grant=finding.missing_grant,
            lacks_grant=finding.lacks_grant,
        )
        if after != before:
            self._record(schedule, confirmation=after)
            # A link or a holder that is down is reported once, and not for each of its copies.
            if fault and not finding.fault:
                self._announce(site, duty[1], after.fault)

    def _announce(self, site: str, vm: Vm, fault: str = "") -> None:
        if fault:
            log.warning("%s", fault, extra={"vm": vm.name})
            self._events.publish("vm", vm.id, vm.name, site=site, copy="failing", why=fault)
        else:
            log.info("the copy at site %s is up to date", site, extra={"vm": vm.name})
            self._events.publish("vm", vm.id, vm.name, site=site, copy="current")

    def _all_keys(self) -> Iterable[str]:
        recorded = {one.vm_id for one in self.progress().values() if one.node == self._own.id}
        return [key for id in {*self._vms, *recorded} for key in self._keys_of(id)]

    def _keys_of(self, vm_id: VmId) -> Iterable[str]:
        vm, recorded = self._vms.get(vm_id), self._cluster.view(PROGRESS)
        protected = self._protections(vm) if vm else {}
        pairings = {*protected, *(one.id for one in self._cluster.view(PAIRINGS).values())}
        for pairing in pairings:
            key = copy_key(pairing, vm_id)
            is_own = key in recorded and (vm is not None or recorded[key].node == self._own.id)
            if is_own or pairing in protected or key in self._schedules:
                yield key

    def _protections(self, vm: Vm) -> dict[str, Protection]:
        return protections_of(self._cluster.view(PROTECTIONS).values(), vm.id, vm.name, vm.tags)

    def _pairing(self, id: str) -> Pairing | None:
        return next((one for one in self._cluster.view(PAIRINGS).values() if one.id == id), None)

    def _is_primary(self, vm_id: VmId) -> bool:
        primary = self._cluster.view(PRIMARIES).get(vm_id)
        return primary is None or primary.is_here

    def _duty(self, key: str) -> tuple[Protection, Vm] | None:
        """Return the protection and the VM, if it is for this node to send the copy's rounds."""
        pairing, vm_id = _split(key)
        vm = self._vms.get(vm_id)
        if vm is None or vm.is_migrating or not self._is_primary(vm_id):
            return None
        protection = self._protections(vm).get(pairing)
        return (protection, vm) if protection and self._pairing(pairing) else None

    def _schedule(self, key: str, protection: Protection, vm: Vm) -> _Schedule:
        if key not in self._schedules:
            first = Progress(
                pairing=protection.pairing, vm_id=vm.id, name=vm.name, node="", since=clock.wall()
            )
            self._schedules[key] = _Schedule(self._cluster.view(PROGRESS).get(key, first))
            self._record(self._schedules[key], node=self._own.id, sending_for="")
        schedule = self._schedules[key]
        if key not in self._cluster.view(PROGRESS):
            self._record(schedule)
        if schedule.protection != protection:
            schedule.protection, schedule.not_before, schedule.failures = protection, -inf, 0
        # The other site selects a copy by its name, and admits a later sender by these pairings.
        others = tuple(sorted(self._protections(vm).keys() - {protection.pairing}))
        if (vm.name, others) != (schedule.progress.name, schedule.progress.pairings):
            self._make_due(schedule, name=vm.name, pairings=others)
        return schedule

    def _record(self, schedule: _Schedule, **changes: object) -> None:
        progress = schedule.progress = schedule.progress.model_copy(update=changes)
        key = copy_key(progress.pairing, progress.vm_id)

        def unless_vm_left(old: Progress | None) -> Progress | None:
            is_own = progress.vm_id in self._vms or (old is not None and old.node == progress.node)
            return progress if is_own else old

        self._cluster.publish(PROGRESS, key, unless_vm_left)

    async def _reconcile(self, key: str) -> float | None:
        if (duty := self._duty(key)) is None:
            return await self._wind_up(key)
        schedule = self._schedule(key, *duty)
        due = schedule.due(duty[0])
        if (wait := max(due, schedule.not_before) - trio.current_time()) > 0:
            return wait
        if schedule.lock.locked():
            return RETRY_SECONDS
        turns = self._turns[duty[0].key, schedule.progress.copied_at is None]
        with trio.CancelScope() as schedule.scope:
            async with turns.take(due), schedule.lock:
                try:
                    await self._send(key, schedule)
                except RoundDisplacedError:
                    pass
                except ROUND_ERRORS as exc:
                    report_error(exc, f"copy {duty[1].name}")
        return 0.0

    async def run_round(self, pairing: str, vm_id: VmId) -> Progress:
        """Send a round of a local VM as it is now, and return once the other site has it.

        It displaces a round that is under way, and waits for no other VM's. Raises NovaCronError.
        """
        key = copy_key(pairing, vm_id)
        if (duty := self._duty(key)) is None:
            raise self._no_duty_error(vm_id)
        schedule = self._schedule(key, *duty)
        schedule.scope.cancel()
        try:
            async with schedule.lock:
                await self._send(key, schedule)
        except (OSError, trio.BrokenResourceError, trio.TooSlowError) as exc:
            raise VmUnavailableError(
                f"cannot copy {duty[1].name}", why=describe_failure(exc), remedy="try again"
            ) from exc
        finally:
            self.controller.enqueue(key)  # After a failure, the next round is due sooner.
        return schedule.progress

    def _no_duty_error(self, vm_id: VmId) -> RoundDisplacedError:
        vm = self._vms.get(vm_id)
        return RoundDisplacedError(
            f"{self._own.name} sends no round of {vm.name if vm else vm_id}",
            why="its protection at that site has changed or ended, or the VM is migrating or runs elsewhere",
            remedy="see `novacron site status`",
        )

    async def _send(self, key: str, schedule: _Schedule) -> None:
        """Run one round and record its outcome. The caller holds the schedule's lock."""
        if (duty := self._duty(key)) is None:
            raise self._no_duty_error(schedule.progress.vm_id)
        protection, vm = duty
        pairing, counters, began = (
            self._pairing(protection.pairing),
            Counters(),
            trio.current_time(),
        )
        assert pairing is not None
        began_at = max(clock.wall(), schedule.progress.requested_at)
        try:
            if pairing.state != "paired":
                raise VmConflictError(
                    f"cannot copy {vm.name} to site {pairing.name}",
                    why=f"the pairing is {pairing.state}",
                    remedy=f"pair the sites again, or run `novacron site unprotect {vm.name} --from {pairing.name}`",
                )
            self._record(schedule, name=vm.name, sending_for=protection.key, total_bytes=0)
            delivered = await self._deliver(key, schedule, protection, vm, counters)
        except RoundDisplacedError:
            schedule.not_before = trio.current_time() + RETRY_SECONDS
            raise
        except ROUND_ERRORS as exc:
            self._note_failure(schedule, pairing.name, vm, exc)
            raise
        else:
            self._note_success(schedule, pairing.name, vm, delivered, began)
            self._record(schedule, began_at=began_at)
        finally:
            SENT.inc(pairing.name, by=counters.wire_bytes)
            self._record(schedule, sending_for="")
        await self._predict(schedule, protection)

    async def _deliver(
        self, key: str, schedule: _Schedule, protection: Protection, vm: Vm, counters: Counters
    ) -> Delivered:
        outcome: Delivered | Exception = self._no_duty_error(vm.id)
        async with trio.open_nursery() as nursery:
            limit = self._limits.bucket(protection)
            nursery.start_soon(
                self._supervise, key, schedule, counters, limit, nursery.cancel_scope
            )
            try:
                outcome = await self._delivery.send(protection, vm, limit, counters)
            except ROUND_ERRORS as exc:
                outcome = exc  # Raised below: the nursery would wrap it in a group.
            nursery.cancel_scope.cancel()
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    async def _supervise(
        self,
        key: str,
        schedule: _Schedule,
        counters: Counters,
        limit: Bucket,
        round: trio.CancelScope,
    ) -> None:
        """Follow the protection while a round runs, which may be for hours.

        Under another limit or protection, it is interrupted, and the next one resumes it.
        """
        report_at = trio.current_time() + REPORT_SECONDS
        while (duty := self._duty(key)) and self._limits.bucket(duty[0]) is limit:
            if trio.current_time() >= report_at:
                await self._predict(schedule, duty[0])
                done = {"read_bytes": counters.read_bytes, "total_bytes": counters.total_bytes}
                # A round that moves data has outlived the failure of the one before.
                self._record(schedule, **done, **({"error": ""} if counters.read_bytes else {}))
                report_at = trio.current_time() + REPORT_SECONDS
            await trio.sleep(SUPERVISE_SECONDS)
        round.cancel()

    async def _predict(self, schedule: _Schedule, protection: Protection) -> None:
        change = schedule.progress.change_bytes_per_second or 0.0
        # Not for less: a small round's time is round trips, which says nothing of the bandwidth.
        size = max(64 * MIB, change * protection.policy.every_seconds)
        rate = await self._delivery.predicted_rate(protection.pairing, size)
        if rate != schedule.progress.link_bytes_per_second:
            self._record(schedule, link_bytes_per_second=rate)

    def _note_success(
        self, schedule: _Schedule, site: str, vm: Vm, delivered: Delivered, began: float
    ) -> None:
        before, sent = schedule.progress, delivered.round
        rate = before.change_bytes_per_second
        # A comparison, as after a crash of QEMU, costs by the disk's size and not by its changes.
        if before.copied_at is not None and not sent.compared:
            rate = smoothed_rate(rate, sent.wire_bytes, began - schedule.began)
        schedule.began, schedule.failures, schedule.not_before = began, 0, -inf
        schedule.confirmed_at = trio.current_time()
        self._record(
            schedule,
            copied_at=sent.taken_at,
            round=sent.id,
            confirmation=delivered.confirmation,
            holder_name=delivered.holder_name,
            shortage=delivered.shortage,
            sent_bytes=sent.wire_bytes,
            round_seconds=trio.current_time() - began,
            change_bytes_per_second=rate,
            clock_offset_seconds=delivered.clock_offset_seconds,
            error="",
        )
        ROUNDS.inc(site, "done")
        if before.error or before.confirmed.fault or before.copied_at is None:
            self._announce(site, vm)

    def _note_failure(self, schedule: _Schedule, site: str, vm: Vm, exc: Exception) -> None:
        why = describe_failure(exc)
        if isinstance(exc, NovaCronError) and exc.node:
            why = f"{exc.node}: {why}"
        why = why[:MAX_ERROR_CHARACTERS]
        ROUNDS.inc(site, "failed")
        schedule.failures += 1
        pause = backoff_delay(schedule.failures, RETRY_SECONDS, MAX_RETRY_SECONDS)
        schedule.not_before = trio.current_time() + pause
        if why != schedule.progress.error:
            log.warning("cannot copy VM to site %s: %s", site, why, extra={"vm": vm.name})
            if vm.id in self._vms:
                self._events.publish("vm", vm.id, vm.name, site=site, copy="failing", why=why)
        self._record(
            schedule, error=why, failed_at=max(clock.wall(), schedule.progress.requested_at)
        )

    async def _wind_up(self, key: str) -> float | None:
        """End a copy whose VM is deleted, unprotected or at a third site; not if on another node."""
        if (schedule := self._schedules.get(key)) and schedule.lock.locked():
            return RETRY_SECONDS
        self._schedules.pop(key, None)
        if not self._cluster.is_synchronized:
            return None  # The reload lists the key again.
        pairing_id, vm_id = _split(key)
        collections, pairing = await self._cluster.start(), self._pairing(pairing_id)
        progress, _ = await collections.read(PROGRESS, key)
        if progress is None and schedule is None:
            return None
        primary, _ = await collections.read(PRIMARIES, vm_id)
        is_paired = pairing is not None and pairing.state == "paired"
        if vm := self._vms.get(vm_id):
            if pairing is not None and pairing_id in self._protections(vm):
                if primary is None or primary.is_here:
                    return RETRY_SECONDS if vm.move else None
                if is_paired:  # Not only once the old disks have gone, which may take hours.
                    await self._delivery.end(pairing_id, vm_id, primary, exists=True)
                return None
            await self._delivery.untrack(pairing_id, vm_id)
        elif (await collections.read(VMS, vm_id))[0] is not None:
            return None
        elif primary is not None and primary.handover is not None:
            return None  # It may have migrated to another site. The outcome enqueues the key.
        if is_paired:
            await self._delivery.end(pairing_id, vm_id, primary, exists=vm is not None)
        # It also replaces a report that is still pending.
        self._cluster.publish(PROGRESS, key, lambda old: old if key in self._schedules else None)
        if (vm := self._vms.get(vm_id)) and pairing is not None:
            self._events.publish("vm", vm.id, vm.name, site=pairing.name, copy="ended")
        return None


def _split(key: str) -> tuple[str, VmId]:
    """Return the ids of the pairing and the VM in one of the controller's keys."""
    pairing, _, vm_id = key.partition("/")
    return pairing, VmId(vm_id)
