"""The plugin of `make test-qemu10`, with which a test cannot pass on the machine's own QEMU."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any
from unittest.mock import patch

import pytest

from guest import qemu10
from novacron.vm.qemu import qmp


@cache
def _versions_in_path() -> dict[str, int | None]:
    return {program: qemu10.major_version(program) for program in qemu10.PROGRAMS}


@contextmanager
def greeted_versions() -> Iterator[set[int]]:
    """The major versions that running QEMUs state when a node of this process connects to them."""
    versions: set[int] = set()
    parse = qmp._parse_message

    def parse_and_note(line: bytes) -> Any:
        message = parse(line)
        # A test's stand-in for QEMU may state none.
        if version := message.get("QMP", {}).get("version"):
            versions.add(version["qemu"]["major"])
        return message

    with patch.object(qmp, "_parse_message", parse_and_note):
        yield versions


@contextmanager
def only_qemu_10() -> Iterator[None]:
    found = _versions_in_path()
    assert set(found.values()) == {qemu10.MAJOR_VERSION}, f"PATH has {found}: use make test-qemu10"
    with greeted_versions() as versions:
        yield
    assert versions <= {qemu10.MAJOR_VERSION}, f"the test ran VMs on QEMU {versions}"


@pytest.fixture(autouse=True)
def _only_qemu_10() -> Iterator[None]:
    with only_qemu_10():
        yield
