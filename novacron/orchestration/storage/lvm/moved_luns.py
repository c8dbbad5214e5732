"""Follows a LUN to its new device, before the guests that have not failed yet need it.

QEMU cannot pause for each write, as for one of UEFI variables. A guest that it has paused gets the
same from the driver's ``repair_guest``.
"""

from __future__ import annotations

import contextlib
import logging
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.fence.wiring import FenceServices
from novacron.orchestration.frame.controller import UNLIMITED, Controller, report_error
from novacron.orchestration.host import Host
from novacron.vm.errors import VmError
from novacron.vm.spec import Vm
from novacron.vm.storage.lvm import remapping
from novacron.vm.storage.lvm.group import Group
from novacron.vm.storage.lvm.saved_pools import SavedLvmPools
from novacron.vm.storage.pools import pools_of

log = logging.getLogger("novacron.vm")

POLL_SECONDS: Final = 5.0


class MovedLuns:
    def __init__(self, host: Host, saved: SavedLvmPools, fence: FenceServices) -> None:
        self._host, self._saved, self._fence = host, saved, fence
        self.controller = Controller(
            "reload the mappings of LUNs that have a new device",
            self._follow,
            keys=lambda: saved.groups,
            workers=UNLIMITED,
        )
        saved.on_added.append(lambda name, _: self.controller.enqueue(name))

    def _running_vms(self, pool: str) -> list[Vm]:
        inventory = self._host.inventory
        vms = (inventory.vms.get(guest.id) for guest in self._host.power.all_guests())
        return [vm for vm in vms if vm and pool in pools_of(vm, inventory.images)]

    async def _follow(self, name: str) -> float | None:
        if (group := self._saved.groups.get(name)) is None:
            return None
        vms, is_absent = self._running_vms(name), self._host.pools.absence_error([name])
        if not vms or is_absent or await group.why_locked_out():
            return POLL_SECONDS
        with contextlib.suppress(VmError):  # The pool's own state reports this failure.
            outdated = await remapping.find_outdated(group)
            async with trio.open_nursery() as nursery:
                for vm in vms:
                    if remapping.used_by(vm.id, outdated):
                        nursery.start_soon(self._reload, group, vm)
        return POLL_SECONDS

    async def _reload(self, group: Group, vm: Vm) -> None:
        try:
            if group.shared or vm.replicate_seconds:  # No other node can have any other VM.
                await self._fence.quorum.confirm(vm)
            await remapping.reload(group, vm.id)
        except NovaCronError as exc:
            report_error(exc, f"reload the mappings of {vm.name}")
        else:
            log.info("VM's mappings in pool %s are reloaded", group.name, extra={"vm": vm.name})
