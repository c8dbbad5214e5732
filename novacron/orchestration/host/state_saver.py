"""Saves the changes of a VM's working copies in its pool, for as long as this node owns the VM."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.host.fence import Fence, check_same_stay
from novacron.orchestration.host.inventory import Inventory
from novacron.pacing import stalls
from novacron.units import VmId
from novacron.vm.devices import state_files
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Vm
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.working_copies import WorkingCopy

log = logging.getLogger("novacron.vm")

POLL_INTERVAL_SECONDS = 0.5
RETRY_INTERVAL_SECONDS = 10.0
EXIT_WAIT_SECONDS = 10.0


class StateSaver:
    def __init__(self, inventory: Inventory, pools: Pools, fence: Fence) -> None:
        self._inventory = inventory
        self._pools = pools
        self._fence = fence
        self.pools_prepared = trio.Event()
        """Set once the starting node has cleared its unfinished files, which would hit a save."""
        self._failing: set[WorkingCopy] = set()
        self._finished: dict[Guest, trio.Event] = {}

    async def follow(self, guest: Guest, copies: Sequence[WorkingCopy]) -> None:
        """Save each change until *guest* has exited and its last state is in the pool."""
        self._finished[guest] = trio.Event()
        try:
            while not guest.ended.is_set():
                saved = all([await self._try_save(copy) for copy in copies])
                with trio.move_on_after(POLL_INTERVAL_SECONDS if saved else RETRY_INTERVAL_SECONDS):
                    await guest.ended.wait()
            # A save of a former node with release 290191266 or older may have arrived late.
            saved = all([await self._try_save(copy, even_if_unchanged=True) for copy in copies])
        finally:
            self._finished.pop(guest).set()
        for copy in () if saved else copies:
            await self.catch_up(copy)

    async def wait_saved(self, guest: Guest) -> None:
        """Wait for the attempt to save the last state of *guest*, which has exited."""
        if (finished := self._finished.get(guest)) is not None:
            with stalls.move_on_after(EXIT_WAIT_SECONDS):
                await finished.wait()

    async def catch_up(self, copy: WorkingCopy) -> None:
        """Save what a companion stored while the node or the pool was unavailable."""
        while not await self._try_save(copy):  # noqa: ASYNC110 - a retry
            await trio.sleep(RETRY_INTERVAL_SECONDS)

    async def _try_save(self, copy: WorkingCopy, *, even_if_unchanged: bool = False) -> bool:
        await self.pools_prepared.wait()
        id, copies = VmId(copy.vm_id), self._pools.working_copies
        read = copies.read if even_if_unchanged else copies.unsaved
        try:
            while self._settled_vm(id) and await read(copy):
                await self._fence.confirm_owner(id, starting=True)
                async with copies.lock(id):
                    if not ((content := await read(copy)) and (vm := self._settled_vm(id))):
                        break
                    if not self._fence.is_settling(id):
                        self._fence.deadline(id, vm.name)
                        confirm = partial(self._check_still_owned, vm)
                        await state_files.write_back(self._pools, vm, copy, content, confirm)
                        break
                # Wait without the lock, and then check all again: the VM may have left meanwhile.
                await self._fence.confirm_lease(id, vm.name)
        except (NovaCronError, OSError) as exc:
            if copy not in self._failing and (vm := self._settled_vm(id)):
                extra = {"vm": vm.name}
                log.warning("%s is not yet in the VM's pool: %s", copy.title, exc, extra=extra)
            self._failing.add(copy)
            return False
        self._failing.discard(copy)
        return True

    def _check_still_owned(self, vm: Vm) -> None:
        check_same_stay(self._inventory.vms.get(vm.id), vm)
        self._fence.deadline(vm.id, vm.name)

    def _settled_vm(self, id: VmId) -> Vm | None:
        """Return the VM, unless the other node of a migration may be running it."""
        vm = self._inventory.vms.get(id)
        return vm if vm and not vm.is_migrating else None
