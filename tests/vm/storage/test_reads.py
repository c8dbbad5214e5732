"""A cancelled read, or work on a temporary file, does not wait for a hung mount, but does wait for one that responds."""

import io
import os
import signal
import threading

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from novacron.files import hung_mounts
from novacron.vm.storage import files, nbd, whole_tables
from novacron.vm.storage.drivers import driver_for
from tests.vm.disk_files import ready_pools
from tests.vm.hung_files import hanging
from tests.waiting import DEADLINE, until

VM = "vm-1"
DISK = f"machines/{VM}/root.qcow2"
READS = {
    "backing_files": lambda driver: driver.backing_files(DISK),
    "bitmaps": lambda driver: driver.bitmaps(DISK),
    "committed_overlays": lambda driver: driver.committed_overlays(VM),
    "data_bytes": lambda driver: driver.data_bytes(DISK),
    "has_vm_directory": lambda driver: driver.has_vm_directory(VM),
    "info": lambda driver: driver.info(DISK),
    "list_vm_volumes": lambda driver: driver.list_vm_volumes(VM),
    "open_file": lambda driver: driver.open_file(DISK),
    "options_of": lambda driver: whole_tables.options_of(driver.pool.path_of(DISK)),
    "prepare": lambda driver: driver.prepare(DISK),
    "read_file": lambda driver: driver.read_file(DISK),
    "vms_using_image": lambda driver: driver.vms_using_image("images/base"),
}


@pytest.mark.parametrize("name", READS)
async def test_a_read_that_hangs_can_be_cancelled_and_takes_no_thread_of_the_node(
    data_directory, name
):
    driver = driver_for(await ready_pools(data_directory), "local")
    await driver.create_vm(VM)
    with hanging(driver.pool.vms / VM) as reached:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(READS[name], driver)
            await until(reached.is_set)
            nursery.cancel_scope.cancel()
        assert trio.to_thread.current_default_thread_limiter().borrowed_tokens == 0


@pytest.mark.parametrize("call", ["mkdir", "chmod", "open"])
async def test_a_new_file_that_hangs_before_its_rename_can_be_cancelled(
    data_directory, monkeypatch, call
):
    async def create():
        async with files.creating(pool, DISK) as path:
            await trio.Path(path).write_bytes(b"new")

    monkeypatch.setattr(files, "REMOVE_SECONDS", 0.01)
    pool = (await ready_pools(data_directory)).get("local")
    # The deletion of the temporary directory begins with lstat.
    with hanging(pool.incoming, [(os, call), (os, "lstat")]) as reached:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(create)
            await until(reached.is_set)
            nursery.cancel_scope.cancel()
        assert trio.to_thread.current_default_thread_limiter().borrowed_tokens == 0


async def test_a_cancelled_reader_does_not_wait_for_a_qemu_nbd_that_cannot_exit(
    data_directory, monkeypatch
):
    wait, processes = trio.Process.wait, []

    async def hang(process):
        processes.append(process)
        await trio.sleep(DEADLINE)
        raise AssertionError("the reader has waited for qemu-nbd")

    driver = driver_for(await ready_pools(data_directory), "local")
    await driver.create(DISK, 2**20)
    monkeypatch.setattr(nbd, "KILL_SECONDS", 0.01)
    with trio.CancelScope() as scope:
        async with driver.open_export(DISK):
            monkeypatch.setattr(trio.Process, "wait", hang)
            scope.cancel()
    assert await wait(processes[0]) == -signal.SIGKILL


async def test_a_cancelled_read_ends_before_its_caller_goes_on(monkeypatch):
    monkeypatch.setattr(hung_mounts, "GRACE_SECONDS", DEADLINE)
    began, may_end, order = threading.Event(), threading.Event(), []

    def read():
        began.set()
        may_end.wait(DEADLINE)
        order.append("read")

    async def call(scope):
        with scope:
            await hung_mounts.run_or_abandon(read)
        order.append("caller")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(call, scope := trio.CancelScope())
        await until(began.is_set)
        scope.cancel()
        await wait_all_tasks_blocked()
        may_end.set()
    assert (order, scope.cancelled_caught) == (["read", "caller"], True)


async def test_a_file_that_opens_after_the_cancellation_is_closed(monkeypatch):
    monkeypatch.setattr(hung_mounts, "GRACE_SECONDS", 0.01)
    began, may_open, file = threading.Event(), threading.Event(), io.BytesIO()

    def open_file():
        began.set()
        may_open.wait(DEADLINE)
        return file

    async with trio.open_nursery() as nursery:
        nursery.start_soon(hung_mounts.open_in_thread, open_file)
        await until(began.is_set)
        nursery.cancel_scope.cancel()
    assert not file.closed
    may_open.set()
    await until(lambda: file.closed)


async def test_a_close_that_hangs_holds_up_neither_the_node_nor_a_cancelled_task(autojump_clock):
    began, may_close = threading.Event(), threading.Event()

    class HungFile(io.BytesIO):
        def close(self):
            began.set()
            may_close.wait(DEADLINE)
            super().close()

    (threads := trio.to_thread.current_default_thread_limiter()).total_tokens = 1
    await threads.acquire_on_behalf_of("another hung call")
    with trio.CancelScope() as scope:
        async with hung_mounts.closing_in_thread(file := HungFile()):
            scope.cancel()
    assert began.wait(DEADLINE)
    assert not file.closed
    may_close.set()
