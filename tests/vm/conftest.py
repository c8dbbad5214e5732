"""A launcher of a test's own, of which nothing is left when the test has ended."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from novacron.config.vm import VmSettings
from novacron.data_directory import DataDirectory
from novacron.vm.qemu import local_processes
from novacron.vm.qemu.launcher import Launcher
from tests.vm.launching import nothing_left


@pytest.fixture
def launcher_data(data_directory: DataDirectory) -> Iterator[DataDirectory]:
    with nothing_left(data_directory):
        yield data_directory


@pytest.fixture
def launcher(launcher_data: DataDirectory) -> Launcher:
    return Launcher(VmSettings(), launcher_data, local_processes)
