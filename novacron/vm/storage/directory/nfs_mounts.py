"""Whether a host's mount of a shared directory fails the writes of a QEMU that has lost its locks."""

from __future__ import annotations

import contextlib
import re
from pathlib import Path
from typing import Final

from novacron.system.mountinfo import unescape
from novacron.vm.storage import mounts
from novacron.vm.storage.host_fence import LockMount

MOUNTSTATS: Final = Path("/proc/self/mountstats")
RECOVER_LOST_LOCKS: Final = Path("/sys/module/nfs/parameters/recover_lost_locks")
DEFAULT_LEASE_SECONDS: Final = 90.0
"""Of Linux's server, for a kernel that does not show the lease."""


def read_mount(directory: Path) -> LockMount:
    """Describe the mount that contains *directory*. Blocks."""
    mount = mounts.mount_of(directory)
    kind, options = (mount.type, mount.options) if mount else ("", ())
    if mount is None or kind != "nfs4":
        name = "NFS 3" if kind == "nfs" else kind or "an unknown file system"
        return LockMount(kind, f"it is {name} instead of NFS 4")
    relevant = [one for one in options if one.startswith(("vers=", "local_lock="))]
    source = " ".join([mount.source, *relevant])
    return LockMount(source, _why_no_fence(options), _lease_seconds(mount.point))


def _why_no_fence(options: tuple[str, ...]) -> str:
    for option in options:
        # QEMU's files would get delegations there, under which a lock can vanish unmarked.
        if option == "vers=4.0":
            return "it is NFS 4.0 instead of 4.1 or later"
        # A call would end at its timeout, with its request still on the way.
        if option in ("soft", "softerr"):
            return f"it is mounted with {option} instead of hard"
        if option in ("local_lock=all", "local_lock=posix"):
            return f"it is mounted with {option}"
    # The client would take QEMU's shared locks again beside the new QEMU's, and resend the write.
    if RECOVER_LOST_LOCKS.read_text().strip() != "N":
        return "the kernel's parameter nfs.recover_lost_locks is on"
    return ""


def _lease_seconds(point: str) -> float:
    with contextlib.suppress(OSError):
        for section in MOUNTSTATS.read_text(errors="surrogateescape").split("\ndevice "):
            where = re.search(r" mounted on (\S+) with fstype nfs4\b", section)
            lease = re.search(r"\blease_time=([1-9]\d*)", section)
            if where and lease and unescape(where[1]) == point:
                return float(lease[1])
    return DEFAULT_LEASE_SECONDS
