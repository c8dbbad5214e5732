"""The files by which a takeover reaches a former host that only the pool still connects. Blocking.

:mod:`novacron.vm.qemu.guards` says what that host's launcher does on seeing one.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from novacron.vm.storage.pool import revalidate


def notice_path(pool_root: Path, vm_id: str, generation: int) -> Path:
    return pool_root / "takeovers" / f"{vm_id}.{generation}"


def write(notice: Path) -> None:
    """The launcher runs as another user, whatever this node's umask. Raises OSError."""
    revalidate(notice.parent.parent)
    with contextlib.suppress(FileExistsError):
        notice.parent.mkdir()
    os.chmod(notice.parent, 0o755)
    revalidate(notice.parent)
    os.close(os.open(notice, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o644))


def remove_up_to(notice: Path) -> None:
    """Delete *notice* and those of the VM's earlier takeovers, but no later one. Raises OSError."""
    for path in notice.parent.glob(f"{notice.stem}.*"):
        if path.suffix[1:].isdecimal() and int(path.suffix[1:]) <= int(notice.suffix[1:]):
            path.unlink(missing_ok=True)
