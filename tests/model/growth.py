"""The vCPUs and memory that a QEMU really has, and marks in its DIMMs like that in its main RAM."""

from __future__ import annotations

import json
import os
import re
from contextlib import closing
from pathlib import Path
from typing import Any

from novacron.units import MIB
from novacron.vm.qemu import run_records
from tests.model.guest_writes import Monitor
from tests.model.model import Running, Size

_MARK_OFFSET = 100 * MIB


def _ask(monitor: Monitor, command: str) -> str:
    monitor.type(f"{command}\n")
    return monitor.answer().decode()


def _mark_addresses(monitor: Monitor) -> list[int]:
    dimms = re.findall(r"addr: (0x[0-9a-f]+)", _ask(monitor, "info memory-devices"))
    places = (_ask(monitor, f"gpa2hva {address}").split()[-1] for address in dimms)
    return [int(place, 16) + _MARK_OFFSET for place in places]


def write_dimm_marks(view: Any, mark: int) -> None:
    with (
        closing(Monitor(view["sockets"]["monitor"])) as monitor,
        open(f"/proc/{view['pid']}/mem", "r+b", buffering=0) as memory,
    ):
        for address in _mark_addresses(monitor):
            os.pwrite(memory.fileno(), mark.to_bytes(4), address)


def read_running(view: Any) -> Running:
    """Ask QEMU, and check that the node has recorded and shows the same."""
    socket = Path(view["sockets"]["monitor"])
    with (
        closing(Monitor(str(socket))) as monitor,
        open(f"/proc/{view['pid']}/mem", "rb", buffering=0) as memory,
    ):
        cpus = _ask(monitor, "info cpus").count("CPU #")
        sizes = re.findall(r"memory: (\d+)", _ask(monitor, "info memory_size_summary"))
        marks = [os.pread(memory.fileno(), 4, address) for address in _mark_addresses(monitor)]
    real = cpus, sum(map(int, sizes)) // MIB * MIB
    size = Size.of(json.loads(run_records.path_of(socket.parent, "hardware.json").read_bytes()))
    shown = tuple(view.get(f"running_{key}", view[key]) for key in ("cpus", "memory_bytes"))
    assert real == size[:2] == shown, f"{view['name']} has {real}, records {size}, shows {shown}"
    return Running(size, tuple(map(int.from_bytes, marks)))
