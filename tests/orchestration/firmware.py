"""Firmware that halts at once, for the directories whose guests mostly have nothing to boot.

Under emulation, SeaBIOS spends a CPU second on finding that out, and OVMF many. A VM with a kernel
keeps its firmware. So do all VMs of a test that uses the fixture ``real_firmware``.
"""

import os
import tempfile
from pathlib import Path
from unittest.mock import patch

import pytest

from novacron.vm.qemu.installation import SECURE_BOOT_FILES, UEFI_FILES
from novacron.vm.qemu.launcher import Launcher

HALT = b"\xf4"
BIOS_BYTES = 256 * 1024


@pytest.fixture(scope="session")
def halting_rom():
    """Returns the path of a ROM of a given size. A migration needs the real one's."""
    # QEMU's user may be another, who cannot enter pytest's directories.
    with tempfile.TemporaryDirectory(prefix="novacron-test-") as directory:
        os.chmod(directory, 0o755)

        def path_of(size):
            if not (path := Path(directory, f"{size}.rom")).exists():
                path.write_bytes(HALT * size)
                path.chmod(0o644)
            return str(path)

        yield path_of


@pytest.fixture
def real_firmware():
    """For guests that run a boot sector, or whose firmware must read a disk."""


def _halting(launch, halting_rom):
    if "-uuid" not in launch.argv or "-kernel" in launch.argv:
        return launch
    for code, _ in (*UEFI_FILES, *SECURE_BOOT_FILES):
        if any(code in word for word in launch.argv):
            rom = halting_rom(os.path.getsize(code))
            argv = tuple(word.replace(code, rom) for word in launch.argv)
            break
    else:
        rom = halting_rom(BIOS_BYTES)
        argv = (*launch.argv, "-bios", rom)
    return launch._replace(argv=argv, read_only=(*launch.read_only, rom))


@pytest.fixture(autouse=True)
def halting_firmware(request):
    if "real_firmware" in request.fixturenames:
        yield
        return
    start, halting_rom = Launcher.start_with_output, request.getfixturevalue("halting_rom")

    async def start_halting(launcher, launch, log):
        return await start(launcher, _halting(launch, halting_rom), log)

    # Not the fixture monkeypatch, which a test may undo.
    with patch.object(Launcher, "start_with_output", start_halting):
        yield
