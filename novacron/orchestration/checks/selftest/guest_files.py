"""Finds the test's guest on this host. The other hosts fetch it as they do any image."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import trio

from novacron.system import presence
from novacron.vm.errors import VmUnavailableError

PACKAGE: Final = "novacron-test-guest"
DIRECTORIES = (
    Path(__file__).resolve().parents[4] / ".guest",
    Path("/usr/share/novacron/test-guest"),
)
"""That of a clone comes first, because it fits the clone's code."""
FILES: Final = ("kernel", "initrd")
INSTALL_REMEDY: Final = (
    f"install the package {PACKAGE} of this release on this host; in a clone, run `python -m guest`"
)


async def find_guest() -> trio.Path:
    """Return the directory that has :data:`FILES`. Raises VmUnavailableError."""
    for directory in map(trio.Path, DIRECTORIES):
        if all(
            [await trio.to_thread.run_sync(presence.is_file, directory / name) for name in FILES]
        ):
            return directory
    raise VmUnavailableError(
        "the guest of the cluster test is not installed",
        why=f"there is no kernel and initrd in {DIRECTORIES[-1]}",
        remedy=INSTALL_REMEDY,
    )
