"""The pauses of ``tests/guest/disk_pauses.py``, under KVM on an emulated AMD CPU."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.ceph import Ceph, ceph_cluster
from tests.guest.disk_pauses import (  # noqa: F401
    test_a_file_loses_nothing,
    test_ceph_loses_nothing_in_an_io_thread,
    test_qemu_10_loses_interrupts_of_a_file_in_an_io_thread,
    test_the_loss_needs_the_deferred_notification,
)


@pytest.fixture
def accelerator() -> str:
    subprocess.run(["modprobe", "kvm-amd"], check=True)
    return "kvm"


@pytest.fixture
def ceph(monkeypatch: pytest.MonkeyPatch) -> Iterator[Ceph]:
    # BlueStore needs direct I/O, which this kernel's tmpfs lacks.
    monkeypatch.setenv("CEPH_ARGS", "--osd-objectstore=memstore")
    with ceph_cluster() as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def _disks_with_direct_io(tmp_path: Path) -> Iterator[None]:
    """Put an ext4 on a loop device under the test's directory."""
    subprocess.run(["modprobe", "--all", "loop", "ext4", "crc32c_generic"], check=True)
    image = tmp_path.with_suffix(".ext4")
    subprocess.run(["mkfs.ext4", "-q", image, "32M"], check=True)
    subprocess.run(["mount", "-o", "loop", image, tmp_path], check=True)
    yield
    subprocess.run(["umount", "--lazy", tmp_path], check=True)
