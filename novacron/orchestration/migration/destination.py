"""The destination of a migration: serves the source's requests, and prepares disks and QEMU."""

from __future__ import annotations

import contextlib
import logging
from functools import partial

import trio

from novacron.cluster.state.store import Revision
from novacron.dwcp import guest_memory
from novacron.errors import NovaCronError
from novacron.orchestration.fence.migrations import MigrationFence
from novacron.orchestration.frame.peers import Peers
from novacron.orchestration.host import Host
from novacron.orchestration.migration import forecast
from novacron.orchestration.migration.adaptation import StorageMapping
from novacron.orchestration.migration.files import FileReceiver
from novacron.orchestration.migration.incoming import IncomingMigration, race
from novacron.orchestration.migration.memory_destination import IncomingMemory
from novacron.orchestration.migration.messages import (
    FOUND,
    LEAVING,
    OFFER,
    PREPARE,
    TAKE,
    WITHDRAW,
    FoundRequest,
    FoundResponse,
    LeavingRequest,
    MigrationRef,
    OfferResponse,
    PrepareRequest,
    PrepareResponse,
    TakeRequest,
    TakeResponse,
    WithdrawResponse,
)
from novacron.orchestration.migration.mirrors import exports_of, serve_disks
from novacron.orchestration.migration.offer import Offer
from novacron.orchestration.migration.origins import Origin
from novacron.orchestration.migration.preflight import MigrationPreflight
from novacron.orchestration.migration.receipts import MigrationReceipts
from novacron.orchestration.migration.records import Arrive, ArriveFromSite, EndArrival
from novacron.orchestration.migration.settlement import unless_fenced
from novacron.orchestration.migration.takeover import Takeover, defers_activation
from novacron.orchestration.storage.images.local import Images
from novacron.orchestration.vms.power_commands import StartTask
from novacron.orchestration.vms.provisioner import VmProvisioner
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import ENDED, check_done
from novacron.vm.devices.registry import drive_of
from novacron.vm.errors import VmConflictError, VmError, VmNotFoundError
from novacron.vm.live import migration, mirroring, overlays
from novacron.vm.qemu import ram_blocks, ram_padding
from novacron.vm.qemu.features import query_guest_cpu
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Move, Vm
from novacron.vm.storage import transfer
from novacron.vm.storage.drivers import driver_for, pool_driver
from novacron.vm.storage.images.store import image_file
from novacron.vm.storage.pool import LOCAL, Pool

log = logging.getLogger("novacron.vm")

REPORT_SECONDS = 2.0
PAGE_WAIT_SECONDS = 1.0
PAGE_POLL_INTERVAL_SECONDS = 0.015


