"""A loopback-only network namespace that keeps test guests off the network.

QEMU's user networking lets a guest reach whatever QEMU can, and distribution images contact time
servers and mirrors as soon as they boot.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import socket
import struct
import subprocess
import sys
from pathlib import Path

_CLONE_NEWUSER, _CLONE_NEWNET = 0x1000_0000, 0x4000_0000
_SIOCSIFFLAGS, _IFF_UP = 0x8914, 1


def isolate_network() -> bool:
    """Move this thread and its future children into a loopback-only network namespace.

    This is permanent, so fetch packages first. Warns and returns False if the kernel refuses.
    """
    # Tried in a child first: some systems grant a user namespace, but no privilege inside it.
    trial = subprocess.run([sys.executable, __file__], capture_output=True, text=True)
    try:
        if trial.returncode:
            raise OSError(trial.stderr.strip().rpartition("\n")[2])
        _enter_namespace()
    except OSError as error:
        print(
            f"Cannot create a network namespace ({error}): guests can reach this host's network",
            file=sys.stderr,
        )
        return False
    return True


def _enter_namespace() -> None:
    user, group = os.geteuid(), os.getegid()
    flags = _CLONE_NEWNET if user == 0 else _CLONE_NEWNET | _CLONE_NEWUSER
    if ctypes.CDLL(None, use_errno=True).unshare(flags):  # os.unshare needs Python 3.12
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    if user != 0:
        Path("/proc/self/setgroups").write_text("deny")
        Path("/proc/self/uid_map").write_text(f"{user} {user} 1")
        Path("/proc/self/gid_map").write_text(f"{group} {group} 1")
    with socket.socket() as any_socket:
        fcntl.ioctl(any_socket, _SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", _IFF_UP))


if __name__ == "__main__":
    _enter_namespace()
