"""Finds out with which names and addresses the guest of a trial has come up.

The report is in the VM's record, because reading a NIC's frames consumes them, and a guest may show
an address only once.
"""

from __future__ import annotations

import base64
import contextlib
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Final

import trio

from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.frame.watches import watch_events
from novacron.orchestration.host import Host
from novacron.units import VmId
from novacron.vm.errors import VmError
from novacron.vm.networks.isolation import RING_BYTES, ring_id
from novacron.vm.networks.sent_frames import Claims, claims_in
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.guest_agent import Interface
from novacron.vm.sources.model import printable
from novacron.vm.spec import Nic, Vm
from novacron.vm.trial_report import NicSighting, TrialReport

POLL_SECONDS: Final = 2.0
SETTLED_POLL_SECONDS: Final = 10.0
BOOT_SECONDS: Final = 180.0
"""Without an agent nothing tells that a guest has booted, and it reads its disks over SSH."""
SET_UP_SECONDS: Final = 20.0
"""An agent may start before the guest's network does."""
MAX_ADDRESSES: Final = 16
MAX_OTHER_INTERFACES: Final = 16
MAX_NAME_CHARACTERS: Final = 64


class TrialReports:
    def __init__(self, host: Host) -> None:
        self._inventory = host.inventory
        self._power = host.power
        self._settles_at: dict[VmId, float] = {}
        self.controller = Controller(
            "report on the NICs of trials",
            self._reconcile,
            keys=self._ids,
            watches=[
                watch_events(host.events, "vm", lambda event: self._if_trial(VmId(event.subject)))
            ],
            workers=4,
        )

    def _ids(self) -> Iterator[str]:
        return (vm.id for vm in self._inventory.vms.values() if _isolated_nics(vm))

    def _if_trial(self, id: VmId) -> list[str]:
        """Runs for every event of every VM, so it must not look at the others."""
        vm = self._inventory.vms.get(id)
        return [id] if vm is not None and _isolated_nics(vm) else []

    async def _reconcile(self, id: VmId) -> float | None:
        vm = self._inventory.vms.get(id)
        if vm is None or vm.importing is None:
            self._settles_at.pop(id, None)
            return None
        report, guest = vm.importing.report, self._power.state(id).running_guest
        if guest is None or guest.state != "running":
            return SETTLED_POLL_SECONDS if report else POLL_SECONDS
        # Its QEMU may end, or the VM be deleted, at any moment.
        with contextlib.suppress(VmError):
            report = await self._observe(vm, guest, report)
            if report != vm.importing.report:
                await self._inventory.modify(id, partial(_with_report, report=report))
        return SETTLED_POLL_SECONDS if report and report.is_settled else POLL_SECONDS

    async def _observe(self, vm: Vm, guest: Guest, report: TrialReport | None) -> TrialReport:
        run = f"{guest.process.pid}:{guest.process.started}"
        if report is None or report.run != run:
            report = TrialReport(run=run)
            self._settles_at.pop(vm.id, None)
        nics, interfaces = _isolated_nics(vm), None
        with contextlib.suppress(VmError):
            interfaces = await guest.agent.interfaces() if await guest.has_agent() else None
        frames = {nic.mac.lower(): await _take_frames(guest, nic) for nic in nics}
        now = trio.current_time()
        settles_at = self._settles_at.setdefault(vm.id, now + BOOT_SECONDS)
        if interfaces is not None:
            settles_at = self._settles_at[vm.id] = min(settles_at, now + SET_UP_SECONDS)
        report = report.model_copy(update={"is_settled": report.is_settled or now >= settles_at})
        return updated(report, frames, interfaces)


def _isolated_nics(vm: Vm) -> list[Nic]:
    return [nic for nic in vm.nics if nic.isolated] if vm.importing else []


def _with_report(vm: Vm, report: TrialReport) -> Vm:
    origin = vm.importing and vm.importing.model_copy(update={"report": report})
    return vm.model_copy(update={"importing": origin})


async def _take_frames(guest: Guest, nic: Nic) -> Claims | None:
    """Return what the NIC's frames since the last call claim, or None if there were none."""
    arguments = {"device": ring_id(nic), "size": RING_BYTES, "format": "base64"}
    text = await guest.execute("ringbuf-read", arguments)
    if not (stream := base64.b64decode(text)):
        return None
    return await trio.to_thread.run_sync(
        partial(claims_in, stream, is_cut=len(stream) == RING_BYTES)
    )


def updated(
    report: TrialReport,
    frames: Mapping[str, Claims | None],
    interfaces: Sequence[Interface] | None,
) -> TrialReport:
    """Add the *frames* of each NIC, by its MAC, and the agent's answer if there is one. Pure."""
    nics = {}
    for mac, claims in frames.items():
        seen = report.nics.get(mac, NicSighting())
        if claims is not None:
            claimed = tuple(dict.fromkeys(seen.claimed + claims.addresses))[:MAX_ADDRESSES]
            asks_dhcp = seen.asks_dhcp or claims.asks_dhcp
            seen = seen.model_copy(
                update={"claimed": claimed, "has_sent": True, "asks_dhcp": asks_dhcp}
            )
        if interfaces is not None:
            seen = _as_reported(seen, [one for one in interfaces if one.mac == mac])
        nics[mac] = seen
    if interfaces is None:
        return report.model_copy(update={"nics": nics})
    others = [one for one in interfaces if one.mac not in frames and one.addresses]
    by_name = {_name(one): _addresses([one]) for one in others[:MAX_OTHER_INTERFACES]}
    return report.model_copy(update={"nics": nics, "has_agent": True, "other_interfaces": by_name})


def _as_reported(seen: NicSighting, interfaces: Sequence[Interface]) -> NicSighting:
    """A VLAN or a bond shares the MAC of its NIC, which the guest lists first."""
    changes: dict[str, object] = {
        "guest_name": _name(interfaces[0]) if interfaces else "",
        "reported": _addresses(interfaces),
    }
    if interfaces and interfaces[0].is_counted:  # Frames may also be the firmware's.
        changes["has_sent"] = interfaces[0].sent > 0
    return seen.model_copy(update=changes)


def _name(interface: Interface) -> str:
    return printable(interface.name, MAX_NAME_CHARACTERS) or "?"


def _addresses(interfaces: Sequence[Interface]) -> tuple[str, ...]:
    found = (
        f"{address}/{one.prefixes[address]}" if address in one.prefixes else address
        for one in interfaces
        for address in one.addresses
    )
    return tuple(dict.fromkeys(found))[:MAX_ADDRESSES]
