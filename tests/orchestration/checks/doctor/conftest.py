"""Real launchers, QEMU and pools for the checks."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from novacron.config.vm import VmSettings
from novacron.data_directory import DataDirectory
from novacron.vm.qemu import local_processes
from novacron.vm.qemu.launcher import Launcher
from tests.vm.launching import nothing_left


@pytest.fixture
def data() -> Iterator[DataDirectory]:
    """Unlike pytest's directories, one that QEMU's user can reach: under root that is another user."""
    data = DataDirectory(Path(tempfile.mkdtemp(prefix="novacron-test-")))
    try:
        with nothing_left(data):
            yield data
    finally:
        shutil.rmtree(data.root)


@pytest.fixture
def launcher(data: DataDirectory) -> Launcher:
    return Launcher(VmSettings(), data, local_processes)


@pytest.fixture
def no_launcher(data: DataDirectory) -> Launcher:
    """The client of a launcher service that is not running."""
    return Launcher(
        VmSettings(launcher=str(data.root / "absent" / "socket")), data, local_processes
    )
