"""Sends signals to a QEMU, through the launcher wherever that knows the process."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Awaitable, Callable

from novacron.system.system_calls import pidfd_open, pidfd_send_signal
from novacron.vm.errors import VmError, VmUnresponsiveError
from novacron.vm.qemu.processes import Process, is_running


async def send_signal(
    process: Process, number: int, through_launcher: Callable[[str, int], Awaitable[None]]
) -> None:
    """Signal *process* if it still runs.

    Only the launcher knows whether the process is guarded, and so must neither continue nor die yet.
    One that it does not know has outlived its own launcher, which no guarded process does.
    """
    if not is_running(process.pid, process.started):
        return
    try:
        await through_launcher(process.vm_id, number)
    except VmUnresponsiveError:
        # The request waits in the launcher's socket. Until it is read, QEMU must not write.
        if number == signal.SIGKILL:
            _send_directly(process, signal.SIGSTOP)
    except VmError:
        _send_directly(process, number)


def _send_directly(process: Process, number: int) -> None:
    with contextlib.suppress(ProcessLookupError, PermissionError):
        descriptor = pidfd_open(process.pid)
        try:
            # Checked while the pidfd is open, so that a reused pid is never signalled.
            if is_running(process.pid, process.started):
                pidfd_send_signal(descriptor, number)
        finally:
            os.close(descriptor)
