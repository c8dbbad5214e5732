"""Reads what Proxmox VE keeps of a VM: its configuration, HA state, tasks and firmware volumes. Pure."""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from typing import Final

from novacron.record import Record
from novacron.vm.sources.model import printable

LOCK: Final = "migrate"
"""Of Proxmox's locks, `backup` and `suspended` allow a start, and the first ends with a reboot."""
GUARD_TAG: Final = "novacron-import-"
_WRITING_TASKS: Final = ("qmstart", "qmresume", "qmrollback", "qmrestore", "qmigrate", "qmmove")
_DRIVE_OR_MOUNT: Final = re.compile(r"(ide|sata|scsi|virtio|efidisk|tpmstate|mp)[0-9]+|rootfs")
_SWTPM_HEADER: Final = struct.Struct("<8s4xII")  # magic; offset and length of the permanent state
_FIRMWARE_VOLUME: Final = struct.Struct("<32xQ4s")  # length, signature


class Configuration:
    """The file ``ID.conf``. Its settings are the present ones, without snapshots and pending ones."""

    def __init__(self, text: str) -> None:
        # Sections such as [special:cloudinit] are Proxmox's bookkeeping.
        self._present, *sections = re.split(r"(?m)^(?=\[)", text)
        self._sections = [one for one in sections if not one.startswith("[special:")]
        self.settings = dict(re.findall(r"(?m)^([a-z][\w-]*):[ \t]*+(.*\S)", self._present))
        tags = re.findall(r"[^;,\s]+", self.settings.get("tags", ""))
        self.tags = [tag for tag in tags if not tag.startswith(GUARD_TAG)]
        holders = (tag.removeprefix(GUARD_TAG) for tag in tags if tag.startswith(GUARD_TAG))
        self.holder = printable(next(holders, ""), 64)
        self.lock = printable(self.settings.get("lock", ""), 40)

    @property
    def is_guarded(self) -> bool:
        return bool(self.holder) and self.lock == LOCK

    @property
    def is_suspended(self) -> bool:
        return self.lock == "suspended" or "vmstate" in self.settings

    @property
    def has_pending_disks(self) -> bool:
        pending = "".join(one for one in self._sections if one.upper().startswith("[PENDING]"))
        drive = r"(?:ide|sata|scsi|virtio|efidisk|tpmstate)[0-9]+"
        deleted = "".join(re.findall(r"(?m)^delete:.*", pending))
        later = Configuration(pending.partition("\n")[2])
        keys = (*re.findall(drive, deleted), *re.findall(rf"(?m)^({drive}):", pending))
        disks = (key for key in keys if self.volume(key) and self.option(key, "media") != "cdrom")
        return any(self.volume(key) != later.volume(key) for key in disks)

    @property
    def autostart(self) -> bool:
        return self.settings.get("onboot", "").lower() in ("1", "yes", "on", "true")

    @property
    def start_order(self) -> int | None:
        order = self.option("startup", "order") or self.option("startup", "")
        return int(order) if re.fullmatch("[0-9]{1,9}", order) else None

    def option(self, key: str, name: str) -> str:
        """Return an option of a setting; the empty *name* is that of the option without one."""
        parts = (part.partition("=") for part in self.settings.get(key, "").split(","))
        options: dict[str, str] = {
            first if named else "": value or first for first, named, value in parts
        }
        return options.get(name, "").strip()

    def volume(self, key: str) -> str:
        return self.option(key, "") or self.option(key, "file") or self.option(key, "volume")

    def attached_volumes(self) -> dict[str, str]:
        """Return the volumes and devices that the VM or container can write, by their keys."""
        keys = filter(_DRIVE_OR_MOUNT.fullmatch, self.settings)
        volumes = {key: self.volume(key) for key in keys if self.option(key, "media") != "cdrom"}
        return {key: one for key, one in volumes.items() if one not in ("", "none", "cdrom")}

    def format(self, key: str) -> str:
        """Only the name of a file in a storage implies a format, and devices are raw."""
        suffix = re.fullmatch(r"[^/].*\.(qcow2|vmdk)", self.volume(key))
        return self.option(key, "format") or (suffix[1] if suffix else "raw")

    def firmware_drives(self) -> list[str]:
        """Return the keys of the volumes whose content a VM of NovaCron can use."""
        is_used = {
            "efidisk0": self.settings.get("bios") == "ovmf",
            "tpmstate0": self.option("tpmstate0", "version") == "v2.0",
        }
        return [key for key, used in is_used.items() if used and self.volume(key)]

    def without_guard(self) -> str:
        lines = re.sub(r"(?m)^(lock|tags):.*\n?", "", self._present)
        tags = f"tags: {';'.join(self.tags)}\n" if self.tags else ""
        return "".join((tags, lines, *self._sections))


def ha_states(resources: str) -> dict[str, str]:
    """Return the requested state of each VM that HA manages, from ``ha/resources.cfg``."""
    states = {}
    for id, body in re.findall(r"(?m)^(?:vm|ct):[ \t]*([0-9]+)[ \t]*((?:\n[ \t].*)*)", resources):
        found = re.search(r"(?m)^[ \t]+state[ \t]+([a-z]{1,20})", body)
        states[id] = found[1] if found else "started"
    return {id: state for id, state in states.items() if state != "ignored"}


class LoggedTask(Record):
    upid: str
    has_succeeded: bool


def writing_tasks(log: str, id: str) -> Iterator[LoggedTask]:
    """Yield the tasks that run a VM or replace its disks, from ``tasks/index`` and ``active``."""
    for line in log.splitlines():
        upid, _, end = line.partition(" ")
        fields = upid.split(":")
        if len(fields) > 6 and fields[5] in _WRITING_TASKS and fields[6] == id:
            yield LoggedTask(upid, bool(re.match(r"([01] )?[0-9A-F]{8} (OK$|WARNINGS)", end)))


def uefi_variables(volume: bytes) -> bytes:
    """Return the content of ``efidisk0`` without what its storage has added to round its size."""
    length, signature = _FIRMWARE_VOLUME.unpack_from(volume.ljust(_FIRMWARE_VOLUME.size, b"\0"))
    return volume[:length] if signature == b"_FVH" else b""


def tpm_state(volume: bytes) -> bytes:
    """Return ``tpm2-00.permall`` from ``tpmstate0``, in which swtpm keeps its files in a row.

    It is empty for a VM that has never run.
    """
    magic, offset, length = _SWTPM_HEADER.unpack_from(volume.ljust(_SWTPM_HEADER.size, b"\0"))
    is_whole = magic[::-1] == b"swtpmlin" and offset > 0 and offset + length <= len(volume)
    return volume[offset : offset + length] if is_whole else b""
