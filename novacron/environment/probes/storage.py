"""Probes of file systems: the data directory's, and all that are mounted."""

from __future__ import annotations

import os

from novacron.environment.fact import Value
from novacron.environment.machine import Machine
from novacron.record import Record


class Space(Record):
    total_bytes: int
    free_bytes: int
    """As ``df`` shows it: without the reserve for root, also for root. Filling the reserve takes
    the system down with the node."""
    free_inodes: int | None
    """None where the file system makes inodes as needed (btrfs)."""
    read_only: bool
    device: int


def measure(path: str) -> Space:
    """The space of the file system that *path*, or its nearest existing parent, lies on.

    Blocks for as long as the file system does.

    Raises:
      OSError: the file system does not answer.
    """
    path = nearest(path)
    status = os.statvfs(path)
    return Space(
        status.f_blocks * status.f_frsize,
        status.f_bavail * status.f_frsize,
        status.f_favail if status.f_files else None,
        bool(status.f_flag & os.ST_RDONLY),
        os.stat(path).st_dev,
    )


def nearest(path: str) -> str:
    """*path* or its first parent that exists, resolved."""
    path = os.path.realpath(path)
    while not os.path.exists(path) and path != "/":
        path = os.path.dirname(path)
    return path


def disk(machine: Machine) -> Value:
    """The file system of the data directory."""
    space = measure(machine.data_directory)
    path = nearest(machine.data_directory)
    mount = mount_of(path, parse_mountinfo(machine.read("/proc/self/mountinfo")))
    return {
        "path": machine.data_directory,
        "total_bytes": space.total_bytes,
        "free_bytes": space.free_bytes,
        "free_inodes": space.free_inodes,
        "read_only": space.read_only,
        "file_system": mount.kind if mount else None,
        "source": mount.source if mount else None,
        "mount_point": mount.point if mount else None,
        "rotational": _rotational(machine, space.device),
    }


def _rotational(machine: Machine, device: int) -> bool | None:
    base = f"/sys/dev/block/{os.major(device)}:{os.minor(device)}"
    # A partition has no queue of its own; its parent directory is the whole disk.
    for path in (f"{base}/queue/rotational", f"{base}/../queue/rotational"):
        text = machine.read_if_there(path)
        if text in ("0", "1"):
            return text == "1"
    return None


_ESCAPES = {"\\040": " ", "\\011": "\t", "\\012": "\n", "\\134": "\\"}


class Mount(Record):
    root: str
    """The directory inside the file system that is mounted."""
    point: str
    kind: str
    source: str
    options: frozenset[str]
    """Options of the file system, such as the controllers of a version 1 cgroup mount."""


def parse_mountinfo(text: str) -> list[Mount]:
    """Mounts in the kernel's order: a later one hides an earlier one on the same point.

    Lines of another shape are passed over. Format: proc_pid_mountinfo(5).
    """
    mounts = []
    for line in text.splitlines():
        before, separator, after = line.partition(" - ")
        left, right = before.split(), after.split()
        if not separator or len(left) < 6 or len(right) < 2:
            continue
        options = frozenset(right[2].split(",")) if len(right) > 2 else frozenset()
        mounts.append(Mount(_plain(left[3]), _plain(left[4]), right[0], _plain(right[1]), options))
    return mounts


def mount_of(path: str, mounts: list[Mount]) -> Mount | None:
    """The mount that an absolute, resolved *path* lies on."""
    best: Mount | None = None
    for mount in mounts:
        inside = mount.point == "/" or path == mount.point or path.startswith(mount.point + "/")
        if inside and (best is None or len(mount.point) >= len(best.point)):
            best = mount
    return best


def _plain(text: str) -> str:
    if "\\" in text:
        for escape, character in _ESCAPES.items():
            text = text.replace(escape, character)
    return text


def partitions(machine: Machine) -> Value:
    # About 10 ms of imports, so only when asked; the node does not wait for this probe.
    """Every mounted file system on a device, through psutil.

    Asking an unreachable network file system for its size hangs, which is why only local devices are
    asked and why this probe has a deadline like all others.
    """
    import psutil

    seen: dict[str, dict[str, Value]] = {}
    for partition in psutil.disk_partitions(all=False):
        if partition.device in seen:
            # A bind mount: the same file system under a second name.
            continue
        try:
            usage = psutil.disk_usage(partition.mountpoint)
        except OSError:
            # Somebody else's FUSE mount, say: it is there, and its size is not for us to know.
            usage = None
        seen[partition.device] = {
            "device": partition.device,
            "mount_point": partition.mountpoint,
            "file_system": partition.fstype,
            "read_only": "ro" in partition.opts.split(","),
            "total_bytes": usage.total if usage else None,
            "free_bytes": usage.free if usage else None,
        }
    return {"partitions": list(seen.values())}
