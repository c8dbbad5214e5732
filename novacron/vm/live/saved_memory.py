"""The memory of a running guest, saved to a file and taken up again."""

from __future__ import annotations

import errno
import os
from collections.abc import Awaitable, Callable

import trio

from novacron.record import Record
from novacron.vm.errors import VmCapacityError, VmError, VmUnavailableError
from novacron.vm.live import memory_file
from novacron.vm.live.live_layers import LOOK, SLOW, hold, let_go
from novacron.vm.live.migration import STALL_SECONDS
from novacron.vm.qemu.guest import Guest
from novacron.vm.storage.driver import PoolDriver
from novacron.vm.storage.qemu_img import Progress

NAME = "memory"
PAUSE = 50
"""Milliseconds that the guest may stand still for the last of its memory, as far as QEMU can tell."""
ROUNDS = 4
"""Times that QEMU goes over the memory while the guest writes to it, before it has to stand still."""
PAUSE_LOOK = 0.002


class Saved(Record):
    bytes: int
    paused_seconds: float


async def save(
    guest: Guest,
    driver: PoolDriver,
    name: str,
    between: Callable[[], Awaitable[None]],
    progress: Progress | None,
) -> Saved:
    """Save the guest's memory to the new volume *name*. It keeps running, and is paused only for
    what it wrote last and for *between*, which sees its disks as its memory does.

    Where this fails or is cut off, :func:`let_go` sees to the guest.

    Raises:
      VmCapacityError: the disk is full.
      VmError: QEMU cannot; says why.
    """
    await guest.freezer.check_thawed()
    held = await hold(guest)
    with await driver.open_file(name, create=True) as file:
        async with memory_file.copying(guest, NAME, memory_file.to_file, file) as copy:
            try:
                await _set(guest, stop_between=True)
                await guest.execute("migrate", {"uri": f"fd:{NAME}"})
                await _until(guest, "pre-switchover", held, progress)
                await between()
                await guest.execute("migrate-continue", {"state": "pre-switchover"}, within=SLOW)
                await _until(guest, "completed", False, None)
            except VmError:
                # QEMU knows only that its socket was closed.
                _check_written(guest, copy.error)
                raise
            await let_go(guest)
            paused = trio.current_time() - guest.stopped_at if held else 0.0
            await _set(guest, stop_between=False)
            await copy.done.wait()
            _check_written(guest, copy.error)
        return Saved(os.fstat(file.fileno()).st_size, paused)


def _check_written(guest: Guest, error: OSError | None) -> None:
    if error is not None:
        full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        raise (VmCapacityError if full else VmError)(
            f"cannot save the memory of {guest.name}",
            why=error.strerror or str(error),
            remedy="free space in its pool" if full else "check the disk of its pool",
        ) from error


async def _set(guest: Guest, *, stop_between: bool) -> None:
    capability = {"capability": "pause-before-switchover", "state": stop_between}
    await guest.execute("migrate-set-capabilities", {"capabilities": [capability]})
    # The default bandwidth, 128 MiB/s, is meant for a network that others use.
    speed = {"max-bandwidth": 2**40, "downtime-limit": PAUSE}
    await guest.execute("migrate-set-parameters", speed)


async def _until(guest: Guest, status: str, running: bool, progress: Progress | None) -> None:
    while True:
        found = await guest.execute("query-migrate", within=STALL_SECONDS)
        memory = found.get("ram", {})
        if found["status"] == status:
            return
        if found["status"] in ("failed", "cancelled", "completed"):
            why = found.get("error-desc", found["status"])
            raise VmError(f"cannot save the memory of {guest.name}", why=why)
        if running and memory.get("dirty-sync-count", 0) > ROUNDS:
            # It writes faster than the disk does.
            await guest.execute("stop", within=SLOW)
            running = False
        if progress is not None and memory.get("total"):
            progress(1 - memory["remaining"] / memory["total"])
        await trio.sleep(LOOK if running and memory.get("dirty-sync-count", 0) < 2 else PAUSE_LOOK)


async def load(guest: Guest, driver: PoolDriver, name: str, failure: Callable[[], str]) -> None:
    """Give a QEMU that waits for it the memory in the volume *name*, and resume the guest.

    Raises VmUnavailableError: QEMU cannot use it and has ended. *failure* tells what it said.
    """
    copy = None
    try:
        with await driver.open_file(name) as file:
            async with memory_file.copying(guest, NAME, memory_file.from_file, file) as copy:
                await guest.execute("migrate-incoming", {"uri": f"fd:{NAME}"})
                await _until_loaded(guest)
        await guest.execute("cont", within=SLOW)
    except VmError as exc:
        with trio.move_on_after(1):
            await guest.settled.wait()
        if copy is not None and copy.error is not None:
            raise VmUnavailableError(
                f"cannot read the saved memory of {guest.name}",
                why=f"{name}: {copy.error.strerror}",
                remedy="check the disk of its pool",
            ) from exc
        if guest.ended.is_set():
            raise _useless(guest, await trio.to_thread.run_sync(failure)) from exc
        raise


async def _until_loaded(guest: Guest) -> None:
    while True:
        found = await guest.execute("query-migrate", within=STALL_SECONDS)
        if found.get("status") == "completed":
            return
        if found.get("status") == "failed":
            raise _useless(guest, found.get("error-desc", ""))
        await trio.sleep(LOOK / 5)


def _useless(guest: Guest, why: str) -> VmUnavailableError:
    return VmUnavailableError(
        f"QEMU cannot take up the saved memory of {guest.name}",
        why=why,
        remedy="another QEMU or processor may have saved it; its disks are whole: "
        f"novacron vm clone {guest.name} NAME --snapshot SNAPSHOT",
    )
