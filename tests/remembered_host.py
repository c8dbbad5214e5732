"""Lets the nodes of one process share what each would find out about the machine at its boot."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from unittest.mock import patch

import pytest
import trio

from novacron.orchestration.checks.doctor import versions
from novacron.vm.qemu import installation, local_processes
from novacron.vm.qemu.processes import Processes

_QEMU = shutil.which(installation.PROGRAM)
_PACKAGE = versions.PACKAGE_DIRECTORY
_capture, _fingerprint = installation._capture_qemu_output, versions.code_fingerprint
_printed: dict[tuple[str, ...], str] = {}


async def _capture_once(processes: Processes, path: str, *arguments: str) -> str:
    if processes is not local_processes or path != _QEMU:
        return await _capture(processes, path, *arguments)
    await trio.lowlevel.checkpoint()
    if arguments not in _printed:
        _printed[arguments] = await _capture(processes, path, *arguments)
    return _printed[arguments]


@cache
def _package_fingerprint() -> str:
    return _fingerprint(_PACKAGE)


def _fingerprint_once(directory: Path) -> str:
    return _package_fingerprint() if directory == _PACKAGE else _fingerprint(directory)


@pytest.fixture(autouse=True)
def remembered_host() -> Iterator[None]:
    """A QEMU or a package that a test brings itself is examined each time."""
    with (
        patch.object(installation, "_capture_qemu_output", _capture_once),
        patch.object(versions, "code_fingerprint", _fingerprint_once),
    ):
        yield
