"""Runs a program that is killed when its parent dies: ``exec_child.py PARENT_PID PROGRAM ARG...``

``setpriv --pdeathsig`` also calls capset, which a hardened systemd unit forbids, and ``preexec_fn``
is unsafe with threads. This runs as a script and imports nothing of NovaCron.
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys

PR_SET_PDEATHSIG = 1


def exec_with_parent_death_signal(parent_pid: int, argv: list[str]) -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGTERM)) != 0:
        sys.exit(f"cannot set the parent-death signal: {os.strerror(ctypes.get_errno())}")
    if os.getppid() != parent_pid:
        sys.exit(f"the node exited before {argv[0]} was started")
    # Python ignores these, and the program would inherit that.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execv(argv[0], argv)
    except OSError as exc:
        sys.exit(f"cannot execute {argv[0]}: {exc.strerror}")


if __name__ == "__main__":
    exec_with_parent_death_signal(int(sys.argv[1]), sys.argv[2:])
