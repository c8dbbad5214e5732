"""Compares the processor features that a guest expects with those of this host."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Any

import trio

from novacron.vm.description import Hardware
from novacron.vm.errors import VmUnavailableError
from novacron.vm.qemu.command_line import CPU_MODEL
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.installation import Qemu

DEADLINE = 20.0
FIRST_PROCESSOR = "/machine/unattached/device[0]"
"""As every QEMU calls it that has a plain PC."""

Feature = tuple[str, int, int]
"""Register, leaf and bit of CPUID."""


async def missing_features(guest: Guest) -> set[Feature]:
    """The features of the guest's processor model that this host lacks."""
    processors = await guest.execute("query-cpus-fast")
    return _read(await guest.execute("qom-get", _asked(processors[0]["qom-path"])))


async def features_lacking_here(
    hardware: Hardware, qemu: Qemu, accelerator: str
) -> set[Feature] | None:
    """The same of a guest that is not here, asked of a QEMU that lives for a moment. None: it does not
    tell.

    Raises VmUnavailableError: this QEMU does not know the machine's type or its processor model.
    """
    asked = (
        {"execute": "qmp_capabilities"},
        {"execute": "qom-get", "arguments": _asked(FIRST_PROCESSOR), "id": "features"},
        {"execute": "quit"},
    )
    command = [qemu.path, "-S", "-nodefaults", "-no-user-config", "-display", "none", "-m", "16"]
    command += ["-machine", hardware.machine_type or qemu.machine_type, "-accel", accelerator]
    command += ["-cpu", hardware.cpu_model or CPU_MODEL, "-qmp", "stdio"]
    done = None
    with trio.move_on_after(DEADLINE):
        done = await trio.run_process(
            command,
            # It ends by the last word, also where this node is gone by then.
            stdin="\n".join(map(json.dumps, asked)).encode(),
            capture_stdout=True,
            capture_stderr=True,
            check=False,
        )
    if done is None:
        return None
    complaint = done.stderr.decode(errors="replace").strip()
    if "machine type" in complaint or "CPU model" in complaint:
        raise VmUnavailableError(
            f"QEMU {qemu.text} does not know this machine",
            why=complaint.splitlines()[0][:300],
            remedy="install the QEMU that the machine runs on now",
        )
    for line in done.stdout.splitlines():
        said = json.loads(line)
        if said.get("id") == "features" and "return" in said:
            return _read(said["return"])
    return None


def _asked(processor: str) -> dict[str, str]:
    return {"path": processor, "property": "filtered-features"}


def _read(leaves: Iterable[Mapping[str, Any]]) -> set[Feature]:
    return {
        (leaf["cpuid-register"], leaf["cpuid-input-eax"], bit)
        for leaf in leaves
        for bit in range(32)
        if leaf["features"] >> bit & 1
    }


def check_features(name: str, lacking: set[Feature]) -> None:
    """Raises VmUnavailableError: the guest may use what *lacking* names."""
    if lacking:
        named = ", ".join(
            f"CPUID {leaf:#x} {register} bit {bit}" for register, leaf, bit in sorted(lacking)[:5]
        )
        raise VmUnavailableError(
            f"the processors there lack what {name} may use",
            why=named,
            remedy="give it an older model with `novacron vm edit --cpu-model`, and restart it",
        )
