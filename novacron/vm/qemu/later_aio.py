"""Notes the ``aio`` of the directories that a QEMU opens after its start. All functions block.

Only a QEMU with such a record may get another mode than ``aio=threads`` later. One that was started
for fail-over has none, because its command line must show whether the host's watchdog can fence it.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from novacron.durable import write_atomically
from novacron.vm.qemu import run_records
from novacron.vm.qemu.processes import Process

FILE: Final = "later-aio.json"


def save(run_directory: Path, process: Process, aio: Mapping[str, str]) -> None:
    record = {"process": [process.pid, process.started], "aio": aio}
    # Without the record, new files merely get the thread pool.
    with contextlib.suppress(OSError):
        write_atomically(run_records.own_path_of(run_directory, FILE), json.dumps(record).encode())


def load(run_directory: Path, process: Process) -> dict[str, str] | None:
    """Return the mode of each directory; None if *process* has no record."""
    with contextlib.suppress(OSError, ValueError):
        record = json.loads(run_records.own_path_of(run_directory, FILE).read_bytes())
        if record["process"] == [process.pid, process.started]:
            return dict(record["aio"])
    return None
