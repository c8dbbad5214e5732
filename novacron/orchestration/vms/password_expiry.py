"""Ends the first boot of a Windows guest, by taking its password out of the seed and the record.

No event marks that end. Sysprep and Cloudbase-Init both reboot before the password is set, user
data may do so too, and each boot reads the seed anew. So the first boot is over once the guest has
run for :data:`QUIET_SECONDS` without a reboot, or for :data:`MAX_SECONDS` in all.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import Final
from weakref import WeakKeyDictionary

import trio

from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.host import Host
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.errors import VmUnresponsiveError
from novacron.vm.live.seed_change import insert_stored_seed
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Vm

log = logging.getLogger("novacron.vm")

QUIET_SECONDS: Final = 3600.0
MAX_SECONDS: Final = 24 * 3600.0
POLL_SECONDS: Final = 10.0
SAVE_SECONDS: Final = 300.0
"""How much running time a stop, a migration or a restart of the node may leave uncounted."""


class RunTime(Record):
    """How long this node has seen one QEMU run its guest. Another QEMU or node begins anew."""

    at: float
    resets: int
    quiet_seconds: float = 0.0
    unsaved_seconds: float = 0.0

    def advanced(self, now: float, resets: int, *, is_running: bool) -> RunTime:
        # Of a long gap between two polls nothing is known.
        seconds = min(now - self.at, 2 * POLL_SECONDS) if is_running else 0.0
        quiet = self.quiet_seconds + seconds if resets == self.resets else 0.0
        return RunTime(now, resets, quiet, self.unsaved_seconds + seconds)

    def is_over(self, saved_seconds: float) -> bool:
        total = saved_seconds + self.unsaved_seconds
        return self.quiet_seconds >= QUIET_SECONDS or total >= MAX_SECONDS


class PasswordExpiry:
    def __init__(self, host: Host) -> None:
        self._host = host
        self._times: WeakKeyDictionary[Guest, RunTime] = WeakKeyDictionary()
        self.controller = Controller(
            "remove the passwords of Windows guests after their first boot",
            self._follow,
            keys=self._running_with_password,
            resync=POLL_SECONDS,
            workers=4,
            expected=(VmUnresponsiveError,),
        )

    def _running_with_password(self) -> list[VmId]:
        vms = (self._host.inventory.vms.get(guest.id) for guest in self._host.power.all_guests())
        return [vm.id for vm in vms if vm is not None and vm.password is not None]

    async def _follow(self, id: VmId) -> None:
        inventory, power = self._host.inventory, self._host.power
        vm, guest = inventory.vms.get(id), power.state(id).running_guest
        if vm is None or vm.password is None or guest is None or not power.is_in_use(guest):
            return
        now = trio.current_time()
        time = self._times.get(guest, RunTime(now, guest.resets))
        time = time.advanced(now, guest.resets, is_running=guest.state == "running")
        self._times[guest] = time
        if self._host.tasks.busy(id):
            return  # It may be copying the record, or the state of the drive.
        sealed, saved_seconds = vm.password.sealed, vm.password.ran_seconds
        if time.is_over(saved_seconds):
            # QEMU first: while the record has the password, this is tried again.
            await insert_stored_seed(self._host.pools, guest, vm)
            if not self._host.tasks.busy(id):
                await power.fence.share(await inventory.modify(id, partial(_ran, sealed, None)))
                log.info("removed the password from the VM's seed", extra={"vm": vm.name})
                power.publish_state(guest)
        elif time.unsaved_seconds >= (SAVE_SECONDS if saved_seconds else 1):
            total = round(saved_seconds + time.unsaved_seconds)
            await inventory.modify(id, partial(_ran, sealed, total))
            self._times[guest] = time._replace(unsaved_seconds=0.0)


def _ran(sealed: str, seconds: int | None, vm: Vm) -> Vm:
    """Return *vm* with that running time, or without the password *sealed* for None."""
    if vm.password is None or vm.password.sealed != sealed:
        return vm
    counted = None if seconds is None else vm.password.model_copy(update={"ran_seconds": seconds})
    return vm.model_copy(update={"password": counted})
