"""Sends signals to a QEMU, through the launcher wherever that knows the process."""

from __future__ import annotations

import signal
from collections.abc import Awaitable, Callable

from novacron.vm.errors import VmError, VmUnresponsiveError
from novacron.vm.qemu.processes import Process, Processes


async def send_signal(
    processes: Processes,
    process: Process,
    number: int,
    through_launcher: Callable[[str, int], Awaitable[None]],
) -> None:
    """Signal *process* if it still runs.

    Only the launcher knows whether the process is guarded, and so must neither continue nor die yet.
    One that it does not know has outlived its own launcher, which no guarded process does.
    """
    if not processes.is_running(process.pid, process.started):
        return
    try:
        await through_launcher(process.vm_id, number)
    except VmUnresponsiveError:
        # The request waits in the launcher's socket. Until it is read, QEMU must not write.
        if number == signal.SIGKILL:
            processes.send_signal(process, signal.SIGSTOP)
    except VmError:
        processes.send_signal(process, number)
