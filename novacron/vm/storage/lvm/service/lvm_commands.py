"""Runs LVM on one device, apart from the host's own LVM and its configuration."""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Iterable, Iterator
from pathlib import Path

from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.storage.lvm.service import (
    area_writes,
    commands,
    direct_io,
    extents,
    locks,
    physical_volume,
)
from novacron.vm.storage.lvm.service.devices import Device
from novacron.vm.storage.lvm.service.host import Call
from novacron.vm.storage.lvm.service.messages import UNIT
from novacron.vm.storage.lvm.service.metadata import Metadata

log = logging.getLogger("novacron.lvm-service")

COMMAND_SECONDS = 80.0
SYSTEM_ID = "novacron"
"""No host has it, so each host's own LVM neither activates, changes nor repairs the group."""

# LVM's backup and archive would have only this host's changes; the service keeps all (``archive``).
# The locks are the group's own: some are global, and a hung array would block all other groups.
_CONFIGURATION = """\
global {{ activation = 0 notify_dbus = 0 system_id_source = "lvmlocal" locking_dir = "{locks}" }}
local {{ system_id = "{system_id}" }}
backup {{ backup = 0 archive = 0 }}
devices {{
  hints = "none" obtain_device_list_from_udev = 0 scan_lvs = 1 md_component_detection = 0
}}
"""
_NOISE = ("WARNING: Activation disabled", "WARNING: This metadata update is NOT backed up")


def configuration(directory: Path) -> str:
    """Return the lvm.conf with which LVM accepts the service's groups."""
    return _CONFIGURATION.format(locks=directory / "lvm-locks", system_id=SYSTEM_ID)


class Lvm:
    """LVM for one device, while the locked file *lock* in *directory* is held."""

    def __init__(
        self, call: Call, device: Device, directory: Path, lock: int, found: Metadata | None = None
    ) -> None:
        self.device = device
        self.directory = directory
        self._call = call
        self._lock = lock
        self._found = found

    def run(self, command: str, *arguments: str) -> None:
        (self.directory / "lvm.conf").write_text(configuration(self.directory))
        # LVM must hold the old and the new text at once.
        memory_kib = 8192 + 3 * len(self._found.text if self._found else "") // 1024
        options = ["--devices", str(self.device.path), "--config"]
        options.append(f"global/io_memory_size={memory_kib}")
        self._call.check_client()
        done = commands.run(
            ["lvm", command, *options, *arguments],
            COMMAND_SECONDS,
            lock=self._lock,
            environment={"LVM_SYSTEM_DIR": str(self.directory)},
        )
        if done.status == 0:
            log.info(
                "%s on %s: %s", command, self.device.shown, " ".join(done.output.split())[:300]
            )
            return
        if self._found is not None:
            # LVM does not say why a write has failed. This block belongs to no volume.
            unused = self._found.offset_of(extents.usable_count(self._found))
            self.zero([(unused, direct_io.BLOCK_BYTES)])
        lines = [line.strip() for line in done.errors.splitlines()]
        raise VmUnavailableError(
            f"{command} has failed on {self.device.shown}",
            why=" ".join(line for line in lines if not line.startswith(_NOISE))[-600:],
            remedy=f"check that lvm2 is 2.03.12 or later, and read journalctl -u {UNIT}",
        )

    def commit(self, name: str, text: str) -> None:
        """Have LVM check a whole text of the group *name*, and commit it once."""
        file = self.directory / "edited"
        try:
            file.write_text(text, "latin-1")
            self.run("vgcfgrestore", "--yes", f"--file={file}", name)
        finally:
            file.unlink(missing_ok=True)

    def align_areas(self) -> None:
        """Give the second area the text of the first, which alone counts, unless it has that.

        LVM would never write to a damaged area again, and would prefer one that is ahead.
        """
        if (found := self._found) is None or found.second_area is None:
            return
        path, shown = self.device.path, self.device.shown
        with direct_io.explained(path, f"cannot read {shown}") as descriptor:
            if physical_volume.has_text(descriptor, found.second_area, found.text):
                return
        self._call.check_client()
        with direct_io.explained(path, f"cannot write to {shown}", os.O_RDWR) as descriptor:
            area_writes.write_area(descriptor, found.second_area, found.text)
        log.warning("rewrote the second metadata area of %s", shown)

    def zero(self, ranges: Iterable[tuple[int, int]]) -> None:
        """Zero ranges of the device, each an offset and a length, that belong to no volume."""
        for offset, length in ranges:
            self._call.check_client()
            try:
                with direct_io.opened(self.device.path, os.O_RDWR) as descriptor:
                    direct_io.zero(descriptor, offset, length)
            except OSError as exc:
                raise direct_io.explain(exc, f"cannot write to {self.device.shown}") from exc


@contextlib.contextmanager
def changing(
    call: Call, uuid: str, if_sequence: int | None = None
) -> Iterator[tuple[Lvm, Metadata]]:
    """Hold a group's lock for a change; yield LVM for it, and the metadata before the change."""
    commands.require("lvm")
    group = call.host.group(uuid)
    group.device()
    with locks.file_held(group.change_lock, "LVM command") as lock:
        found = group.read_whole()
        if found.alteration:
            raise VmConflictError(
                f"cannot change the volume group {found.name}",
                why=found.alteration,
                remedy="undo that change; the group must be managed by NovaCron alone",
            )
        if if_sequence not in (None, found.sequence):
            raise VmConflictError(
                f"the volume group {found.name} has changed meanwhile",
                why=f"its sequence number is {found.sequence}, not {if_sequence}",
                remedy="try again",
            )
        lvm = Lvm(call, group.device(), group.directory, lock, found)
        lvm.align_areas()
        yield lvm, found


def repeated(option: str, values: Iterable[str]) -> list[str]:
    return [f"{option}={value}" for value in values]
