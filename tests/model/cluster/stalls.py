"""Holds a node's task at one of its steps, so that a fault strikes during a task of half a second.

The model writes a step's number into the host's file. The node replaces it with the kind of the task
that has reached this step, and lets that task go on once the file is gone.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Any

import trio

from tests.model.plants import _replace

POLL_SECONDS = 0.05


def stall_file(directory: Path, host: str) -> Path:
    return directory / f"{host}.stall"


def _write(file: Path, text: str) -> None:
    new = file.with_suffix(".new")
    new.write_text(text)
    new.replace(file)


def ask_for_stall(file: Path, vm_id: str, step: int) -> None:
    _write(file, f"{vm_id} {step}")


def stalled_task(file: Path) -> str:
    """The kind of the task that waits, if one does."""
    return "" if " " in (text := file.read_text()) else text


def _count_step(file: Path, vm_id: str, kind: str) -> bool:
    """Return whether this is the step to stall at."""
    with suppress(FileNotFoundError):
        wanted, _, left = file.read_text().partition(" ")
        if wanted == vm_id:
            _write(file, f"{vm_id} {int(left) - 1}" if int(left) else kind)
            return not int(left)
    return False


def install(file: Path) -> None:
    """A task has a step before and after each time that it publishes its VM or confirms a copy."""
    from novacron.orchestration.vms.shared_volumes import SharedVolumes

    async def step(volumes: SharedVolumes, vm: Any) -> None:
        if (task := volumes._tasks.holder(vm.id)) and _count_step(file, vm.id, task.kind):
            while file.exists():
                await trio.sleep(POLL_SECONDS)

    def with_steps(method: Any) -> Any:
        async def call(volumes: SharedVolumes, vm: Any) -> None:
            await step(volumes, vm)
            await method(volumes, vm)
            await step(volumes, vm)

        return call

    for name in ("publish", "confirm_read"):
        _replace(SharedVolumes, name, with_steps(getattr(SharedVolumes, name)))
