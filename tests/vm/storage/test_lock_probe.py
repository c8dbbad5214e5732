"""The probe's locks are those that protect disks, and they end with their process."""

import fcntl
import subprocess
import sys

import pytest

from novacron.vm.storage import lock_probe, qcow2
from novacron.vm.storage.directory.check import compare
from novacron.vm.storage.lock_probe import ProbeFile, try_lock
from novacron.vm.storage.pool import Pool, ensure_writable_pool_directories, remove_leftovers

HOLDER = """
import sys
from pathlib import Path
from novacron.vm.storage.lock_probe import ProbeFile
from novacron.vm.storage.pool import Pool

file = ProbeFile(Pool("nfs", Path(sys.argv[1]), shared=True, node="a"), 1)
file.create_and_lock()
print(file.name, flush=True)
sys.stdin.read()
"""


@pytest.fixture
def pool(tmp_path):
    ensure_writable_pool_directories(pool := Pool("nfs", tmp_path, shared=True, node="a"))
    return pool


@pytest.fixture
def held(pool):
    file = ProbeFile(pool, 2)
    assert file.create_and_lock()
    yield file
    file.remove()


def test_the_probe_holds_the_lock_that_marks_a_disk_as_in_use(pool, held):
    assert qcow2.is_in_use(pool.incoming / held.name)
    assert [try_lock(held.name, slot, pool) for slot in (0, 1)] == ["refused", "refused"]
    held.unlock()
    assert try_lock(held.name, 1, pool) == "granted"
    assert not qcow2.is_in_use(pool.incoming / held.name)


def test_a_lock_that_refuses_but_cannot_be_seen_is_inconsistent(pool, held, monkeypatch):
    request = lock_probe._request

    def blind(file, command, *arguments):
        return fcntl.F_UNLCK if command == fcntl.F_OFD_GETLK else request(file, command, *arguments)

    monkeypatch.setattr(lock_probe, "_request", blind)
    assert try_lock(held.name, 0, pool) == "inconsistent"


def test_a_thread_that_starts_after_the_removal_creates_no_file(pool):
    file = ProbeFile(pool, 1)
    file.remove()
    file.create_and_lock()
    assert not list(pool.incoming.iterdir())


def test_a_killed_holder_leaves_no_lock_and_its_next_start_deletes_the_file(pool):
    command = [sys.executable, "-c", HOLDER, pool.path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        name = holder.stdout.readline().decode().strip()
        assert try_lock(name, 0, pool) == "refused"
        holder.kill()
    assert try_lock(name, 0, pool) == "granted"
    assert compare([], [], pool) == []
    remove_leftovers(pool)
    assert not list(pool.incoming.iterdir())
