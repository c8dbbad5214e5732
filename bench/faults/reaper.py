"""``python -m bench.faults.reaper COMMAND…``: run a command, and wait for all its descendants.

The kernel charges a process for the children that it waits for. QEMU and etcd outlive a killed node,
so without this their CPU time would go to process 1.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import sys

_PR_SET_CHILD_SUBREAPER = 36


def main(command: list[str]) -> int:
    if ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        raise OSError(ctypes.get_errno(), "cannot adopt orphans")
    child, status = os.posix_spawnp(command[0], command, os.environ), 0
    signal.signal(signal.SIGTERM, lambda number, frame: os.kill(child, number))
    with contextlib.suppress(ChildProcessError):
        while True:
            pid, its_status = os.wait()
            if pid == child:
                status = its_status
                signal.signal(signal.SIGTERM, signal.SIG_DFL)
    return int(status != 0)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
