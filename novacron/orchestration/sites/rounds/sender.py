"""Sends one point in time of a VM to another site.

As a backup does, a round reads a temporary snapshot, so the guest never waits for the link;
where that would take a whole disk, it reads a view. No record says what the other site has: it
names its newest round, and a dirty bitmap has that name.
"""

from __future__ import annotations

import contextlib
import logging
import secrets
from collections.abc import AsyncIterator, Mapping
from functools import partial

import trio
from pydantic import JsonValue

from novacron.orchestration.host import Host
from novacron.orchestration.host.claim_rules import Use, snapshot_name
from novacron.orchestration.host.costs import cost_of_round
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.host.power import check_not_handed_over
from novacron.orchestration.sites.rounds.frames import Channel
from novacron.orchestration.sites.rounds.transmission import Progress, transmitting
from novacron.orchestration.storage.capture import Capture
from novacron.orchestration.storage.disk_views import DiskViews, ViewEndedError
from novacron.orchestration.storage.temporary_snapshots import TemporarySnapshots
from novacron.orchestration.vms.overlays import Overlays
from novacron.pacing import clock
from novacron.pacing.rates import Bucket
from novacron.record import Record
from novacron.tasks.queue import TaskContext
from novacron.tasks.record import TaskArguments, check_done
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.archive.members import encode_vm_spec_json, image_origins, portable_spec
from novacron.vm.devices import state_files
from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import VmConflictError
from novacron.vm.qemu.guest import Guest
from novacron.vm.site_copies.copy import SiteCopy
from novacron.vm.site_copies.manifest import KnownPart, Manifest
from novacron.vm.site_copies.seeding import seed_copy
from novacron.vm.site_copies.sources import Moment, open_sources
from novacron.vm.spec import Vm
from novacron.vm.storage.backup_chains import check_restored
from novacron.vm.storage.bitmaps import site_bitmap
from novacron.vm.storage.disk_scan import DiskView
from novacron.vm.storage.drivers import driver_for

__all__ = ["Progress", "RoundDisplacedError", "RoundSender", "SentRound"]

log = logging.getLogger("novacron.sites")

_Opened = tuple[str, Capture, Mapping[str, DiskView]]  # It begins with the round's id.


class RoundDisplacedError(VmConflictError):
    """A round gave way to a migration or a disk move. The next one resumes it."""


class SentRound(Record):
    id: str
    taken_at: float
    frozen: bool
    read_bytes: int
    changed_bytes: int
    wire_bytes: int  # in both directions
    compared: tuple[str, ...]  # the disks that were read in full


class Untrack(TaskArguments):
    KIND = "site.untrack"
    TRAITS = Traits(
        title="Ending change tracking for copies of {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project except default",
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
            despite_rollback=False,
        ),
    )
    id: VmId
    tracker: str


