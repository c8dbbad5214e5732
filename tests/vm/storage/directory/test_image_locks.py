"""Whether a volume is locked, while a host that does not respond has been promised its file.

A lease on a local file holds up other openers as an NFS write delegation does: the kernel's server uses one.
"""

import contextlib
import fcntl
import signal

import pytest
import trio

from novacron.vm.storage.directory import image_locks
from novacron.vm.storage.pool_threads import MAX_VOLUME_THREADS
from tests.waiting import DEADLINE

NAME = "machines/vm/root.qcow2"


@pytest.fixture
def path(pools):
    path = pools.get("local").path_of(NAME)
    path.parent.mkdir()
    path.touch()
    return path


@contextlib.contextmanager
def delegated(path):
    with path.open("r+b") as file:
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # The recall, which nobody hears.
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        yield


async def test_a_file_counts_as_locked_until_its_delegation_ends(pools, driver, path, monkeypatch):
    shared = driver.pool._replace(shared=True)
    files = [path.with_stem(str(number)) for number in range(3)]
    with monkeypatch.context() as patch, contextlib.ExitStack() as dead_host:
        patch.setattr(image_locks, "RECALL_TIMEOUT_SECONDS", 0.2)
        for file in files:
            file.touch()
            dead_host.enter_context(delegated(file))
        for file in files * MAX_VOLUME_THREADS:
            assert await image_locks.is_locked(pools, shared, file)
        assert (await pools.refresh(driver.pool)).state == "available"
        assert await driver.exists(NAME)
    with trio.fail_after(DEADLINE):
        while await image_locks.is_locked(pools, shared, files[0]):
            await trio.sleep(0.01)
