"""The destination's part of the downtime. ``docs/internals/migration-downtime.md`` has the order."""

from __future__ import annotations

import contextlib
from functools import partial

import trio

from novacron.database.host_records import Change
from novacron.errors import NovaCronError
from novacron.orchestration.fence.migrations import MigrationFence
from novacron.orchestration.host import Host
from novacron.orchestration.migration.incoming import IncomingMigration
from novacron.orchestration.migration.messages import LEAVING, LeavingRequest
from novacron.orchestration.migration.mirrors import exports_of, mirrored_disks
from novacron.orchestration.migration.receipts import MigrationReceipts
from novacron.vm.devices import state_files
from novacron.vm.errors import VmError
from novacron.vm.live import migration, mirroring, overlays
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Move, Vm
from novacron.vm.storage.drivers import has_block_devices
from novacron.vm.storage.pool import copy_error
from novacron.vm.storage.pools import Pools, pools_of
from novacron.vm.storage.write_back import WriteBack

RELEASE_RETRY_SECONDS = 0.1
POOL_POLL_SECONDS = 1.0
POOL_TIMEOUT_SECONDS = 20.0
"""How long a pool may be absent here while no flush completes. A large copy can slow its checks."""
PAUSE_SECONDS = 5.0
"""How long a paused guest waits for a destination whose pool is absent."""
EXIT_SECONDS = 0.5
"""After a failure, for QEMU to exit: its last words name the cause better."""
FLUSH_INTERVAL_SECONDS = 0.1
"""The guest's mirrored writes wait for each flush, and so does the downtime: keep them small."""


