"""Where a disk can have an I/O thread: 2,000 pauses of a busy guest must lose no interrupt.

Its name keeps it out of the gate, because some tests expect faults of QEMU. When one of those fails,
``novacron/vm/qemu/io_threads.py`` can offer more. ``disk_pauses_kvm.py`` uses KVM.
"""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from guest import qemu10
from tests.ceph import Ceph
from tests.trials.disk_pauses import BusyQemu, Setup, busy_qemu, file_node, rbd_node
from tests.trials.kvm_lab import KvmLab

PAUSES = 2000


@pytest.fixture
def lab() -> KvmLab | None:
    return None


def setup_of(lab: KvmLab | None, version: int, *, io_thread: bool) -> Setup:
    is_10 = version == qemu10.MAJOR_VERSION
    if not is_10 and qemu10.major_version() != version:
        pytest.skip(f"this machine has no QEMU {version}")
    program = shutil.which(qemu10.PROGRAMS[0], path=qemu10.environment()["PATH"] if is_10 else None)
    assert program is not None
    return Setup(lab, program, io_thread)


def lost_in_all_pauses(qemu: BusyQemu) -> int:
    lost, pauses = qemu.count_losses(PAUSES)
    print(f"lost {lost} in {pauses} pauses")
    return lost


def test_qemu_10_loses_interrupts_of_a_file_in_an_io_thread(
    lab: KvmLab | None, tmp_path: Path
) -> None:
    setup = setup_of(lab, 10, io_thread=True)
    with busy_qemu(tmp_path, setup, file_node(tmp_path, "native")) as qemu:
        # On the lab's slow CPU the window is rarely hit, about once in so many pauses.
        assert any(lost_in_all_pauses(qemu) for _ in range(8))


def test_the_loss_needs_the_deferred_notification(lab: KvmLab | None, tmp_path: Path) -> None:
    """This filter only finishes each request in a bottom half, outside the batch of completions."""
    node = {"driver": "blkreplay", "image": file_node(tmp_path, "native")}
    with busy_qemu(tmp_path, setup_of(lab, 10, io_thread=True), node) as qemu:
        assert lost_in_all_pauses(qemu) == 0


@pytest.mark.parametrize(("version", "io_thread"), [(10, False), (7, False), (7, True)])
def test_a_file_loses_nothing(
    lab: KvmLab | None, tmp_path: Path, version: int, io_thread: bool
) -> None:
    setup = setup_of(lab, version, io_thread=io_thread)
    with busy_qemu(tmp_path, setup, file_node(tmp_path, "native")) as qemu:
        assert lost_in_all_pauses(qemu) == 0


def test_ceph_loses_nothing_in_an_io_thread(lab: KvmLab | None, tmp_path: Path, ceph: Ceph) -> None:
    with busy_qemu(tmp_path, setup_of(lab, 10, io_thread=True), rbd_node(ceph)) as qemu:
        assert lost_in_all_pauses(qemu) == 0


def disconnect_from_export(qemu: BusyQemu, times: int) -> None:
    qemu.execute("nbd-server-start", {"addr": {"type": "unix", "data": {"path": "nbd"}}})
    qemu.execute("block-export-add", {"type": "nbd", "id": "disk", "node-name": "disk"})
    for _ in range(times):
        export = f"nbd+unix:///disk?socket={qemu.folder / 'nbd'}"
        subprocess.run(["qemu-io", "-r", "-f", "raw", "-c", "read 0 64k", export], check=True)
        qemu.execute("query-status")


def test_qemu_7_aborts_when_an_nbd_client_leaves_an_io_thread(tmp_path: Path) -> None:
    setup = setup_of(None, 7, io_thread=True)
    with (
        pytest.raises((EOFError, ConnectionError, subprocess.CalledProcessError)),
        busy_qemu(tmp_path, setup, file_node(tmp_path, "threads")) as qemu,
    ):
        disconnect_from_export(qemu, 100)
    print(error := (tmp_path / "qemu.log").read_text())
    assert "nbd_blockdev_client_closed" in error


def test_qemu_10_outlasts_the_nbd_clients_of_an_io_thread(tmp_path: Path, ceph: Ceph) -> None:
    with busy_qemu(tmp_path, setup_of(None, 10, io_thread=True), rbd_node(ceph)) as qemu:
        disconnect_from_export(qemu, 100)
        assert qemu.count_losses(10)[0] == 0
