"""The source of a migration. It records the handover durably before the destination takes over.

From then on, the VM resumes here only if the destination confirms that it will never run it.
"""

from __future__ import annotations

import contextlib
import logging
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from novacron.database.host_records import Remove
from novacron.dwcp.pba.flows import MigrationFlow
from novacron.errors import NovaCronError
from novacron.files.stored import new_id
from novacron.orchestration.catalog.pool_records import read_pool_records
from novacron.orchestration.host import Host
from novacron.orchestration.host.claim_rules import Use
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.inventory import images_of
from novacron.orchestration.host.power import check_not_handed_over
from novacron.orchestration.migration import metrics, promises
from novacron.orchestration.migration.bitmaps import BitmapTransfer
from novacron.orchestration.migration.destination_watch import DestinationWatch, watch_destination
from novacron.orchestration.migration.disk_copies import DiskCopies
from novacron.orchestration.migration.displaced_snapshots import after_displacement
from novacron.orchestration.migration.dry_run import dry_run, estimate_load, estimate_switchover
from novacron.orchestration.migration.files import bytes_to_store, files_to_send, send_files
from novacron.orchestration.migration.forecast import MigrationLoad
from novacron.orchestration.migration.handover import Handover
from novacron.orchestration.migration.history import VmHistoryTransfer
from novacron.orchestration.migration.memory_source import MemorySource
from novacron.orchestration.migration.messages import (
    LEAVING,
    PREPARE,
    LeavingRequest,
    LeavingResponse,
    OfferResponse,
    PrepareRequest,
    TakeRequest,
)
from novacron.orchestration.migration.mirrors import carry_disk, mirrored_disks, mirrors_of
from novacron.orchestration.migration.offer import Offer, OfferedCpu
from novacron.orchestration.migration.records import Migrate, Settle, SiteTarget, Stay
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.migration.routes import (
    Route,
    Routes,
    check_arrival_recorded,
)
from novacron.orchestration.migration.shared_storage import SharedStorage
from novacron.orchestration.peers import Node
from novacron.orchestration.spec_versions import check_spec_supported
from novacron.orchestration.storage.wiring import StorageServices
from novacron.orchestration.vms.power_commands import StartTask
from novacron.orchestration.vms.provisioner import VmProvisioner
from novacron.tasks.queue import Task, TaskContext
from novacron.vm.devices.registry import (
    check_state_can_be_saved,
    migration_blockers,
    writable_disks,
)
from novacron.vm.errors import VmCapacityError, VmConflictError, VmError, VmUnresponsiveError
from novacron.vm.hypervisor import START_TIMEOUT_SECONDS
from novacron.vm.live import attached_backup, migration, mirroring, overlays
from novacron.vm.live.migration import MigrationLimits
from novacron.vm.qemu import command_line, ram_padding
from novacron.vm.qemu.allowances import scaled_seconds
from novacron.vm.qemu.features import query_guest_cpu
from novacron.vm.spec import Move, Vm, next_generation
from novacron.vm.storage import bitmaps, transfer
from novacron.vm.storage.backup_chains import check_restored
from novacron.vm.storage.pools import pools_of
from novacron.vm.storage.write_back import WriteBack

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.vm")

SHUTDOWN_SECONDS = 120.0
"""Time for a guest to shut down before an offline migration; scaled up for large guests."""
PREPARE_SECONDS = 3600.0
"""Time for the destination to create disks and start QEMU. Its liveness is polled separately."""
PREPARE_BYTES_PER_SECOND = 10_000_000
"""The least rate at which it flushes the files that it has received, and copies images."""
RETRY_SECONDS = 2.0
OFFER_RETRIES = 2


