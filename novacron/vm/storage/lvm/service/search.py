"""Finds the device that holds a group, without waiting for somebody else's dead LUN."""

from __future__ import annotations

import contextlib
import threading
import time

from novacron.pacing import clock
from novacron.vm.errors import VmConflictError
from novacron.vm.storage.lvm.service import direct_io, physical_volume, tags
from novacron.vm.storage.lvm.service.archive import lasting_id
from novacron.vm.storage.lvm.service.devices import Device, Devices
from novacron.vm.storage.lvm.service.messages import GroupAbsentError
from novacron.vm.storage.lvm.service.metadata import Metadata

SEARCH_SECONDS = 10.0
COPY_SECONDS = 2.0
"""How long a device that has not responded is waited for, once another has the group."""
_POLL_SECONDS = 0.005


class _Probe(threading.Thread):
    def __init__(self, device: Device) -> None:
        super().__init__(name=f"probe {device.name}", daemon=True)
        self.device = device
        self.began = clock.monotonic()
        self.group: Metadata | None = None
        self.remains: Metadata | None = None
        self.damage = ""
        self.has_failed = True

    def run(self) -> None:
        with contextlib.suppress(OSError), direct_io.opened(self.device.path) as descriptor:
            try:
                self.group = physical_volume.read(descriptor).group
            except ValueError as exc:
                self.damage = f"the metadata on {self.device.shown} is damaged: {exc}"
            if self.group is None:
                self.remains = physical_volume.surviving(descriptor, self.device.size_bytes)
            self.has_failed = False


class Search:
    """Reads the first blocks of all devices at once. A hung device keeps one thread, not more."""

    def __init__(self, devices: Devices) -> None:
        self._devices = devices
        self._lock = threading.Lock()
        self._probes: dict[Device, _Probe] = {}

    def find(self, uuid: str, device_id: str = "") -> Device:
        """Raises GroupAbsentError, or VmConflictError if several devices hold the group.

        If none has it intact, one with its remains counts, or the one with that ``lasting_id``.
        """
        probes = self._start_probes()
        while True:
            pending = [probe for probe in probes if probe.is_alive()]
            found = {
                probe.device: probe.group
                for probe in probes
                if probe.group and probe.group.uuid == uuid and probe.group.is_ours
            }
            oldest_awaited = clock.monotonic() - (COPY_SECONDS if found else SEARCH_SECONDS)
            if all(probe.began < oldest_awaited for probe in pending):
                break
            time.sleep(_POLL_SECONDS)
        if not found:
            damaged = [one for one in probes if not one.has_failed and one.group is None]
            for probe in damaged:
                if device_id and lasting_id(probe.device) == device_id:
                    return probe.device
            # A file in somebody's file system could look like a second area.
            found = {
                probe.device: probe.remains
                for probe in damaged
                if probe.remains and probe.remains.uuid == uuid and not probe.device.is_mounted()
            }
        # To use a path before multipathd has assembled its device would keep it from doing so.
        # A member of a mirror whose own metadata is at its end shows the mirror's group.
        usable = [
            device
            for device, group in found.items()
            if (device.is_multipath or tags.ON_MULTIPATH not in group.stored_tags)
            and found.keys().isdisjoint(device.holders())
        ]
        if len(usable) == 1:
            return usable[0]
        if usable:
            raise VmConflictError(
                f"several devices hold the volume group {uuid}",
                why=f"{_names(usable)} are copies of one LUN, or its paths without multipath",
                remedy="hide the copies from this host, or set up multipath-tools",
            )
        causes = [probe.damage for probe in probes if probe.damage and not probe.remains]
        if found:
            causes.append(
                f"only the single path {_names(list(found))} does, not a multipath device"
            )
        if pending:
            causes.append(f"{_names([probe.device for probe in pending])} did not respond")
        raise GroupAbsentError(
            f"no device of this host holds the volume group {uuid}",
            why="; ".join(causes),
            remedy="connect this host to the LUN, and check that multipath -ll lists it",
        )

    def _start_probes(self) -> list[_Probe]:
        candidates = self._devices.candidates()
        with self._lock:
            self._probes = {key: probe for key, probe in self._probes.items() if probe.is_alive()}
            for device in candidates:
                if device not in self._probes:
                    self._probes[device] = _Probe(device)
                    self._probes[device].start()
            return [self._probes[device] for device in candidates]


def _names(devices: list[Device]) -> str:
    return ", ".join(device.shown for device in devices[:8])
