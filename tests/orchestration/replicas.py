"""Writing to the disks of the machine db as its guest would, and looking at its replica."""

from __future__ import annotations

import subprocess
import tempfile
import time
from pathlib import Path

from tests.orchestration.qemu_host import state, until
from tests.vm_names import vm_named
from tests.waiting import DEADLINE


async def write(parts, command, disk="root"):
    """A *command* of qemu-io, through the guest's device."""
    guest = parts.power.state(vm_named(parts.inventory, "db").id).guest
    for one in (command, "flush"):
        line = f'qemu-io -d device-{disk}/virtio-backend "{one}"'
        assert not await guest.execute(
            "human-monitor-command", {"command-line": line}, within=DEADLINE
        )


def content(path):
    with tempfile.TemporaryDirectory() as folder:
        raw = Path(folder) / "raw"
        subprocess.run(["qemu-img", "convert", "-U", "-f", "qcow2", path, raw], check=True)
        return raw.read_bytes()


async def hurry(parts):
    """Have the next round begin now, as after a task."""
    await parts.replication.pause_for_task(vm_named(parts.inventory, "db").id)


async def next_round(parts):
    """The replica as it is shown after a round that begins now."""
    await hurry(parts)
    now = time.time()
    try:
        await until(lambda: (state(parts, "db")["replica"]["copied_at"] or 0) >= now, "a round")
    except AssertionError as exc:
        exc.add_note(state(parts, "db")["replica"]["why"])
        raise
    return state(parts, "db")["replica"]
