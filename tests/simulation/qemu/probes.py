"""What the fake QEMU says about itself and its CPU, and the short programs that ask for that."""

from __future__ import annotations

import json
import os

from novacron.vm.qemu.command_line import CPU_MODEL
from tests.simulation.qemu.program import Program

VERSION = {"major": 7, "minor": 2, "micro": 0}
OUTPUTS = {
    ("-version",): "QEMU emulator version {major}.{minor}.{micro}\n".format(**VERSION),
    ("-machine", "help"): (
        "pc  Standard PC (alias of pc-i440fx-7.2)\npc-i440fx-7.2  Standard PC\n"
    ),
    ("-cpu", "help"): f"Available CPUs:\nx86 {CPU_MODEL}\n",
}
"""By the arguments."""
CPU_PROPERTIES = {"vendor": "GenuineIntel", "unavailable-features": [], "filtered-features": []}
CPU_EXPANSION = {"model": {"name": "base", "props": {"aes": True, "sse4.2": True}}}


class AioProbe(Program):
    """The simulated hosts have no native AIO."""

    async def run(self):
        self.print("io_setup: Function not implemented")
        self.exit(1)


class CpuProbe(Program):
    """A QEMU without a guest. Its commands already wait in the socket that it has been passed."""

    async def run(self):
        await self.scheduler.sleep(self.random.uniform(0.01, 0.1))
        socket = self.descriptors[1]
        for command in map(json.loads, os.read(socket, 65536).splitlines()):
            if command["execute"] == "query-cpu-model-expansion":
                result = CPU_EXPANSION
            elif command["execute"] == "qom-get":
                result = CPU_PROPERTIES[command["arguments"]["property"]]
            else:
                continue
            os.write(socket, json.dumps({"return": result, "id": command["id"]}).encode() + b"\n")
        self.exit(0)
