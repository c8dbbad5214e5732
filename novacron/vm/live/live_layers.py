"""The layers of disks that a running QEMU has open: put on and merged while its guest goes on.

A guest that has to stand still for a moment is marked in its directory, so that a node that died in
that moment lets it go on when it is back.
"""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Awaitable, Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

import trio

from novacron.vm.errors import VmError
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.qmp import QmpError
from novacron.vm.storage.qemu_img import Progress

JOB = "merge"
LOOK = 0.05
"""Seconds between two looks at what QEMU is doing."""
SLOW = 60.0
"""Seconds that QEMU may do nothing during a command that waits for a disk."""
MARK = "held"


# --- Standing still ----------------------------------------------------------------------------------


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
    for job in await guest.execute("query-jobs"):
        if job["id"] == JOB:
            await _end_job(guest)
    mark = guest.directory / MARK
    if await trio.to_thread.run_sync(mark.exists):
        await guest.execute("cont", within=SLOW)
        await trio.to_thread.run_sync(lambda: mark.unlink(missing_ok=True))
    elif (await guest.execute("query-status"))["status"] == "postmigrate":
        # Once QEMU has saved a memory it gives the disks up, until the guest goes on. One that its
        # operator paused does so for the moment that this takes.
        await guest.execute("cont", within=SLOW)
        await guest.execute("stop", within=SLOW)


# --- Layers ------------------------------------------------------------------------------------------


class OpenFiles:
    """The disk files that a QEMU has open."""

    def __init__(self, nodes: Iterable[Mapping[str, Any]] = ()) -> None:
        self._nodes = {
            os.path.normpath(_path(node["file"])): str(node["node-name"])
            for node in nodes
            if node["drv"] not in ("file", "host_device")
        }

    def node(self, path: Path) -> str | None:
        """QEMU's node name for the file; None: it is not open."""
        return self._nodes.get(os.path.normpath(path))


async def open_files(guest: Guest) -> OpenFiles:
    return OpenFiles(await guest.execute("query-named-block-nodes", {"flat": True}))


def _path(name: str) -> str:
    """The path in a file name that QEMU may give with all its options."""
    while name.startswith("json:"):
        options = json.loads(name[5:])
        file = options.get("file", options)
        name = file if isinstance(file, str) else str(file.get("filename", ""))
    return name


async def put_on(guest: Guest, layers: Mapping[Path, Path]) -> None:
    """Have the guest write to new files from now on, all in one moment. *layers*: the file that is
    written now to the empty one that stands on it."""
    if not layers:
        return
    files = await open_files(guest)
    actions = [
        {
            "type": "blockdev-snapshot-sync",
            "data": {
                "node-name": files.node(lower),
                "snapshot-file": str(upper),
                # QEMU's own choice begins with a character that it refuses from others.
                "snapshot-node-name": f"layer-{os.urandom(8).hex()}",
                "format": "qcow2",
                "mode": "existing",
            },
        }
        for lower, upper in layers.items()
    ]
    await guest.execute("transaction", {"actions": actions}, within=SLOW)
    await guest.learn_disks()


async def pull_up(
    guest: Guest,
    upper: str,
    lower: str,
    lowest: str | None,
    name: str,
    progress: Progress | None,
) -> None:
    """Copy what the node *lower* holds into *upper*, which then stands on what *lower* stood on: the node
    *lowest*, by the *name* that its file gives it, or nothing."""
    arguments: dict[str, Any] = {"device": upper}
    if lowest is not None:
        arguments |= {"base-node": lowest, "backing-file": name}
    await _start_job(guest, "block-stream", arguments)
    await _wait_job(guest, "concluded", progress)
    await _end_job(guest)
    await _close(guest, lower)


async def push_down(
    guest: Guest,
    upper: str,
    lower: str,
    record: Callable[[], Awaitable[object]],
    progress: Progress | None,
) -> None:
    """Copy what the node *upper*, which the guest writes to, holds into *lower*, which it writes to
    then.

    It stands still while *record* says so durably: whatever dies in between, both files show the same.
    """
    await _start_job(guest, "block-commit", {"device": upper, "base-node": lower})
    await _wait_job(guest, "ready", progress)
    held = await hold(guest)
    if held:
        await guest.execute("stop", within=SLOW)
    await guest.execute("job-complete", {"id": JOB})
    await _wait_job(guest, "concluded", None)
    await _end_job(guest)
    await _close(guest, upper)
    await record()
    if held:
        await let_go(guest)
    await guest.learn_disks()


async def _close(guest: Guest, node: str) -> None:
    """Those that QEMU was told to open it does not close by itself, and they hold up what is below."""
    with contextlib.suppress(QmpError):
        await guest.execute("blockdev-del", {"node-name": node}, within=SLOW)


# --- Jobs ---------------------------------------------------------------------------------------------


async def _start_job(guest: Guest, command: str, arguments: Mapping[str, Any]) -> None:
    # Kept until it was looked at: else an error would be gone with it.
    await guest.execute(command, {"job-id": JOB, "auto-dismiss": False, **arguments}, within=SLOW)


async def _wait_job(guest: Guest, status: str, progress: Progress | None) -> None:
    """Raises VmError: it failed; says why."""
    while True:
        job = next(job for job in await guest.execute("query-jobs") if job["id"] == JOB)
        if "error" in job:
            await _end_job(guest)
            raise VmError(f"cannot merge layers of {guest.name}", why=job["error"])
        if job["status"] in (status, "concluded"):
            return
        if progress is not None and job["total-progress"]:
            progress(min(1.0, job["current-progress"] / job["total-progress"]))
        await trio.sleep(LOOK)


async def _end_job(guest: Guest) -> None:
    """Also one that is still at it."""
    while True:
        job = next((job for job in await guest.execute("query-jobs") if job["id"] == JOB), None)
        if job is None:
            return
        if job["status"] == "concluded":
            await guest.execute("job-dismiss", {"id": JOB})
            return
        if job["status"] in ("running", "ready", "paused", "standby"):
            with contextlib.suppress(VmError):
                await guest.execute("block-job-cancel", {"device": JOB, "force": True})
        await trio.sleep(LOOK)
