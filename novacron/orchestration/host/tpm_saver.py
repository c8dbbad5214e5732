"""Copies the changes of a VM's TPM to its pool, for as long as this node owns the VM."""

from __future__ import annotations

import logging

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.host.inventory import Inventory
from novacron.vm.devices import state_files
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Vm
from novacron.vm.storage.pools import Pools

log = logging.getLogger("novacron.vm")

POLL_INTERVAL_SECONDS = 0.5
RETRY_INTERVAL_SECONDS = 10.0
EXIT_WAIT_SECONDS = 10.0


class TpmSaver:
    def __init__(self, inventory: Inventory, pools: Pools, fence: Fence) -> None:
        self._inventory = inventory
        self._pools = pools
        self._fence = fence
        self.pools_prepared = trio.Event()
        """Set once the starting node has cleared its unfinished files, which would hit a save."""
        self._failing: set[str] = set()
        self._finished: dict[Guest, trio.Event] = {}

    async def follow(self, guest: Guest) -> None:
        """Save each change until *guest* has exited and its last state is in the pool."""
        self._finished[guest] = trio.Event()
        try:
            while not guest.ended.is_set():
                saved = await self._try_save(guest.id)
                with trio.move_on_after(POLL_INTERVAL_SECONDS if saved else RETRY_INTERVAL_SECONDS):
                    await guest.ended.wait()
            # A write of the VM's former node may have arrived late, as after a hung mount.
            saved = await self._try_save(guest.id, even_if_unchanged=True)
        finally:
            self._finished.pop(guest).set()
        if not saved:
            await self.catch_up(guest.id)

    async def wait_saved(self, guest: Guest) -> None:
        """Wait for the attempt to save the last state of *guest*, which has exited."""
        if (finished := self._finished.get(guest)) is not None:
            with trio.move_on_after(EXIT_WAIT_SECONDS):
                await finished.wait()

    async def catch_up(self, id: str) -> None:
        """Save what a TPM stored while the node or the pool was unavailable."""
        while not await self._try_save(id):  # noqa: ASYNC110 - a retry
            await trio.sleep(RETRY_INTERVAL_SECONDS)

    async def _try_save(self, id: str, *, even_if_unchanged: bool = False) -> bool:
        await self.pools_prepared.wait()
        copies = self._pools.tpm_copies
        read = copies.read if even_if_unchanged else copies.unsaved
        try:
            if self._settled_vm(id) and await read(id):
                await self._fence.confirm_owner(id, starting=True)
                async with copies.lock(id):
                    if (content := await read(id)) and (vm := self._settled_vm(id)):
                        self._fence.deadline(id, vm.name)
                        await state_files.write_back_tpm(self._pools, vm, content)
        except (NovaCronError, OSError) as exc:
            if id not in self._failing and (vm := self._settled_vm(id)):
                log.warning("TPM state is not yet in the VM's pool: %s", exc, extra={"vm": vm.name})
            self._failing.add(id)
            return False
        self._failing.discard(id)
        return True

    def _settled_vm(self, id: str) -> Vm | None:
        """Return the VM, unless the other node of a migration may be running it."""
        vm = self._inventory.vms.get(id)
        return vm if vm and (vm.move is None or vm.move.state == "arrived") else None
