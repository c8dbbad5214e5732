"""Has the launcher start a QEMU, and deals with what an earlier attempt has left under its id."""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Awaitable, Callable

import trio

from novacron.pacing import clock, stalls
from novacron.pacing.timeouts import hang_timeout
from novacron.vm.errors import VmConflictError, VmError, VmNotFoundError, VmUnresponsiveError
from novacron.vm.qemu.launcher import Child, Launch, Launcher

REAP_TIMEOUT_SECONDS = hang_timeout(30.0)
FROZEN_POLL_SECONDS = 1.0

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
    """Start QEMU through the launcher, and repeat a launch that the watchdog has frozen.

    The repeats end with this node's lease, because *deadline* then raises.
    """
    is_first = True
    while True:
        attempt = launch._replace(deadline=await deadline()) if deadline else launch
        try:
            if (child := await _start_unless_frozen(launcher, attempt)) is not None:
                return child
            await kill_and_wait(launcher, launch.id)
        except VmUnresponsiveError:
            with contextlib.suppress(VmError):
                await kill_stuck_launch(launcher, launch.id)
            raise
        except VmConflictError:
            # Left by a start that was cancelled, or by an earlier run of the node.
            if not (is_first and await kill_stuck_launch(launcher, launch.id)):
                raise
        is_first = False


async def _start_unless_frozen(launcher: Launcher, launch: Launch) -> Child | None:
    """Return None if the deadline has passed before QEMU was executed, as after a stall of the node."""
    if launch.deadline is None:
        return await launcher.start(launch)

    async def give_up_once_frozen(deadline: float) -> None:
        while True:
            await trio.sleep(FROZEN_POLL_SECONDS)
            with contextlib.suppress(VmError):
                if deadline <= clock.boot() and await _is_before_exec(launcher, launch.id):
                    nursery.cancel_scope.cancel()

    child, failure = None, None
    async with trio.open_nursery() as nursery:
        nursery.start_soon(give_up_once_frozen, launch.deadline)
        try:
            child = await launcher.start(launch)
        except Exception as exc:
            failure = exc  # The nursery would wrap it in a group.
        nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure
    return child


async def _is_before_exec(launcher: Launcher, id: str) -> bool:
    return any(one.id == id and launcher.is_before_exec(one) for one in await launcher.children())


async def kill_stuck_launch(launcher: Launcher, id: str) -> bool:
    """Kill the VM's process if it has not yet executed QEMU; return whether there was one.

    The watchdog freezes it there if the lease expires during a start. Only the leases of
    running VMs are renewed, so it would block every later start.
    """
    if is_stuck := await _is_before_exec(launcher, id):
        await kill_and_wait(launcher, id)
    return is_stuck


async def kill_and_wait(launcher: Launcher, id: str) -> None:
    """Kill a QEMU, and wait until the launcher has reaped it and accepts its id again."""
    with contextlib.suppress(VmNotFoundError):
        await launcher.kill(id, signal.SIGKILL)
    with stalls.move_on_after(REAP_TIMEOUT_SECONDS):
        while any(  # noqa: ASYNC110 - no event for this
            child.id == id and not child.ended for child in await launcher.children()
        ):
            await trio.sleep(0.01)
