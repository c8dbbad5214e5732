"""Has the launcher start a QEMU, and deals with what an earlier attempt has left under its id."""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Awaitable, Callable

import trio

from novacron.pacing import stalls
from novacron.pacing.timeouts import hang_timeout
from novacron.vm.errors import VmConflictError, VmError, VmNotFoundError, VmUnresponsiveError
from novacron.vm.qemu.launcher import Child, Launch, Launcher

REAP_TIMEOUT_SECONDS = hang_timeout(30.0)

Deadline = Callable[[], Awaitable[float | None]]
"""Asked just before a launch for QEMU's deadline: see :meth:`Launcher.set_watchdog`."""


async def check_not_ending(launcher: Launcher, id: str, name: str) -> None:
    """Raise VmConflictError while the VM's former QEMU waits for its storage before it is killed."""
    if await launcher.is_ending(id):
        raise VmConflictError(
            f"cannot start {name} yet",
            why="its former QEMU on this host is stopped, but still waits for a request to its storage",
            remedy="restore this host's access to the pool; that QEMU then ends by itself",
        )


async def launch_with_retry(launcher: Launcher, launch: Launch, deadline: Deadline | None) -> Child:
    """Start QEMU through the launcher; kill a stuck earlier launch and retry once."""

    async def with_deadline() -> Launch:
        return launch._replace(deadline=await deadline()) if deadline else launch

    first = await with_deadline()
    try:
        return await launcher.start(first)
    except VmUnresponsiveError:
        with contextlib.suppress(VmError):
            await kill_stuck_launch(launcher, launch.id)
        raise
    except VmConflictError:
        # Left by a start that was cancelled, or by an earlier run of the node.
        if not await kill_stuck_launch(launcher, launch.id):
            raise
    return await launcher.start(await with_deadline())


async def kill_stuck_launch(launcher: Launcher, id: str) -> bool:
    """Kill the VM's process if it has not yet executed QEMU; return whether there was one.

    The watchdog freezes it there if the lease expires during a start. Only the leases of
    running VMs are renewed, so it would block every later start.
    """
    for child in await launcher.children():
        if child.id == id and launcher.is_before_exec(child):
            await kill_and_wait(launcher, id)
            return True
    return False


async def kill_and_wait(launcher: Launcher, id: str) -> None:
    """Kill a QEMU, and wait until the launcher has reaped it and accepts its id again."""
    with contextlib.suppress(VmNotFoundError):
        await launcher.kill(id, signal.SIGKILL)
    with stalls.move_on_after(REAP_TIMEOUT_SECONDS):
        while any(  # noqa: ASYNC110 - no event for this
            child.id == id and not child.ended for child in await launcher.children()
        ):
            await trio.sleep(0.01)
