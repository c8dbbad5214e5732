"""A cancelled read does not wait for a hung mount, but does wait for one that responds."""

import io
import threading

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from novacron.files import reads
from novacron.vm.storage import whole_tables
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


async def test_a_cancelled_read_ends_before_its_caller_goes_on(monkeypatch):
    monkeypatch.setattr(reads, "GRACE_SECONDS", DEADLINE)
    began, may_end, order = threading.Event(), threading.Event(), []

    def read():
        began.set()
        may_end.wait(DEADLINE)
        order.append("read")

    async def call(scope):
        with scope:
            await reads.read_in_thread(read)
        order.append("caller")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(call, scope := trio.CancelScope())
        await until(began.is_set)
        scope.cancel()
        await wait_all_tasks_blocked()
        may_end.set()
    assert (order, scope.cancelled_caught) == (["read", "caller"], True)


async def test_a_file_that_opens_after_the_cancellation_is_closed(monkeypatch):
    monkeypatch.setattr(reads, "GRACE_SECONDS", 0.01)
    began, may_open, file = threading.Event(), threading.Event(), io.BytesIO()

    def open_file():
        began.set()
        may_open.wait(DEADLINE)
        return file

    async with trio.open_nursery() as nursery:
        nursery.start_soon(reads.open_in_thread, open_file)
        await until(began.is_set)
        nursery.cancel_scope.cancel()
    assert not file.closed
    may_open.set()
    await until(lambda: file.closed)
