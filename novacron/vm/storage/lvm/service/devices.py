"""The host's block devices, as sysfs describes them. Only a rescan waits for an array."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Sequence
from pathlib import Path

from novacron.record import Record
from novacron.system.mountinfo import read_mounts
from novacron.vm.errors import VmInvalidError

SECTOR_BYTES = 512
"""The unit of sysfs, LVM and device-mapper, whatever the device's own."""

_MULTIPATH = "mpath-"
_MAX_PATH_CHARACTERS = 1024
# Some hold guests' disks, and none can be a LUN.
_NEVER_SEARCHED = ("fd", "nbd", "ram", "rbd", "sr", "zd", "zram")


class Device(Record):
    sysfs: Path

    @property
    def name(self) -> str:
        return self.sysfs.name

    @property
    def path(self) -> Path:
        return Path("/dev", self.name.replace("!", "/"))

    @property
    def shown(self) -> str:
        """The name that operators know."""
        name = self.attribute("dm/name")
        return f"/dev/mapper/{name}" if name else str(self.path)

    @property
    def number(self) -> int:
        """0 once the device is gone."""
        major, _, minor = (self.attribute("dev") or "0:0").partition(":")
        return os.makedev(int(major), int(minor))

    @property
    def size_bytes(self) -> int:
        return int(self.attribute("size") or 0) * SECTOR_BYTES

    @property
    def sector_bytes(self) -> int:
        queue = "../queue" if self.attribute("partition") else "queue"
        return int(self.attribute(f"{queue}/logical_block_size") or SECTOR_BYTES)

    @property
    def is_read_only(self) -> bool:
        return self.attribute("ro") == "1"

    @property
    def is_hidden(self) -> bool:
        """Whether it is a path of an NVMe namespace, which the kernel joins by itself."""
        return self.attribute("hidden") == "1"

    @property
    def is_multipath(self) -> bool:
        return self.attribute("dm/uuid").startswith(_MULTIPATH)

    @property
    def is_private(self) -> bool:
        """Whether it is a volume of a pool, or an inner part of the host's own LVM."""
        uuid = self.attribute("dm/uuid")
        return uuid.startswith("LVM-") and "-" in uuid.removeprefix("LVM-")

    @property
    def wwid(self) -> str:
        if self.is_multipath:
            return self.attribute("dm/uuid").removeprefix(_MULTIPATH)
        return self.attribute("wwid") or self.attribute("device/wwid")

    @property
    def wwids(self) -> set[str]:
        """Each WWID of its LUN: multipath spells it otherwise than the paths, and a partition has none."""
        found = {self.wwid, *(path.wwid for path in self.paths())}
        if self.attribute("partition"):
            found |= {self.attribute("../wwid"), self.attribute("../device/wwid")}
        return found - {""}

    @property
    def identity(self) -> str:
        """Differs once another device has taken this one's name."""
        return f"{self.number} {self.attribute('diskseq')} {self.wwid}"

    @property
    def zeroes_by_unmapping(self) -> bool:
        """Whether its command for zeros releases a range, and so is quick and takes no space.

        Many SCSI arrays have that command, but write the zeros.
        """
        whole = self.whole()
        modes = (
            path.attribute(str(mode.relative_to(path.sysfs)))
            for path in whole._lowest()
            for mode in path.sysfs.glob("device/scsi_disk/*/zeroing_mode")
        )
        has_command = int(whole.attribute("queue/write_zeroes_max_bytes") or 0) > 0
        return has_command and self.has_discard and all(mode.endswith("_unmap") for mode in modes)

    @property
    def has_discard(self) -> bool:
        return int(self.whole().attribute("queue/discard_max_bytes") or 0) > 0

    def paths(self) -> list[Device]:
        """Return the paths of a multipath device, or else the device itself."""
        return self._linked("slaves") if self.is_multipath else [self]

    def rescan(self) -> None:
        """Let a SCSI device ask its array for its size. One that has failed keeps its size."""
        with contextlib.suppress(OSError):
            # sysfs lets not even root open this attribute for reading.
            ask = os.open(self.sysfs / "device/rescan", os.O_WRONLY | os.O_CLOEXEC)
            try:
                os.write(ask, b"1")
            finally:
                os.close(ask)

    def holders(self) -> list[Device]:
        return self._linked("holders")

    def multipath_above(self) -> Device | None:
        """Return the multipath device of which this is a path, or a partition of a path."""
        whole = self.whole() if self.attribute("partition") else self
        return next((holder for holder in whole.holders() if holder.is_multipath), None)

    def whole(self) -> Device:
        """Return the device of which this is a partition, the kernel's or kpartx's; or itself."""
        if self.attribute("partition"):
            return Device(self.sysfs.with_name(self.sysfs.resolve().parent.name))
        is_mapped = self.attribute("dm/uuid").startswith("part")
        return next(iter(self._linked("slaves")), self) if is_mapped else self

    def mount_point(self) -> str:
        number = f"{os.major(self.number)}:{os.minor(self.number)}"
        point = next((mount.point for mount in read_mounts() if mount.device == number), "")
        return os.fsencode(point).decode(errors="replace")  # It becomes part of a message.

    def is_mounted(self) -> bool:
        """Return whether it, or one of its partitions, is."""
        parts = (Device(self.sysfs.with_name(name)) for name in self.partitions())
        return any(one.mount_point() for one in (self, *parts))

    def partitions(self) -> list[str]:
        return sorted(found.parent.name for found in self.sysfs.glob(f"{self.name}*/partition"))

    def _lowest(self) -> list[Device]:
        """Return the whole devices at the bottom of a stack, such as LVM on multipath."""
        below = self.whole()._linked("slaves")
        return [lowest for one in below for lowest in one._lowest()] or [self.whole()]

    def _linked(self, directory: str) -> list[Device]:
        with contextlib.suppress(OSError):
            names = sorted(os.listdir(self.sysfs / directory))
            return [Device(self.sysfs.with_name(name)) for name in names]
        return []

    def attribute(self, name: str) -> str:
        with contextlib.suppress(OSError):
            return (self.sysfs / name).read_text(errors="replace").strip()
        return ""


