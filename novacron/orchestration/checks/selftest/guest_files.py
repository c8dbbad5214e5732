"""Finds the test's guest on this host. The other hosts fetch it as they do any image."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import trio

from novacron.vm.errors import VmUnavailableError
from novacron.vm.packaged_guests import BUILD_DIRECTORY, find_directory

PACKAGE: Final = "novacron-test-guest"
DIRECTORIES = (BUILD_DIRECTORY, Path("/usr/share/novacron/test-guest"))
INSTALL_REMEDY: Final = (
    f"install the package {PACKAGE} of this release on this host; in a clone, run `python -m guest`"
)


async def find_guest() -> trio.Path:
    """Return the directory with the kernel and the initrd. Raises VmUnavailableError."""
    if directory := await find_directory(DIRECTORIES):
        return directory
    raise VmUnavailableError(
        "the guest of the cluster test is not installed",
        why=f"there is no kernel and initrd in {DIRECTORIES[-1]}",
        remedy=INSTALL_REMEDY,
    )
