"""Switches a running guest's disks to new overlays, and pauses it for a moment.

A guest that the node has paused is marked in its directory, so that a node that died meanwhile resumes it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence

import trio

from novacron.vm.errors import VmError
from novacron.vm.qemu.guest import Guest
from novacron.vm.storage.driver import OverlaySwitch

LOOK = 0.05
"""Seconds between two looks at what QEMU is doing."""
SLOW = 60.0
"""Seconds that QEMU may do nothing during a command that waits for a disk."""
MARK = "held"


# --- Pausing -----------------------------------------------------------------------------------------


async def hold(guest: Guest) -> bool:
    """Mark a guest that is about to stand still by the node's will. False: it stands still already, by
    its operator's."""
    if not (await guest.execute("query-status"))["running"]:
        return False
    await trio.to_thread.run_sync((guest.directory / MARK).touch)
    return True


async def let_go(guest: Guest) -> None:
    """End what a node that died, or failed, left under way; a guest that it held goes on. Its disks can
    be worked on then."""
    state = (await guest.execute("query-migrate")).get("status")
    if state in ("setup", "active", "device", "pre-switchover", "cancelling"):
        with contextlib.suppress(VmError):
            await guest.execute("migrate_cancel")
        while state not in ("cancelled", "completed", "failed"):
            await trio.sleep(LOOK)
            state = (await guest.execute("query-migrate")).get("status")
    # QEMU reports the migration's end a moment before it accepts `cont`.
    while (status := (await guest.execute("query-status"))["status"]) == "finish-migrate":  # noqa: ASYNC110
        await trio.sleep(LOOK / 25)
    mark = guest.directory / MARK
    if await trio.to_thread.run_sync(mark.exists):
        await guest.execute("cont", within=SLOW)
        await trio.to_thread.run_sync(lambda: mark.unlink(missing_ok=True))
    elif status == "postmigrate":
        await guest.reactivate_disks(SLOW)


# --- Overlays ----------------------------------------------------------------------------------------


async def put_on(guest: Guest, switches: Sequence[OverlaySwitch]) -> None:
    """Switch all disks of the guest to their new overlays in one moment."""
    if not switches:
        return
    actions = [
        await driver.switch_action(guest, current, overlay) for driver, current, overlay in switches
    ]
    await guest.execute("transaction", {"actions": actions}, within=SLOW)
    await guest.learn_disks()