class Devices:
    """The devices that the service may touch: those in *only*, or all if that is empty."""

    def __init__(self, only: Sequence[str] = (), sysfs: Path = Path("/sys")) -> None:
        self._only = only
        self._sysfs = sysfs

    def by_name(self, name: str) -> Device:
        return Device(self._sysfs / "class" / "block" / name)

    def resolve(self, path: str) -> Device:
        """Return the device at a path that the node has sent. Only its number is used later."""
        device = self._at(path)
        if self._only and device not in self._allowed():
            raise VmInvalidError(
                f"cannot use {device.shown}",
                why="the LVM service is restricted to " + ", ".join(self._only),
                remedy="add the device to the service's --only options",
            )
        return device

    def candidates(self) -> list[Device]:
        """Return the devices that could hold a group. No path of a multipath device is one."""
        if self._only:
            found = self._allowed()
        else:
            names = sorted(os.listdir(self._sysfs / "class" / "block"))
            found = [self.by_name(name) for name in names if not name.startswith(_NEVER_SEARCHED)]
        return [
            device
            for device in found
            if device.size_bytes
            and not (device.is_private or device.is_hidden)
            and device.multipath_above() is None
        ]

    def _allowed(self) -> list[Device]:
        found = []
        for path in self._only:
            with contextlib.suppress(VmInvalidError):
                found.append(self._at(path))
        return found

    def _at(self, path: str) -> Device:
        why = "it is not a block device below /dev"
        # Checked before any look at it: a path elsewhere could lead to a hung file system.
        if (
            len(path) <= _MAX_PATH_CHARACTERS
            and path.isprintable()
            and os.path.normpath(path).startswith("/dev/")
        ):
            try:
                found = os.stat(os.path.normpath(path))
                if stat.S_ISBLK(found.st_mode):
                    number = f"{os.major(found.st_rdev)}:{os.minor(found.st_rdev)}"
                    return self.by_name((self._sysfs / "dev" / "block" / number).readlink().name)
            except OSError:
                why = "this host has no such device"
        raise VmInvalidError(
            f"cannot use {path[:200]!r} for a pool",
            why=why,
            remedy="name a device that lsblk --paths lists, such as /dev/mapper/mpatha",
        )
