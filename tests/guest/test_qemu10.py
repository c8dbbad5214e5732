"""Debian 13's QEMU works on this machine, and the tests notice any other."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from guest import qemu10
from novacron.vm.qemu import qmp
from tests.orchestration.qemu_host import Host, create, state
from tests.qemu_version import greeted_versions, only_qemu_10


@pytest.fixture(autouse=True)
def _first_in_path(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", qemu10.environment()["PATH"])


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    host = Host(tmp_path)
    yield host
    host.end()


async def test_a_node_runs_its_vm_on_qemu_10_with_the_libraries_of_debian_13(host: Host) -> None:
    with greeted_versions() as versions:
        async with host.running() as parts:
            await create(parts, "web")
            qemu = psutil.Process(state(parts, "web")["pid"])
            prefix = Path(qemu.exe()).parents[1]
            libraries = [Path(one.path) for one in qemu.memory_maps() if ".so." in one.path]
    assert versions == {10}
    assert {one.is_relative_to(prefix) for one in libraries} == {True}


def test_it_loads_the_module_for_ceph() -> None:
    usage = subprocess.check_output(["qemu-img", "--help"], text=True)
    assert "rbd" in usage.rpartition("Supported ")[2].split()


def test_a_test_fails_if_its_node_meets_another_qemu(monkeypatch: pytest.MonkeyPatch) -> None:
    # The plugin, if it watches this very test, must not see the greeting.
    monkeypatch.setattr(qmp, "_parse_message", json.loads)
    with pytest.raises(AssertionError, match=r"ran VMs on QEMU \{7\}"), only_qemu_10():
        qmp._parse_message(b'{"QMP": {"version": {"qemu": {"major": 7, "minor": 2}}}}')
