"""Keeps guests on the user network away from the host's loopback.

The launcher preloads a small library (``native/loopback_guard``) into QEMU, which then refuses to
connect or send to loopback, except to the host's resolver and the clients of published ports.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Final

from novacron.system import presence
from novacron.system.system_calls import memfd_create
from novacron.vm.errors import VmError
from novacron.vm.qemu.launcher import Launch, Launcher
from novacron.vm.spec import Hardware

LIBRARY: Final = Path(__file__).parents[1] / "novacron-loopback-guard.1.so"
MARKER: Final = "loopback-guarded"
"""The file that the library creates in QEMU's working directory."""
FIRST_LAUNCHER_VERSION: Final = 5


def is_wanted(hardware: Hardware) -> bool:
    """Return whether QEMU needs the guard; also without a user NIC, since one may be hot-plugged."""
    return not any(nic.kind == "user" and nic.host_loopback for nic in hardware.nics)


async def can_preload(launcher: Launcher) -> bool:
    """Return whether the running launcher is recent enough. Raises VmError."""
    version, _ = await launcher.hello()
    return version >= FIRST_LAUNCHER_VERSION


@contextlib.asynccontextmanager
async def guarded(launch: Launch, launcher: Launcher) -> AsyncIterator[Launch]:
    """Yield *launch* with the guard, or unchanged if this host has no means: see :func:`why_open`."""
    with opened_library() as library:
        usable = library is not None and (await can_preload(launcher) or await _upgrade(launcher))
        yield launch._replace(preload=library) if usable else launch


async def _upgrade(launcher: Launcher) -> bool:
    """Replace a launcher of an earlier release; return whether the new one can preload."""
    with contextlib.suppress(VmError):
        await launcher.ensure()
    return await can_preload(launcher)


@contextlib.contextmanager
def opened_library() -> Iterator[int | None]:
    """Yield a copy of the library in memory, since QEMU's user may be unable to read the original."""
    try:
        content = LIBRARY.read_bytes()
    except FileNotFoundError:
        yield None
        return
    with open(memfd_create("loopback-guard"), "wb") as file:
        file.write(content)
        file.flush()
        yield file.fileno()


def why_open(hardware: Hardware, directory: Path) -> str:
    """Return why the QEMU that runs in *directory* is not guarded as *hardware* asks; else empty."""
    asked = any(
        nic.kind == "user" and not (nic.host_loopback or nic.isolated) for nic in hardware.nics
    )
    if not asked or os.path.exists(directory / MARKER):
        return ""
    if not is_wanted(hardware):
        return "another NIC of the VM may reach it"
    if not presence.exists(LIBRARY):
        return f"{LIBRARY.name} is not installed; see `novacron doctor`"
    return "QEMU was started without the guard; restart the VM, or see `novacron doctor`"