class MigrationSource:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        provisioner: VmProvisioner,
        storage: StorageServices,
        history: VmHistoryTransfer,
    ) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._hypervisor = host.hypervisor
        self._power = host.power
        self._tasks = host.tasks
        self._claims = host.power.claims
        self._releases = host.admission.releases
        self._provisioner = provisioner
        self._restores = storage.restores
        self._memory = partial(MemorySource, host)
        self.bitmaps = BitmapTransfer(host, context.peers)
        self._copies = DiskCopies(host.pools)
        self._history = history
        self._node_name = context.own.name
        self._storage = SharedStorage(host.pools, context.peers, storage.sharing)
        self.routes = Routes(context, self._storage, history, self.bitmaps)
        host.tasks.register(Migrate, self._run_migration_task)
        host.tasks.register(Settle, self._resolve_handover)
        host.tasks.register_undo(Stay, self._roll_back_migration)
        self._migrations: dict[str, VmError | None] = {}
        """Active migrations by id, each with the error that its destination reported, if any."""
        self._handovers: dict[str, Handover] = {}
        LEAVING.serve(context.peers, self.report_status)

    async def migrate(
        self,
        params: MigrateVm,
        caller: str,
        *,
        drained: bool = False,
        site: SiteTarget | None = None,
    ) -> Task:
        """Validate a migration request and queue its task. A refusal changes nothing."""
        requested_at = time.time()
        check_not_handed_over(self._inventory.get(params.vm))
        route = self.routes.to(site)
        node = await route.find_node(params.to)
        vm = await self.find_steady_vm(params.vm)
        was_busy = bool(self._tasks.busy(vm.id))
        try:
            await self._check_migration_possible(route, vm, node, offline=params.offline)
        except (VmError, OSError) as exc:
            # A task may have removed the files or QEMU being checked; the migration rechecks.
            interfered = was_busy and isinstance(exc, VmUnresponsiveError)
            if self._inventory.get(vm.id) is vm and not interfered:
                raise
        promise = None
        if params.deadline_seconds or params.floor_bps:
            promise = promises.build_promise(
                params, await self.dry_run(params, patient=False), requested_at
            )
        arguments = Migrate(
            id=vm.id,
            node=node.id,
            node_name=node.name,
            drained=drained,
            max_downtime=params.max_downtime,
            limit_bps=params.limit_bps,
            offline=params.offline,
            promise=promise,
            site=site,
        )
        return await self._tasks.enqueue(arguments, vm.name, caller=caller, holds=[vm.id])

    async def _check_migration_possible(
        self, route: Route, vm: Vm, node: Node, *, offline: bool
    ) -> None:
        offer = await self._describe_vm(route, vm, node, offline=offline)
        try:
            await _send_offer(route, node, await route.complete(offer, node), dry_run=True)
        except VmError as exc:
            why = f"{exc.what}: {exc.why}" if exc.why else exc.what
            raise type(exc)(
                f"{vm.name} cannot migrate to {node.name}", why=why, remedy=exc.remedy
            ) from exc

    async def plan(self, params: MigrateVm, use: Use = Use.MOVE) -> int:
        """Return the bytes that the destination would store, or raise its refusal of the VM."""
        route = self.routes.to(None)
        _, node, offer = await self._offer_for_request(route, params, use)
        response = await _send_offer(route, node, offer, dry_run=True)
        return bytes_to_store(offer, response, node.name)

    async def dry_run(
        self, params: MigrateVm, *, patient: bool = True, site: SiteTarget | None = None
    ) -> responses.MovePlan:
        """Check whether a migration is possible, and estimate its size and duration."""
        route = self.routes.to(site)
        vm, node, offer = await self._offer_for_request(route, params, Use.MOVE)
        guest = self._power.state(vm.id).guest if offer.running else None
        past = self._copies.past(node.id)
        return await dry_run(
            route, self._hypervisor, self._pools, params, node, offer, guest, past, patient=patient
        )

    async def estimate_load(self, params: MigrateVm, use: Use) -> MigrationLoad:
        """Return the bytes that a migration would send."""
        route = self.routes.to(None)
        vm, node, offer = await self._offer_for_request(route, params, use)
        response = await _send_offer(route, node, offer, dry_run=True, report=True)
        guest = self._power.state(vm.id).guest
        return await estimate_load(self._hypervisor, self._pools, node, offer, response, guest)

    async def _offer_for_request(
        self, route: Route, params: MigrateVm, use: Use
    ) -> tuple[Vm, Node, Offer]:
        """Return the VM, the destination node and the offer for a migration request."""
        retries = OFFER_RETRIES
        while True:
            vm = await self.find_steady_vm(params.vm)
            node = await route.find_node(params.to)
            try:
                offer = await self._describe_vm(route, vm, node, use, offline=params.offline)
                return vm, node, await route.complete(offer, node)
            except (VmError, OSError):
                # A task that began meanwhile may have merged the files that were being read.
                if not retries or self._inventory.vms.get(vm.id, vm) is vm:
                    raise
                retries -= 1

    async def find_steady_vm(self, id: str) -> Vm:
        """Wait out the tasks of a site's round or a backup, which freeze the guest and merge files."""
        await self._claims.wait_turn(Use.MOVE, self._inventory.get(id).id)
        return self._inventory.get(id)

    async def build_offer(self, route: Route, vm: Vm, node: Node, *, offline: bool) -> Offer:
        return await route.complete(await self._describe_vm(route, vm, node, offline=offline), node)

    async def _describe_vm(
        self, route: Route, vm: Vm, node: Node, use: Use = Use.MOVE, *, offline: bool
    ) -> Offer:
        """Describe a VM for a migration offer. Raises VmError if it cannot leave this node."""
        check_not_handed_over(vm)
        check_arrival_recorded(vm)
        check_restored(vm, f"cannot migrate {vm.name}")
        self._releases.check_migration(vm, node.id)
        await self._pools.require_present(pools_of(vm, self._inventory.images))
        guest = None if offline else self._power.state(vm.id).guest
        facts = await self._hypervisor.capabilities()
        accelerator = facts.accelerator.name
        whole, vm = vm, route.travelling(vm)
        described = vm
        if guest is not None:
            await guest.freezer.check_thawed()
            await attached_backup.check_detached(guest, f"cannot migrate {vm.name}")
            # Offer the running hardware, not that of the next start.
            described = vm.with_hardware(await self._hypervisor.hardware(vm))
            remedy = f"stop the VM first, or run: novacron vm migrate {vm.name} --to {node.name} --offline"
            check_state_can_be_saved(described, f"cannot live-migrate {vm.name}", remedy)
        for spec in (vm, described):
            await check_spec_supported(route.peers, node, spec, f"cannot migrate {vm.name}")
        known = self._inventory.images
        if blockers := migration_blockers(described, known):
            raise VmConflictError(
                f"cannot migrate {vm.name}",
                why="; ".join(blockers),
                remedy=f"remove the device; for an ISO: novacron vm edit {vm.name} --eject",
            )
        self._claims.check(use, whole, f"cannot migrate {vm.name}")
        needed = images_of(vm) | images_of(described)
        images = tuple(image for image in known.values() if image.id in needed)
        files, above = await transfer.snapshot_files(self._pools, vm, images)
        used_bytes, stands_on = await transfer.disk_usage(self._pools, vm, known, above)
        cpu = await query_guest_cpu(guest, described.cpu_model) if guest is not None else None
        if guest is None:
            size = command_line.memory_bytes(described, accelerator, facts.qemu.version)
        else:
            size = await ram_padding.running_bytes(guest)
        offer = Offer(
            move=new_id(),
            machine=described,
            next=vm.hardware(),
            used_bytes=used_bytes,
            images=images,
            data_bytes=await transfer.data_bytes(self._pools, images, files),
            stands_on=stands_on,
            accelerator=accelerator if guest is not None else "",
            memory_bytes=size,
            lacking=cpu.filtered if cpu else frozenset(),
            cpu=OfferedCpu.model_validate(cpu.to_wire()) if cpu else None,
            running=guest is not None,
            files=tuple(files),
            above=above,
            node_name=self._node_name,
        )
        return await after_displacement(self._pools, offer, use)

    async def _page_indexes(self, offer: Offer) -> dict[str, Path]:
        """Return the page indexes of a running VM's backing images, by image id."""
        used = {disk.image for disk in writable_disks(offer.machine)}
        return {
            image.id: index
            for image in offer.images
            if offer.running and image.id in used
            if (index := await transfer.page_index(self._pools, image))
        }

    async def report_status(self, node: str, request: LeavingRequest) -> LeavingResponse:
        if request.move in self._migrations and (id := request.damaged):
            image = self._inventory.images.get(id)
            self._migrations[request.move] = VmError(
                f"the destination cannot read its copy of image {image.name if image else id}",
                why=request.why,
                remedy="check the destination's disk; if no VM there uses the image, delete it and import it again",
            )
        if request.move in self._migrations and request.no_space:
            self._migrations[request.move] = VmCapacityError(
                request.no_space,
                why="the destination has stopped the migration, and the VM stays where it is",
                remedy="free space there, or migrate to another node",
            )
        under_way = request.move in self._migrations or request.move in self._storage.probing
        handover = self._handovers.get(request.move) if request.awaits_release else None
        released = handover is not None and await handover.wait_released()
        return LeavingResponse(under_way=under_way, released=released)

    async def _run_migration_task(self, task: TaskContext, arguments: Migrate) -> None:
        move = new_id()
        self._migrations[move] = None
        try:
            node, peers = (
                Node(arguments.node, arguments.node_name),
                self.routes.to(arguments.site).peers,
            )
            async with watch_destination(peers, node, move) as watch:
                with promises.reserve_bandwidth(peers, move, task.task.subject, arguments) as flow:
                    result = await self._transfer_vm(task, arguments, move, watch, flow)
        except BaseException as exc:
            vm = self._inventory.vms.get(arguments.id)
            # After the handover, the result is unknown until the destination responds.
            if vm is None or vm.move is None or vm.move.id != move:
                metrics.MIGRATIONS.inc("cancelled" if task.cancelled else "failed")
            if isinstance(exc, Exception) and (reported := self._migrations[move]):
                raise reported from exc
            raise
        finally:
            del self._migrations[move]
            self._handovers.pop(move, None)
        metrics.MIGRATIONS.inc("done")
        metrics.SECONDS.observe(result["seconds"])
        if "downtime_seconds" in result:
            metrics.DOWNTIME.observe(result["downtime_seconds"])

    async def _transfer_vm(
        self,
        task: TaskContext,
        arguments: Migrate,
        id: str,
        watch: DestinationWatch,
        flow: MigrationFlow,
    ) -> responses.MigrationResult:
        node, route = Node(arguments.node, arguments.node_name), self.routes.to(arguments.site)
        peers, site = route.peers, arguments.site.pairing if arguments.site else ""
        check_not_handed_over(self._inventory.get(arguments.id))
        await self._claims.displace(Use.MOVE, arguments.id, task)
        await self._restores.clean_up_now(task, arguments.id)
        vm = self._inventory.get(arguments.id)
        began = trio.current_time()
        move = Move(id=id, node=node.id, node_name=node.name, state="leaving", site=site)
        stopped = not self._power.state(vm.id).has_qemu
        stay = Stay(id=vm.id, move=move, stopped=stopped, offline=arguments.offline)
        await task.record_undo(stay)
        if arguments.offline and not stopped:
            # Check again after queueing, so that no guest is shut down for a refused migration.
            trial = await self.build_offer(route, vm, node, offline=True)
            await _send_offer(route, node, trial, dry_run=True)
            task.progress("waiting for the guest to shut down")
            await self._power.stop(
                vm, force=False, timeout_seconds=scaled_seconds(SHUTDOWN_SECONDS, vm.memory_bytes)
            )
            stopped = True
            await task.record_undo(Stay(id=vm.id, move=move, stopped=stopped))
        offer = await self.build_offer(route, vm, node, offline=stopped)
        offer = offer.model_copy(update={"move": move.id, "drained": arguments.drained})
        accepted = await _send_offer(route, node, offer)
        await send_files(peers, node, self._pools, offer, accepted, task)
        task.progress(f"preparing {node.name}")
        indexed = await self._page_indexes(offer)
        lanes = 0 if stopped else await self._memory(peers).lanes_to(node)
        prepare = PrepareRequest(move=move.id, id=vm.id, images=tuple(indexed), lanes=lanes)
        seconds = PREPARE_SECONDS + sum(offer.data_bytes.values()) / PREPARE_BYTES_PER_SECOND
        prepared = await PREPARE.call(peers, node.id, prepare, timeout_seconds=seconds)
        watch.prepared = True
        indexes = [indexed[id] for id in prepared.images]
        # This decides which files are deleted here afterwards.
        shared = transfer.owned_pools(vm).intersection(prepared.shared)
        if shared != set(offer.same_storage or ()):
            raise VmConflictError(
                f"cannot migrate {vm.name}",
                why=f"{node.name} disagrees about which pools the two nodes share",
                remedy="check the mounts and vm.shared_pools on both, then migrate again",
            )
        await route.send_history(vm, move)
        guest = self._power.state(vm.id).guest
        if guest is None and not stopped:
            raise VmError(f"{vm.name} stopped during its migration")
        if guest is None:
            # QEMU can mirror disks without running the guest.
            guest = await self._power.open_disks(vm)
        await guest.wait_connected(START_TIMEOUT_SECONDS)
        move = move.model_copy(update={"shared": tuple(sorted(shared))})
        mirrors = await mirrors_of(
            self._pools, guest, vm, prepared.changes_only, shared, live=not stopped
        )
        switchover = await estimate_switchover(route, self._pools, node, offer, guest)
        terms = MigrationLimits(arguments.max_downtime, arguments.limit_bps, switchover)
        result: responses.MigrationResult = {"id": vm.id, "name": vm.name, "node": node.name}
        carry = partial(carry_disk, peers, node.id, f"vm.disk.{move.id}")
        async with (
            mirroring.proxy_socket(guest.directory, carry) as socket,
            WriteBack(self._pools, () if stopped else writable_disks(vm)).running(),
            contextlib.AsyncExitStack() as sending,
        ):
            disks = mirrored_disks(vm, shared)
            await self._copies.run(task, guest, node.id, mirrors, disks, socket)
            await route.before_handover(task.task.id, offer, guest, move, mirrors)
            held = not stopped and await overlays.mark_paused(guest, leaving=True)
            early = prepared.can_await_release and not stopped
            take = TakeRequest(move=move.id, id=vm.id, goes_on=held, awaits_release=early)
            handover = Handover(self._inventory, peers, watch, offer.machine, move, take)
            self._handovers[move.id] = handover
            memory_began = trio.current_time()
            if stopped:
                await mirroring.complete_mirrors(guest, mirrors)
                # The destination may start the VM at once, and a disk allows only one writer.
                await self._power.stop(vm, force=True, timeout_seconds=0)
                await handover.hand_over()
            else:
                lanes = min(lanes, prepared.lanes)
                switch_over = partial(handover.switch_over, guest, mirrors)
                memory = self._memory(peers).sending(
                    task, guest, node, move, terms, indexes, lanes, flow, switch_over, prepared
                )
                figures = await sending.enter_async_context(memory)
                result = {**result, **figures}
                resumed_at = handover.resumed_at
                downtime = resumed_at - max(guest.stopped_at, memory_began) if held else 0.0
                result["downtime_seconds"] = round(downtime, 3)
                result["memory_seconds"] = round(resumed_at - memory_began, 3)
        result["seconds"] = round(trio.current_time() - began, 3)
        if arguments.promise is not None:
            result["promise"] = promises.promise_outcome(arguments.promise, flow)
        self.routes.note_fallback(result, node, began)
        await self._remove_copy(task, vm, move, result)
        return result

    async def _remove_copy(
        self, task: TaskContext, vm: Vm, move: Move, result: responses.MigrationResult
    ) -> None:
        """Remove the source's copy of a migrated VM; the record goes even if a pool is missing."""
        with trio.CancelScope(shield=True):
            if not move.site:
                await self._history.send_rest(vm, move)
            if guest := self._power.state(vm.id).guest:
                guest.migrated_to = move.node_name
            await self._power.stop(vm, force=True, timeout_seconds=0)
            if move.site:
                if warning := self.routes.of_site(move).warning(vm):
                    result["warning"] = warning
                # The site's record keeps it from starting, and has it moved to the trash.
                await self.routes.of_site(move).record_departure(vm.id, move)
                gone, store = (
                    {"move": None, "wanted": "stopped"},
                    partial(task.commit, result=result),
                )
                await self._inventory.modify(vm.id, lambda now: now.model_copy(update=gone), store)
                return
            try:
                copied = transfer.owned_pools(vm).difference(move.shared)
                await self._pools.require_present(copied)
                await self._provisioner.remove_files(vm, move.shared)
            except (VmError, OSError) as exc:
                text = "cannot delete the old disks of a migrated VM; run `novacron pool check`: %s"
                log.error(text, exc, extra={"vm": vm.name})
            await task.commit(Remove("machine", vm.id), result=result)
            self._inventory.uncache(vm.id)

    async def _roll_back_migration(self, step: Stay) -> None:
        """Resume the VM here, or, after a handover, queue a task that asks the destination."""
        vm = self._inventory.vms.get(step.id)
        if vm is None:
            return
        if vm.is_leaving:
            # An offline migration has two of these steps.
            if all(one.kind != Settle.KIND for one in self._tasks.active(step.id)):
                settle = Settle(id=step.id, stopped=step.stopped)
                await self._tasks.enqueue(settle, vm.name, holds=[step.id], resumes=True)
            return
        # The destination also times out on its own.
        with contextlib.suppress(NovaCronError), trio.move_on_after(RETRY_SECONDS):
            await self.routes.of(step.move).call_off(step.id, step.move)
        # The guest may have shut down before the migration could record that.
        has_shut_down = step.offline and not self._power.state(vm.id).has_qemu
        await self._resume_vm_on_source(vm, stopped=step.stopped or has_shut_down)

    async def _resume_vm_on_source(self, vm: Vm, *, stopped: bool) -> None:
        if stopped:
            # QEMU was started only to serve the disks.
            await self._power.stop(vm, force=True, timeout_seconds=0)
            if self._inventory.get(vm.id).wanted == "running":
                start = StartTask(id=vm.id)
                await self._tasks.enqueue(start, vm.name, holds=[vm.id], resumes=True)
            return
        guest = self._power.state(vm.id).guest
        if guest is None:
            return
        with contextlib.suppress(VmUnresponsiveError):
            await guest.wait_connected(START_TIMEOUT_SECONDS)
            await overlays.recover_guest(guest)
            await mirroring.cancel_mirrors(guest)
            await bitmaps.store_again(guest)
            await migration.reset_capabilities(guest)

    async def _resolve_handover(self, task: TaskContext, arguments: Settle) -> None:
        """Poll the destination until it reports whether it took the VM over.

        Cancelling the task asserts that it never will, and the VM resumes here.
        """
        vm = self._inventory.vms.get(arguments.id)
        move = vm.move if vm is not None else None
        if vm is None or move is None or not move.is_leaving:
            await task.commit()  # An earlier task has settled it.
            return
        try:
            taken = await self._ask_if_destination_has_vm(task, vm, move)
        except trio.Cancelled:
            if task.cancelled:
                metrics.MIGRATIONS.inc("cancelled")
                with trio.CancelScope(shield=True):
                    await self._reclaim_vm(arguments, overrule=True)
            raise
        metrics.MIGRATIONS.inc("done" if taken else "failed")
        if taken:
            result: responses.MigrationResult = {
                "id": vm.id,
                "name": vm.name,
                "node": move.node_name,
            }
            await self._remove_copy(task, vm, move, result)
            return
        await self._reclaim_vm(arguments)
        await task.commit(result={"id": vm.id, "name": vm.name, "node": ""})

    async def _ask_if_destination_has_vm(self, task: TaskContext, vm: Vm, move: Move) -> bool:
        since = time.strftime("%H:%M:%S")
        while True:
            task.progress(
                f"waiting since {since} for {move.node_name} to report whether it runs the VM"
            )
            with contextlib.suppress(NovaCronError):
                return await self.routes.of(move).has_taken(vm.id, move)
            await trio.sleep(RETRY_SECONDS)

    async def _reclaim_vm(self, arguments: Settle, *, overrule: bool = False) -> None:
        """Resume a VM on the source after a failed handover.

        *overrule* raises its generation above any that the destination assigned. Use it only when
        needed: it also outranks a `vm recover` done while this node was down.
        """
        vm = self._inventory.get(arguments.id)
        recovered = overrule and (
            await self._was_recovered(vm) or not await self.routes.reclaim(vm)
        )
        generation = vm.generation
        if overrule and not recovered:
            generation = next_generation(vm.current_generation() + 1)
        vm = await self._inventory.update(arguments.id, move=None, generation=generation)
        # QEMU may have exited, e.g. if this host rebooted.
        stopped = arguments.stopped or recovered or not self._power.state(vm.id).has_qemu
        await self._resume_vm_on_source(vm, stopped=stopped)

    async def _was_recovered(self, vm: Vm) -> bool:
        """Return whether to check ownership: the VM's pool shows a later owner or is unreadable."""
        if not any(pool.name == vm.pool and pool.shared for pool in self._pools.all()):
            return False
        try:
            await self._pools.require_present([vm.pool])
            found = await read_pool_records(self._pools, vm.id, vm.pool)
            newer = [one for one in found if one.generation > vm.current_generation()]
            takeovers = [taken for one in newer if (taken := one.vm().last_takeover())]
        except VmError:
            return True
        # Cancelling asserts only that the destination does not run the VM.
        if vm.move is not None and any(one.node != vm.move.node for one in newer):
            return True
        known = vm.last_takeover()
        return any(known is None or taken.at != known.at for taken in takeovers)


async def _send_offer(
    route: Route, node: Node, offer: Offer, *, dry_run: bool = False, report: bool = False
) -> OfferResponse:
    request = offer.model_copy(update={"dry_run": dry_run, "report": report})
    response = await route.send_offer(node, request)
    files_to_send(offer, response, node.name)  # Raises if the node would lose them.
    return response
