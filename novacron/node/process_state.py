"""``run/process.json``: reports the outcome of signals to the command that sent them."""

from __future__ import annotations

import contextlib
import json
from typing import Any

from novacron.component import JsonObject
from novacron.data_directory import DataDirectory
from novacron.durable import write_atomically
from novacron.pacing.timeouts import hang_timeout

FILE_NAME = "process.json"

_WRITE_TIMEOUT_SECONDS = hang_timeout(2.0)  # a hung disk must not delay signal handling


class ProcessState:
    """Writes ``run/process.json``, ignoring write errors."""

    def __init__(self, data: DataDirectory, boot_id: str) -> None:
        self._path = data.run / FILE_NAME
        self._state: JsonObject = {"boot_id": boot_id, "stopping": False, "reloads": 0}

    async def record_reload(self, outcome: JsonObject) -> None:
        """Publish the fields of a :class:`novacron.node.reload.Outcome`."""
        await self._write_state_file(reloads=self._state["reloads"] + 1, reload=outcome)

    async def record_stopping(self) -> None:
        """Record that the node is stopping, so that no command forces it with a second signal."""
        await self._write_state_file(stopping=True)

    def delete_file(self) -> None:
        """Delete ``run/process.json``, ignoring errors."""
        with contextlib.suppress(OSError):
            self._path.unlink()

    async def _write_state_file(self, **changes: Any) -> None:
        """Merge *changes* into the node process's state file in the run directory."""
        import trio

        self._state |= changes
        content = json.dumps(self._state).encode() + b"\n"
        with trio.move_on_after(_WRITE_TIMEOUT_SECONDS), contextlib.suppress(OSError):
            await trio.to_thread.run_sync(
                write_atomically, self._path, content, abandon_on_cancel=True
            )


def read_process_state(data: DataDirectory, boot_id: str) -> JsonObject:
    """Read ``run/process.json``; empty unless the boot *boot_id* wrote it."""
    try:
        found = json.loads((data.run / FILE_NAME).read_bytes())
        return found if found["boot_id"] == boot_id else {}
    except (OSError, ValueError, KeyError, TypeError):
        return {}