class MigrationDestination:
    def __init__(
        self,
        host: Host,
        images: Images,
        provisioner: VmProvisioner,
        peers: Peers,
        fence: MigrationFence,
    ) -> None:
        self._fence = fence
        self._inventory = host.inventory
        self._pools = host.pools
        self._hypervisor = host.hypervisor
        self._power = host.power
        self._tasks = host.tasks
        self._images = images
        self._provisioner = provisioner
        self._peers = peers
        self._preflight = MigrationPreflight(host)
        self._host = host
        self._receipts = MigrationReceipts(host.records)
        self._takeover = Takeover(host, self._receipts, fence)
        self._arrivals: dict[str, IncomingMigration] = {}
        # An arrival waits for its source and for image imports, which need a turn themselves.
        host.tasks.register(Arrive, self._receive_vm)
        host.tasks.register(ArriveFromSite, self._receive_vm)
        host.tasks.register_undo(EndArrival, self._end_arrival, safe_later=True)
        OFFER.serve(peers, self._handle_migration_offer)
        PREPARE.serve(peers, self.prepare)
        TAKE.serve(peers, self._handle_takeover_request)
        FOUND.serve(peers, self.count_found)
        WITHDRAW.serve(peers, self._handle_abort_request)

    async def _handle_migration_offer(self, node: str, offer: Offer) -> OfferResponse:
        origin = Origin(self._host, self._peers, node)
        await self.abort_stale_attempts(origin, offer)
        return await self.receive_offer(origin, offer)

    async def receive_offer(self, origin: Origin, offer: Offer) -> OfferResponse:
        competes = offer.competes and not origin.site and self._fence.can_compete()
        offer = offer.model_copy(update={"competes": competes})
        adaptation = origin.mapping(offer)
        vm = adaptation.local_vm()
        checks = await self._preflight.run(offer, adaptation)
        if offer.report:
            origin.peers.stop_serving_streams(forecast.SERVICE)
            origin.peers.serve_streams(forecast.SERVICE, forecast.serve_rate_probe)
        elif refusal := next((check.error for check in checks if check.error), None):
            raise refusal
        response = OfferResponse(
            checks=tuple(check.to_peer_message() for check in checks),
            disk_bytes=sum(adaptation.disk_bytes().values()),
            missing=tuple(image.id for image in adaptation.missing_images()),
            files=tuple((file.pool, file.file) for file in adaptation.snapshot_files()),
            takes_extents=True,
            competes=competes,
        )
        if offer.dry_run or offer.report:
            return response
        if offer.move in self._arrivals:
            raise VmConflictError(f"the migration of {vm.name} has been offered already")
        files = FileReceiver(self._host, self._images, offer, origin, response.missing)
        arrival = IncomingMigration(offer, files, origin, self._fence.wait_lost)
        self._arrivals[offer.move] = arrival
        arguments = origin.task_kind(id=vm.id, move=offer.move)
        try:
            task = await self._tasks.enqueue(
                arguments, vm.name, caller=origin.caller, holds=[vm.id]
            )
        except NovaCronError:
            del self._arrivals[offer.move]
            await files.close()
            raise
        arrival.task = task.id
        return response

    def count_arrivals(self, key: str) -> int:
        """*key* is :attr:`Origin.key`, here and in the handlers of the later calls."""
        return sum(arrival.origin.key == key for arrival in self._arrivals.values())

    async def abort_stale_attempts(self, origin: Origin, offer: Offer) -> None:
        """Abort the VM's abandoned migrations; ask the source, as a dry run may overlap one."""
        for arrival in list(self._arrivals.values()):
            if (arrival.origin.key, arrival.offer.machine.id) == (origin.key, offer.machine.id):
                request = LeavingRequest(move=arrival.offer.move)
                if not (await LEAVING.call(origin.peers, arrival.node, request)).under_way:
                    await self._abort_incoming_migration(arrival)

    async def _abort_incoming_migration(self, arrival: IncomingMigration) -> None:
        if arrival.task and self._tasks.view(arrival.task)["state"] not in ENDED:
            with contextlib.suppress(VmConflictError):
                await self._tasks.cancel(arrival.task)
        # A task that was still waiting has not cleaned up.
        await self._clean_up_incoming(arrival)

    async def _clean_up_incoming(self, arrival: IncomingMigration) -> None:
        with trio.CancelScope(shield=True):
            await arrival.files.close()
        self._arrivals.pop(arrival.offer.move, None)

    def _get_incoming_migration(self, key: str, move: str) -> IncomingMigration:
        arrival = self._arrivals.get(move)
        if arrival is None or arrival.origin.key != key:
            raise VmNotFoundError(
                "the destination no longer expects the VM",
                remedy="retry the migration",
                missing="migration",
            )
        return arrival

    async def _wait_for(self, arrival: IncomingMigration, step: trio.Event) -> None:
        """Wait for a *step* of an incoming migration. Raises VmError if the migration fails."""
        task = await race(step.wait, partial(self._tasks.wait_ended, arrival.task))
        if not step.is_set():
            assert isinstance(task, Task)
            check_done(task)

    async def prepare(self, key: str, request: PrepareRequest) -> PrepareResponse:
        arrival = self._get_incoming_migration(key, request.move)
        arrival.images = list(request.images[: guest_memory.MAX_IMAGES])
        arrival.lanes = max(0, min(request.lanes, self._peers.migration_lanes))
        arrival.prepare_requested.set()
        await self._wait_for(arrival, arrival.prepared)
        assert arrival.prepare_response is not None
        return arrival.prepare_response

    async def _handle_takeover_request(self, node: str, request: TakeRequest) -> TakeResponse:
        if request.move not in self._arrivals and await self._has_vm_arrived(request):
            return TakeResponse()
        return await self.take(node, request)

    async def take(self, key: str, request: TakeRequest) -> TakeResponse:
        requested_at = trio.current_time()
        arrival = self._get_incoming_migration(key, request.move)
        arrival.was_running, arrival.awaits_release = request.goes_on, request.awaits_release
        arrival.token = Revision(*request.token) if request.token else None
        arrival.take_requested.set()
        await self._wait_for(arrival, arrival.taken)
        return TakeResponse(
            goes_on_after=max(0.0, arrival.resumed_at - requested_at),
            responded_after=trio.current_time() - requested_at,
        )

    async def count_found(self, key: str, request: FoundRequest) -> FoundResponse:
        """Respond once more pages have been read from images than the source knows of."""
        arrival = self._get_incoming_migration(key, request.move)
        with trio.move_on_after(PAGE_WAIT_SECONDS):
            while arrival.pages_from_images() <= request.read:  # noqa: ASYNC110 - no event from C
                await trio.sleep(PAGE_POLL_INTERVAL_SECONDS)
        return FoundResponse(read=arrival.pages_from_images())

    async def _handle_abort_request(self, node: str, request: MigrationRef) -> WithdrawResponse:
        await self._abort_unless_arrived(node, request)
        return WithdrawResponse(taken=await self._has_vm_arrived(request))

    async def withdraw(self, key: str, request: MigrationRef, receipt: str) -> WithdrawResponse:
        await self._abort_unless_arrived(key, request)
        return WithdrawResponse(taken=await self._receipts.has_receipt(receipt))

    async def _abort_unless_arrived(self, key: str, request: MigrationRef) -> None:
        arrival = self._arrivals.get(request.move)
        if (
            arrival is not None
            and arrival.origin.key == key
            and not self._is_recorded_as_arrived(request)
        ):
            await self._abort_incoming_migration(arrival)

    async def _has_vm_arrived(self, request: MigrationRef) -> bool:
        # An earlier release stored no receipt.
        return self._is_recorded_as_arrived(request) or await self._receipts.has_receipt(
            request.move
        )

    def _is_recorded_as_arrived(self, request: MigrationRef) -> bool:
        vm = self._inventory.vms.get(request.id)
        move = vm.move if vm is not None else None
        return move is not None and move.id == request.move and move.has_arrived

    async def _receive_vm(self, task: TaskContext, arguments: Arrive) -> None:
        arrival = self._arrivals.get(arguments.move)
        if arrival is None:
            raise VmError(
                "the incoming migration was interrupted", why="the destination was restarted"
            )
        async with contextlib.AsyncExitStack() as claims:
            await self._receive(task, arrival, claims)

    async def _receive(
        self, task: TaskContext, arrival: IncomingMigration, claims: contextlib.AsyncExitStack
    ) -> None:
        offer, origin = arrival.offer, arrival.origin
        disk_service = f"vm.disk.{offer.move}"
        try:
            task.progress(f"waiting for {arrival.node_name}")
            await arrival.wait_on_source(arrival.prepare_requested.wait)
            adaptation = origin.mapping(offer)
            # Sending images and snapshots may have taken hours.
            for check in await self._preflight.run(offer, adaptation, files_received=True):
                if check.error is not None:
                    raise check.error
            self._fence.check_not_taken_over(offer.machine)
            vm = await claims.enter_async_context(origin.admitting(adaptation.local_vm()))
            move = Move(
                id=offer.move,
                node=arrival.node,
                node_name=arrival.node_name,
                state="arriving",
                shared=tuple(sorted(adaptation.shared_pools.values())),
                drained=offer.drained,
                padded_ram=ram_padding.is_padded(offer.memory_bytes),
                site=origin.site,
                competes=offer.competes,
            )
            vm = vm.model_copy(update={"move": move, "wanted": "stopped"})
            undo = EndArrival(id=vm.id, move=move.id, running=offer.running, claims=True)
            with trio.CancelScope(shield=True):
                await task.record_undo(undo, self._inventory.to_record(vm))
                self._inventory.cache(vm)
            task.progress("creating disks")
            for pool in self._target_pools(vm, move):
                await transfer.claim(self._pools, pool, vm, move.id)
            anew = tuple(disk for disk in vm.disks if disk.id not in offer.above)
            await self._provisioner.create_vm_files(
                vm.model_copy(update={"disks": anew}), move.shared
            )
            await arrival.files.publish(vm, move.shared)
            for pool in self._target_pools(vm, move):
                await pool_driver(self._pools, pool).make_durable(vm.id)
            if offer.running:
                guest = await self._power.start(vm, incoming=True)
                offer.check_cpu(await query_guest_cpu(guest, vm.cpu_model))
                await migration.enable_events(guest)
                if defers_activation(self._pools, move):
                    await migration.defer_activation(guest)
            else:
                guest = await self._power.open_disks(vm, incoming=True)
            if offer.competes:
                await claims.enter_async_context(self._fence.awaiting(vm))
            nodes = exports_of(vm, move.shared, live=offer.running)
            images = await self._open_images(arrival.images, adaptation, guest)
            arrival.images = list(images)
            await mirroring.export(guest, nodes, list(images.values()))
            serve_disks(origin.peers, disk_service, guest)
            arrival.memory = IncomingMemory(
                origin.peers,
                self._hypervisor,
                guest,
                move,
                arrival.images,
                arrival.lanes,
            )
            same = [
                disk.name
                for disk in vm.disks
                if drive_of(disk).writable and (disk.image or disk.id in offer.above)
            ]
            arrival.prepare_response = PrepareResponse(
                changes_only=tuple(same),
                shared=tuple(sorted(adaptation.shared_pools)),
                takes_dimms=offer.running and await ram_blocks.is_private(guest),
                images=tuple(arrival.images),
                lanes=arrival.lanes,
                can_await_release=True,
            )
            arrival.prepared.set()
            task.progress(f"migrating from {arrival.node_name}")
            await self._takeover.run_when_released(arrival, vm, guest)
            arrival.resumed_at = guest.resumed_at
            arrival.taken.set()
            await self._release_directory_claims(vm, move)
            await self._receipts.delete_oldest()
            arrived = self._inventory.get(vm.id)
            if arrived.wanted == "running" and not self._power.state(arrived.id).has_qemu:
                task.progress("starting the VM")
                await self._power.start(arrived)
            result = {"id": arrived.id, "name": arrived.name, "from": arrival.node_name}
            await task.commit(result=result)
        finally:
            if task.cancel_error:
                await self._report_no_space(arrival, task.cancel_error["what"])
            origin.peers.stop_serving_streams(disk_service)
            if arrival.memory is not None:
                arrival.memory.close()
            await self._clean_up_incoming(arrival)

    async def _report_no_space(self, arrival: IncomingMigration, what: str) -> None:
        """Tell the source why its writes are about to fail; QEMU only reports an I/O error."""
        request = LeavingRequest(move=arrival.offer.move, no_space=what)
        with trio.move_on_after(REPORT_SECONDS, shield=True), contextlib.suppress(NovaCronError):
            await LEAVING.call(arrival.origin.peers, arrival.node, request)

    def _target_pools(self, vm: Vm, move: Move) -> list[Pool]:
        names = transfer.owned_pools(vm).difference(move.shared)
        return [self._pools.get(name) for name in sorted(names)]

    async def _release_directory_claims(self, vm: Vm, move: Move) -> None:
        """Remove this migration's marker from the VM's directory in each target pool."""
        for pool in self._target_pools(vm, move):
            await transfer.release_claim(self._pools, pool, vm.id, move.id)

    async def _open_images(
        self, ids: list[str], adaptation: StorageMapping, guest: Guest
    ) -> dict[str, str]:
        """Return the QEMU block node of each of the source's images that is open here, by id."""
        if not ids:
            return {}
        found: dict[str, str] = {}
        for id in ids:
            if image := adaptation.image(id):
                node = await driver_for(self._pools, image.pool).node_name(guest, image_file(image))
                found |= {id: node} if node else {}
        return found

    async def _end_arrival(self, step: EndArrival) -> None:
        """Roll back an incoming migration before the takeover, or complete it afterwards."""
        vm = self._inventory.vms.get(step.id)
        if vm is None or vm.move is None or vm.move.id != step.move:
            return
        if vm.move.has_arrived:
            if (guest := self._power.state(step.id).guest) is not None:
                async with unless_fenced(self._power, vm, guest):
                    await guest.wait_connected(overlays.IO_TIMEOUT_SECONDS)
                    await self._takeover.resume_guest_or_stop_qemu(guest, running=step.running)
            await self._release_directory_claims(vm, vm.move)
            if vm.wanted == "running" and not self._power.state(step.id).has_qemu:
                start = StartTask(id=step.id)
                await self._tasks.enqueue(start, vm.name, holds=[step.id], resumes=True)
            return
        copied = self._target_pools(vm, vm.move)
        spared = transfer.owned_pools(vm)
        if not step.claims:
            # Without a claim, the files in any other pool may be the source's own.
            spared -= {LOCAL}.difference(vm.move.shared)
            if any(pool.name != LOCAL for pool in copied):
                text = "files of an interrupted migration may remain; run `novacron pool check`"
                log.warning(text, extra={"vm": vm.name})
        await self._provisioner.remove_files(vm, spared)
        for pool in copied:
            await transfer.remove_claimed(self._pools, pool, step.id, step.move)
        await self._inventory.drop(step.id)
