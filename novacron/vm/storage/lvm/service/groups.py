"""One volume group as this host sees it: its device, and its metadata as last read."""

from __future__ import annotations

import contextlib
import json
import threading
from collections.abc import Mapping
from pathlib import Path

from novacron.durable import make_directory, write_atomically
from novacron.vm.errors import VmConflictError, VmNotFoundError, VmUnavailableError
from novacron.vm.storage.lvm.service import (
    commands,
    direct_io,
    extents,
    locks,
    physical_volume,
    tags,
)
from novacron.vm.storage.lvm.service.archive import Archive
from novacron.vm.storage.lvm.service.devices import Device, Devices
from novacron.vm.storage.lvm.service.messages import (
    EXTENT_BYTES,
    Activity,
    GroupAbsentError,
    GroupDamagedError,
    GroupState,
    Volume,
)
from novacron.vm.storage.lvm.service.metadata import Metadata
from novacron.vm.storage.lvm.service.search import Search

RESIZE_SECONDS = 30.0
RESTORE_HINT = "write nothing to the device, stop the pool's VMs, and run `novacron pool restore`"
_KEPT_VERSIONS = 4


class HostGroup:
    """Keeps its locks and the name of its device in *directory*, which a boot empties."""

    def __init__(
        self, uuid: str, directory: Path, archive: Archive, devices: Devices, search: Search
    ) -> None:
        self.uuid = uuid
        self.archive = archive
        self.directory = directory
        self.change_lock = directory / "changing"
        self.wipe_lock = directory / "wiping"
        self.latest: Metadata | None = None
        self.recent: Mapping[str, Mapping[str, Volume]] = {}
        """The volumes of the last few versions, so that a list can be sent as a difference."""
        self._devices = devices
        self._search = search
        self._saved = directory / "device.json"
        self._finding = threading.Lock()
        self._reading = threading.Lock()
        self._rescanning = threading.Lock()

    def activity(self) -> Activity:
        return Activity(locks.is_file_held(self.change_lock), locks.is_file_held(self.wipe_lock))

    def device(self) -> Device:
        """Return the group's device, without any I/O while it is the one that was found before."""
        with locks.held(self._finding, "search for its device"):
            saved = {}
            with contextlib.suppress(FileNotFoundError):
                saved = json.loads(self._saved.read_text())
                device = self._devices.by_name(saved["name"])
                if device.identity == saved["identity"] and device.multipath_above() is None:
                    return device
            head = self.archive.last_head()
            device = self._search.find(self.uuid, head.device_id if head else "")
            if saved.get("multipath") == device.is_multipath and saved["wwid"] != device.wwid:
                raise GroupAbsentError(
                    f"the LUN of the volume group {self.uuid} is gone",
                    why=f"{device.shown} holds a copy: its WWID is not {saved['wwid']}",
                    remedy="connect the original LUN; if the copy replaces it, restart this host",
                )
            self.remember(device)
            return device

    def remember(self, device: Device) -> None:
        make_directory(self.directory)
        fields = {"name": device.name, "identity": device.identity}
        more = {"wwid": device.wwid, "multipath": device.is_multipath}
        write_atomically(self._saved, json.dumps(fields | more).encode())

    def forget_device(self) -> None:
        self._saved.unlink(missing_ok=True)

    def read(self) -> Metadata:
        """Return the metadata that is on the device now."""
        device = self.device()
        with locks.held(self._reading, f"read of {device.shown}"):
            try:
                with direct_io.opened(device.path) as descriptor:
                    found = physical_volume.read(descriptor, self.latest).group
            except OSError as exc:
                raise direct_io.explain(exc, f"cannot read {device.shown}") from exc
            except ValueError as exc:
                raise damage_error(device, str(exc)) from exc
            if found is None:
                # The device stays the group's: a restore needs it, and this host's registration.
                raise damage_error(
                    device, "its start has been overwritten, or its group was removed"
                )
            if found.uuid != self.uuid or not found.is_ours:
                self.forget_device()
                raise GroupAbsentError(
                    f"{device.shown} no longer holds the volume group {self.uuid}",
                    remedy="check which LUN the array presents to this host",
                )
            self.archive.note(found, device)
            if found is not self.latest:
                kept = [*self.recent.items(), (found.version, found.views)]
                self.recent = dict(kept[-_KEPT_VERSIONS:])
                self.latest = found
            return found

    def read_whole(self) -> Metadata:
        """Like :meth:`read`, and ensure that this host sees all of a group that has grown."""
        found = self.read()
        device = self.device()
        if device.size_bytes < found.device_bytes:
            self.rescan()
        if device.size_bytes < found.device_bytes:
            raise VmUnavailableError(
                f"{device.shown} is smaller than its volume group",
                why=f"it has {device.size_bytes} of {found.device_bytes} bytes after a rescan",
                remedy="check the LUN's size on the array, and that multipath -ll shows no failed path",
            )
        return found

    def rescan(self) -> None:
        """Ask the array for the LUN's size on each path, and resize the multipath device."""
        device = self.device()
        with locks.held(self._rescanning, f"rescan of {device.shown}"):
            paths = device.paths()
            for path in paths:
                path.rescan()
            sizes = {path.size_bytes for path in paths}
            if not device.is_multipath or max(sizes, default=0) <= device.size_bytes:
                return
            why = "its paths report different sizes"
            if len(sizes) == 1:
                done = commands.run(["multipathd", "resize", "map", device.name], RESIZE_SECONDS)
                why = f"multipathd said: {(done.output + done.errors).strip()[:200]}"
            if device.size_bytes < max(sizes):
                raise VmUnavailableError(
                    f"cannot resize {device.shown}",
                    why=why,
                    remedy="restore the paths that multipath -ll shows as failed",
                )

    def state(self, found: Metadata) -> GroupState:
        device = self.device()
        possible = physical_volume.layout_for(found, device.size_bytes)[0]
        return GroupState(
            uuid=self.uuid,
            name=found.name,
            sequence=found.sequence,
            device=device.shown,
            multipath=device.is_multipath,
            sector_bytes=device.sector_bytes,
            extent_bytes=EXTENT_BYTES,
            size_bytes=extents.usable_count(found) * EXTENT_BYTES,
            free_bytes=sum(run.length for run in extents.free_runs(found)) * EXTENT_BYTES,
            freed_bytes=found.freed_bytes,
            device_bytes=device.size_bytes,
            growable_bytes=max(0, possible - found.extent_count) * EXTENT_BYTES,
            volume_count=len(found.views),
            labels=tags.decode(found.stored_tags),
        )


def own_volume(found: Metadata, name: str, *, or_freed: bool = False) -> Volume:
    """Return a volume that the service has made. Raises VmNotFoundError."""
    volume = found.views.get(name)
    if volume is None or not (or_freed or volume.wiper is None):
        raise VmNotFoundError(
            f"the volume group {found.name} has no volume {name[:64]!r}",
            remedy="run novacron pool check",
            missing="volume",
        )
    return volume


def freed_volume(found: Metadata, name: str, wiper: str) -> Volume:
    """Return a volume that was freed for *wiper*. Raises VmNotFoundError or VmConflictError."""
    volume = own_volume(found, name, or_freed=True)
    if volume.wiper != wiper:
        raise VmConflictError(
            f"this host may not wipe or remove the logical volume {name}",
            why="it has not been freed" if volume.wiper is None else f"{volume.wiper} wipes it",
            remedy="run novacron pool check",
        )
    return volume


def damage_error(device: Device, cause: str) -> GroupDamagedError:
    return GroupDamagedError(
        f"the LVM metadata on {device.shown} is damaged", why=cause, remedy=RESTORE_HINT
    )