class RoundSender:
    """A *tracker* names the other site in a VM's dirty bitmaps. All methods raise VmError."""

    def __init__(
        self,
        host: Host,
        snapshots: TemporarySnapshots,
        overlays: Overlays,
        fence: Fence,
    ) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._power = host.power
        self._tasks = host.tasks
        self._claims = host.power.claims
        self._snapshots = snapshots
        self._views = DiskViews(host, snapshots, "round")
        self._costly: set[str] = set()  # the VMs whose cost is in the log
        self._overlays = overlays
        self._fence = fence
        host.tasks.register(Untrack, self._run_untrack)

    async def send(
        self,
        stream: trio.abc.Stream,
        vm_id: VmId,
        tracker: str,
        *,
        extra: Mapping[str, JsonValue] | None = None,
        limit: Bucket | None = None,
        progress: Progress | None = None,
        held: bool = False,
        urgent: bool = False,
    ) -> SentRound:
        """Send the VM as it is now, and return once the other site has stored it.

        *held*: the caller is a task that holds the VM, which must be stopped. *urgent*: the round
        does not wait for the VM's local replica.
        """
        progress, channel = progress or Progress(), Channel(stream, limit)
        async with transmitting(channel, progress) as transmission:
            known = (await transmission.state()).parts
            if not (held or urgent):
                await self._claims.wait_turn(Use.ROUND, vm_id)
            opening = self._held if held else self._captured
            vm = self._inventory.get(vm_id)
            # A replica would have to wait for the end of each view, which the other site decides.
            if not (held or vm.replicate_seconds) and await self._views.suit(vm):
                opening = self._viewed
            elif (
                not held and vm.id not in self._costly and (cost := cost_of_round(self._pools, vm))
            ):
                self._costly.add(vm.id)
                log.warning("%s", cost, extra={"vm": vm.name})
            async with opening(vm_id, tracker, known) as (id, capture, views):
                moment, frozen = Moment(id, capture.vm, capture.state, views), capture.frozen
                taken_at, images = capture.taken_at or clock.wall(), self._inventory.images
                vm = portable_spec(moment.vm)
                spec = encode_vm_spec_json(vm, image_origins(vm, images))
                async with open_sources(self._pools, moment, images, tracker, known) as sources:
                    manifest = Manifest(
                        id=moment.id,
                        taken_at=taken_at,
                        frozen=frozen,
                        spec=spec.decode(),
                        parts=tuple(one.part for one in sources),
                        extra=dict(extra or {}),
                    )
                    await transmission.send(manifest, sources)
            # If another node owns the VM now, this stale state must not follow a newer one.
            await self._fence.confirm_lease(vm.id, vm.name)
            if vm_id not in self._inventory.vms:  # One that was given up needs no lease.
                raise RoundDisplacedError(
                    f"the round of {vm.name} was interrupted",
                    why="the VM is no longer on this node",
                    remedy="wait for the next round",
                )
            changed_bytes = await transmission.commit()
        untracked = {one.part.key for one in sources if not one.tracked}
        compared = tuple(disk.name for disk in writable_disks(vm) if disk.id in untracked)
        sizes = progress.read_bytes, changed_bytes, channel.wire_bytes
        return SentRound(moment.id, taken_at, frozen, *sizes, compared)

    @contextlib.asynccontextmanager
    async def _captured(
        self, vm_id: VmId, tracker: str, known: Mapping[str, KnownPart]
    ) -> AsyncIterator[_Opened]:
        vm, id = self._inventory.get(vm_id), secrets.token_hex(16)
        name, prune = snapshot_name(Use.ROUND, id), partial(self._prune, tracker, known)
        async with self._snapshots.reading(vm, name):
            with self._claims.revocable(name) as scope:
                bitmap = site_bitmap(tracker, id)
                capture = await self._snapshots.create(vm, name, "", bitmap, prune)
                yield id, capture, {}
            now = self._inventory.vms.get(vm_id)
            # Without the snapshot, a merge may have changed what was read.
            if scope.cancel_called or not now or all(one.name != name for one in now.snapshots):
                raise RoundDisplacedError(
                    f"the round of {vm.name} was interrupted",
                    why="the VM or one of its disks is being moved or deleted",
                    remedy="wait for the next round, which resumes it",
                )

    @contextlib.asynccontextmanager
    async def _viewed(
        self, vm_id: VmId, tracker: str, known: Mapping[str, KnownPart]
    ) -> AsyncIterator[_Opened]:
        vm, id = self._inventory.get(vm_id), secrets.token_hex(16)
        name, prune = snapshot_name(Use.ROUND, id), partial(self._prune, tracker, known)
        opened = self._views.opened(vm, name, "", site_bitmap(tracker, id), prune)
        try:
            async with self._views.turn(vm_id), opened as (capture, views):
                yield id, capture, views
        except ViewEndedError as exc:
            remedy = "wait for the next round, which resumes it"
            raise RoundDisplacedError(exc.what, why=exc.why, remedy=remedy) from exc
        # Another node may have started a stopped VM, and written to what was read.
        await self._fence.confirm_owner(vm_id)

    @contextlib.asynccontextmanager
    async def _held(
        self, vm_id: VmId, tracker: str, known: Mapping[str, KnownPart]
    ) -> AsyncIterator[_Opened]:
        vm, id = self._stopped(vm_id), secrets.token_hex(16)
        await self._prune(tracker, known, vm, None)
        for disk in writable_disks(vm):
            await driver_for(self._pools, disk.pool).add_bitmap(disk.file, site_bitmap(tracker, id))
        yield id, Capture(vm, await state_files.read_all(self._pools, vm, {})), {}

    def _stopped(self, vm_id: VmId) -> Vm:
        vm = self._inventory.get(vm_id)
        if self._power.state(vm.id).has_qemu:
            raise VmConflictError(
                f"cannot read the disks of {vm.name}",
                why="the VM is running",
                remedy=f"novacron vm stop {vm.name}",
            )
        return vm

    async def _prune(
        self, tracker: str, known: Mapping[str, KnownPart], vm: Vm, guest: Guest | None
    ) -> None:
        """Remove the bitmaps of all rounds but the one that the other site has."""
        check_not_handed_over(vm)
        check_restored(vm, f"cannot copy {vm.name} to another site")
        for disk in writable_disks(vm):
            driver = driver_for(self._pools, disk.pool)
            needed = site_bitmap(tracker, known[disk.id].since) if disk.id in known else ""
            for name in await driver.bitmaps(disk.file, guest):
                if name.startswith(site_bitmap(tracker)) and name != needed:
                    await driver.remove_bitmap(disk.file, name, guest)

    async def untrack(self, vm_id: VmId, tracker: str) -> None:
        """Stop tracking a VM's changes for one site. In Ceph, that frees the overwritten blocks."""
        vm = self._inventory.get(vm_id)
        arguments = Untrack(id=vm.id, tracker=tracker)
        task = await self._tasks.enqueue(arguments, vm.name, holds=[vm.id], resumes=True)
        check_done(await self._tasks.wait_ended(task.id))

    async def _run_untrack(self, task: TaskContext, arguments: Untrack) -> None:
        guest = await self._overlays.reconciled_guest(arguments.id)
        if (vm := self._inventory.vms.get(arguments.id)) is not None:
            await self._prune(arguments.tracker, {}, vm, guest)
        await task.commit()

    async def seed(
        self, vm_id: VmId, tracker: str, copy: SiteCopy, round_id: str, *, limit_bytes: int | None
    ) -> None:
        """Make a stopped VM, which the caller holds, the base of *copy*. It is only read.

        The other site runs the VM from the round *round_id*; without that, the first round compares.
        """
        vm = self._stopped(vm_id)
        state = await state_files.read_all(self._pools, vm, {})
        moment = Moment(round_id or secrets.token_hex(16), vm, state)
        await seed_copy(self._pools, moment, self._inventory.images, tracker, copy, limit_bytes)
