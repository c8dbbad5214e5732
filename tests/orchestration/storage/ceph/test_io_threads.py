"""On QEMU 10, disks in Ceph have I/O threads, and a guest that writes all the time misses nothing."""

import pytest
import trio

from guest import qemu10
from guest.virtio_load import MEMORY_BYTES, build_kernel, open_console
from novacron.orchestration.backups.requests import AddBackupTarget
from novacron.orchestration.storage.ceph.requests import AddPool
from novacron.orchestration.storage.requests import AddDisk, DeleteSnapshot, RestoreSnapshot
from novacron.vm.errors import VmConflictError
from novacron.vm.live.disk_threads import has_thread
from novacron.vm.qemu.command_line import CONSOLE, CONSOLE_LOG
from tests.orchestration.backups.nodes import back_up, migrate
from tests.orchestration.disk_contents import move
from tests.orchestration.qemu_host import MIB, bring, create, do
from tests.orchestration.storage.ceph.test_pools import pair as pair
from tests.orchestration.storage.ceph.test_pools import snapshot
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository
from tests.vm_names import vm_named
from tests.waiting import wait_until


@pytest.fixture(autouse=True)
def _qemu_10(monkeypatch):
    monkeypatch.setenv("PATH", qemu10.environment()["PATH"])


async def assert_busy(parts, command="?"):
    """The guest has one request at a time, so one lost interrupt would end its progress."""
    directory = parts.hypervisor.directory(vm_named(parts.inventory, "db").id)

    def wait_for_progress():
        with open_console(
            directory / CONSOLE, directory / CONSOLE_LOG if command != "?" else None
        ) as guest:
            before = guest.ask(command).completed
            wait_until(lambda: guest.ask().completed > before + 2, "the guest's next requests")

    await trio.to_thread.run_sync(wait_for_progress)


async def threaded_disks(parts):
    vm = vm_named(parts.inventory, "db")
    return [disk.name for disk in vm.disks if await has_thread(parts.power.guest_of(vm), disk)]


async def test_a_busy_disk_keeps_its_thread_through_all_operations(
    pair, ceph, tmp_path, monkeypatch
):
    a, b = pair
    isolate_restic(tmp_path, monkeypatch)
    vault = str(quick_repository(tmp_path / "vault"))
    await a.backups.targets.add(AddBackupTarget(name="vault", location=vault, password=PASSWORD))
    await bring(a, "load", build_kernel(tmp_path))
    hardware = {"kernel": "load", "memory_bytes": MEMORY_BYTES, "disk_bytes": 8 * MIB}
    vm = await create(a, "db", pool="fast", io_threads=True, restart="no", **hardware)
    await assert_busy(a, "w 4096 1 1 8")
    assert (await a.vms.view(vm.id))["io_threads_warning"] == ""

    await do(a, a.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB))
    await snapshot(a, "first")
    await assert_busy(a)
    for _ in range(2):
        await back_up(a)
        await assert_busy(a)
    await migrate(a, "b")
    await assert_busy(b)
    await do(b, b.snapshots.restore, RestoreSnapshot(vm="db", snapshot="first"))
    await do(b, b.snapshots.delete, DeleteSnapshot(vm="db", snapshot="first"))
    await assert_busy(b)

    with pytest.raises(VmConflictError, match="--no-io-threads"):
        await move(b, "team")
    await do(b, b.disks.add, AddDisk(vm="db", name="file", size_bytes=MIB, pool="team"))
    assert await threaded_disks(b) == ["root", "data"]
    assert "for file: outside Ceph" in (await b.vms.view(vm.id))["io_threads_warning"]

    first = ceph.pool
    ceph.new_pool()
    ceph.allow(first, ceph.pool)
    await b.ceph.add(AddPool(**ceph.request("second")))
    await move(b, "second")
    await assert_busy(b)
    assert await threaded_disks(b) == ["root", "data"]