class Takeover:
    def __init__(self, host: Host, receipts: MigrationReceipts, fence: MigrationFence) -> None:
        self._fence = fence
        self._inventory = host.inventory
        self._pools = host.pools
        self._hypervisor = host.hypervisor
        self._receipts = receipts

    async def run_when_released(self, arrival: IncomingMigration, vm: Vm, guest: Guest) -> None:
        """Take the VM over once all of it is safely here and the source has given it up."""
        failure: VmError | None = None
        refusal: NovaCronError | None = None
        edited = vm.with_hardware(arrival.origin.mapping(arrival.offer).next_hardware(vm))
        waiting = trio.CancelScope()

        async def end_the_wait_on_failure() -> None:
            nonlocal failure
            try:
                await arrival.wait_on_source(guest.ended.wait)
            except VmError as exc:
                failure = failure or exc
            waiting.cancel()

        async def end_the_wait_without_pool() -> None:
            nonlocal failure
            absence = await self._wait_for_absent_pool(arrival, vm)
            failure = failure or absence
            waiting.cancel()

        # The watch ends after the takeover, since its cancellation would add to the downtime.
        async with trio.open_nursery() as watch:
            watch.start_soon(end_the_wait_on_failure)
            if arrival.offer.running or arrival.offer.machine.wanted == "running":
                watch.start_soon(end_the_wait_without_pool)
            if arrival.offer.running and vm.move is not None:
                watch.start_soon(WriteBack(self._pools, mirrored_disks(vm, vm.move.shared)).keep_up)
            with waiting:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._wait_for_release, arrival)
                    try:
                        await self._secure_copy(arrival, vm, guest)
                    except VmError as exc:
                        failure = exc
                        await trio.sleep(EXIT_SECONDS)
                        waiting.cancel()
            if is_ready := failure is None and not waiting.cancel_called:
                try:
                    await self._take_over(arrival, edited, guest)
                except NovaCronError as exc:
                    refusal = exc  # Raised below: the nursery would wrap it in a group.
            watch.cancel_scope.cancel()
        if refusal is not None:
            raise refusal
        if is_ready:
            return
        if failure is None or guest.ended.is_set():
            why = await trio.to_thread.run_sync(self._hypervisor.last_error, guest.id)
            raise VmError(f"QEMU exited while waiting to receive {guest.name}", why=why)
        raise failure

    async def _wait_for_absent_pool(self, arrival: IncomingMigration, vm: Vm) -> VmError:
        """QEMU hangs with its pool, and the source would keep the guest paused for as long."""
        pools, absent_seconds, paused_seconds = pools_of(vm, self._inventory.images), 0.0, 0.0
        while True:
            flushes = arrival.flushes
            await trio.sleep(POOL_POLL_SECONDS)
            if arrival.offer.running and arrival.take_requested.is_set():
                paused_seconds += POOL_POLL_SECONDS
            if (error := self._pools.absence_error(pools)) is None or arrival.flushes > flushes:
                absent_seconds = 0.0
            elif paused_seconds > PAUSE_SECONDS or absent_seconds >= POOL_TIMEOUT_SECONDS:
                return copy_error(error)
            else:
                absent_seconds += POOL_POLL_SECONDS

    async def _wait_for_release(self, arrival: IncomingMigration) -> None:
        """Wait until the source has given the VM up. The watch on the source limits the wait."""
        await arrival.take_requested.wait()
        request = LeavingRequest(move=arrival.offer.move, awaits_release=True)
        while arrival.awaits_release:
            with contextlib.suppress(NovaCronError):
                if (await LEAVING.call(arrival.origin.peers, arrival.node, request)).released:
                    return
            await trio.sleep(RELEASE_RETRY_SECONDS)

    async def _secure_copy(self, arrival: IncomingMigration, vm: Vm, guest: Guest) -> None:
        """Make the disks durable once the source has written its last, and await the memory."""
        assert vm.move is not None
        live, shared = arrival.offer.running, vm.move.shared
        exports = exports_of(vm, shared, live=live)
        async with mirroring.flushing(guest, exports) as flush:
            while live and not arrival.take_requested.is_set():
                await flush()
                arrival.flushes += len(exports)
                with trio.move_on_after(FLUSH_INTERVAL_SECONDS):
                    await arrival.take_requested.wait()
            await arrival.take_requested.wait()
            # Once this node confirms, the source deletes its copy; its QEMU ignores a failed flush.
            await flush()
        if arrival.was_running:
            # If the node crashes after saving the record, it resumes the guest on restart.
            await trio.to_thread.run_sync((guest.directory / overlays.PAUSE_MARKER).touch)
        if live and arrival.images:
            # Even the last pages may have to be read from the images' exports.
            await migration.wait_completed(guest)
        await mirroring.close_exports(guest)
        if live:
            await migration.wait_completed(guest)
            if vm.pool not in shared:
                await state_files.flush(self._pools, vm)

    async def _take_over(self, arrival: IncomingMigration, vm: Vm, guest: Guest) -> None:
        """Take over the migrated VM and resume it.

        The commit point is the change of its owner key if it has one, and else its saved record.
        """
        move = vm.move
        assert move is not None
        wanted = arrival.offer.machine.wanted
        arrived = {"wanted": wanted, "move": move.model_copy(update={"state": "arrived"})}
        generation = arrival.origin.generation(arrival.offer)
        vm = vm.model_copy(update=arrived | {"generation": generation})
        receipt = arrival.origin.receipt(move.id, vm.id)

        def current(now: Vm) -> Vm:
            # The start of QEMU may have found the locks that the VM lacked.
            return vm.model_copy(update={"taken": now.taken})

        async def save(changes: tuple[Change, ...] = ()) -> None:
            store = partial(self._receipts.store, receipt, *changes)
            await self._inventory.modify(vm.id, current, store=store)

        if move.competes:
            await self._fence.win(current(self._inventory.get(vm.id)), arrival.token, save)
        else:
            await save()
        if arrival.was_running and arrival.offer.running:
            # Until the announcement, the network sends the guest's traffic to the source.
            await overlays.resume_marked(guest, migration.ANNOUNCEMENT)
            await self._follow_up_resume(guest)
        else:
            await self.resume_guest_or_stop_qemu(guest, running=arrival.offer.running)

    async def _follow_up_resume(self, guest: Guest) -> None:
        if (ports := self._hypervisor.ports) is not None:
            await ports.announce_trunks(self._inventory.vms[guest.id])
        await guest.refresh_disks()

    async def resume_guest_or_stop_qemu(self, guest: Guest, *, running: bool) -> None:
        if running:
            await overlays.recover_guest(guest, on_resume=migration.ANNOUNCEMENT)
            # Again, in case the guest had resumed before this node restarted.
            await migration.announce_self(guest)
            await self._follow_up_resume(guest)
            status = await guest.execute("query-status")
            # A guest that has run into an I/O error has its disks, and continues after the repair.
            if not status["running"] and status["status"] != "io-error":
                await guest.pause()
                deferred = defers_activation(self._pools, self._inventory.get(guest.id).move)
                await guest.activate_disks(overlays.IO_TIMEOUT_SECONDS, deferred=deferred)
        else:
            await guest.terminate()
            await guest.settled.wait()


def defers_activation(pools: Pools, move: Move | None) -> bool:
    """Return whether image locks may fail to keep the waiting QEMU from another's volumes.

    Those of block devices end at each host, and a taker's QEMU may run without any.
    """
    return move is not None and any(
        move.competes or has_block_devices(pools, pool) for pool in move.shared
    )
