"""Whether a volume is locked, while a host that does not respond has been promised its file.

A lease on a local file holds up other openers as an NFS delegation does: the kernel's server uses one.
"""

import contextlib
import fcntl
import signal

import pytest

from novacron.vm.storage import qcow2
from novacron.vm.storage.directory import image_locks

NAME = "machines/vm/root.qcow2"


@pytest.fixture
def path(pools):
    path = pools.get("local").path_of(NAME)
    path.parent.mkdir()
    path.touch()
    return path


@contextlib.contextmanager
def delegated(path):
    with path.open("rb") as file:
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # The recall, which nobody hears.
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        yield


async def test_a_file_counts_as_locked_until_its_delegation_ends(pools, driver, path, monkeypatch):
    with monkeypatch.context() as patch, delegated(path):
        patch.setattr(image_locks, "RECALL_TIMEOUT_SECONDS", 0.05)
        for _ in range(4):  # Each leaves a thread waiting, as the VMs of a dead host do.
            assert await driver.is_volume_locked(NAME)
        assert (await pools.refresh(driver.pool)).state == "available"
        assert await driver.exists(NAME)
    assert not await driver.is_volume_locked(NAME)


def test_the_lock_on_a_file_that_the_node_may_only_read_is_seen(path, monkeypatch):
    def open_only_for_reading(name, mode):
        if "+" in mode:
            raise PermissionError(13, "Permission denied")
        return open(name, mode)

    monkeypatch.setattr(qcow2, "open", open_only_for_reading, raising=False)
    with path.open("rb") as qemu:
        assert not qcow2.is_in_use(path)
        request = qcow2.LOCK_REQUEST.pack(fcntl.F_RDLCK, 0, qcow2.QEMU_LOCK_BYTES[0], 1, 0)
        fcntl.fcntl(qemu, fcntl.F_OFD_SETLK, request)
        assert qcow2.is_in_use(path)
