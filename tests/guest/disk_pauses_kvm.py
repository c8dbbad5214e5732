"""The pauses of ``disk_pauses.py``, under the KVM of the lab's kernel on an emulated AMD CPU.

Run it alone: it moves pytest into a network namespace for good.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from guest import qemu10
from guest.isolation import isolate_network
from tests.ceph import Ceph, ceph_cluster
from tests.guest.disk_pauses import (  # noqa: F401
    test_a_file_loses_nothing,
    test_ceph_loses_nothing_in_an_io_thread,
    test_qemu_10_loses_interrupts_of_a_file_in_an_io_thread,
    test_the_loss_needs_the_deferred_notification,
)
from tests.trials.kvm_lab import OUTSIDE, KvmLab, add_tap, kvm_lab

pytestmark = pytest.mark.root("creates a tap for the lab")


@pytest.fixture(scope="module")
def lab() -> Iterator[KvmLab]:
    qemu10.environment()  # It may have to be fetched.
    assert isolate_network()
    add_tap()
    with kvm_lab() as booted:
        yield booted


@pytest.fixture
def ceph(lab: KvmLab) -> Iterator[Ceph]:
    with ceph_cluster(OUTSIDE) as cluster:
        lab.copy(cluster.root, cluster.config, cluster.root / "keyring")
        yield cluster
