"""Probes of file systems: the data directory's, and all that are mounted."""

from __future__ import annotations

import os

from novacron.environment.fact import Value
from novacron.environment.host_files import HostFiles
from novacron.record import Record
from novacron.system.mountinfo import MOUNTINFO, mount_containing, parse_mountinfo, unescape


class Space(Record):
    total_bytes: int
    free_bytes: int
    """As in ``df``: excludes root's reserve even for root, since filling it breaks the host."""
    free_inodes: int | None  # None if inodes are allocated dynamically (btrfs)
    read_only: bool
    device: int


def measure_space(path: str) -> Space:
    """Return the size and free space of the file system of *path*. Blocks; raises OSError."""
    path = nearest_existing(path)
    status = os.statvfs(path)
    return Space(
        status.f_blocks * status.f_frsize,
        status.f_bavail * status.f_frsize,
        status.f_favail if status.f_files else None,
        bool(status.f_flag & os.ST_RDONLY),
        os.stat(path).st_dev,
    )


def nearest_existing(path: str) -> str:
    """Resolve *path* and return it, or its nearest parent that exists."""
    path = os.path.realpath(path)
    while not os.path.exists(path) and path != "/":
        path = os.path.dirname(path)
    return path


def probe_disk(host: HostFiles) -> Value:
    """Return the size, free space and type of the data directory's file system."""
    space = measure_space(host.data_directory)
    path = nearest_existing(host.data_directory)
    mount = mount_containing(path, parse_mountinfo(host.read(MOUNTINFO)))
    return {
        "path": host.data_directory,
        "total_bytes": space.total_bytes,
        "free_bytes": space.free_bytes,
        "free_inodes": space.free_inodes,
        "read_only": space.read_only,
        "file_system": mount.type if mount else None,
        "source": unescape(mount.source) if mount else None,
        "mount_point": mount.point if mount else None,
        "rotational": _is_rotational_disk(host, space.device),
    }


def _is_rotational_disk(host: HostFiles, device: int) -> bool | None:
    base = f"/sys/dev/block/{os.major(device)}:{os.minor(device)}"
    # A partition has no queue of its own; its parent directory is the whole disk.
    for path in (f"{base}/queue/rotational", f"{base}/../queue/rotational"):
        text = host.read_optional(path)
        if text in ("0", "1"):
            return text == "1"
    return None


def probe_partitions(host: HostFiles) -> Value:
    """Return the local devices' file systems (network ones could hang). Deferred: imports psutil."""
    import psutil

    seen: dict[str, dict[str, Value]] = {}
    for partition in psutil.disk_partitions(all=False):
        if partition.device in seen:
            # A bind mount: the same file system under a second name.
            continue
        try:
            usage = psutil.disk_usage(partition.mountpoint)
        except OSError:
            # E.g. another user's FUSE mount, whose size is not readable.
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
