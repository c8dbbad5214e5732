"""The tasks that an outage cancels wait for a pool only in calls that change the VM's files."""

from __future__ import annotations

import tempfile
from pathlib import Path

import pytest
import trio

from novacron.orchestration.frame.requests import RestartVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.storage.requests import AddDisk, CloneVm, DeleteSnapshot, TakeSnapshot
from novacron.vm.cloud_init.seed import write_seed
from tests.orchestration.qemu_host import MIB, Host, create, do, ended, until, vm_directory
from tests.orchestration.replicas import write
from tests.orchestration.sharing import cluster_of
from tests.vm.hung_files import waited_calls
from tests.vm_names import id_of

pytestmark = pytest.mark.slow


async def back_up(parts, vm):
    async with parts.temporary_snapshots.reading(vm, "backup-1"):
        await parts.temporary_snapshots.create(vm, "backup-1", "test", "backup-1")
        await write(parts, "write -P 2 0 64k")


async def snapshot(parts, vm):
    await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="s", memory=False))
    await do(parts, parts.snapshots.delete, DeleteSnapshot(vm="db", snapshot="s"))


async def memory_snapshot(parts, vm):
    await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="s"))


async def add_disk(parts, vm):
    await do(parts, parts.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB))


async def clone(parts, vm):
    await do(parts, parts.clones.clone, CloneVm(vm="db", name="copy"))


async def restart(parts, vm):
    await do(parts, parts.commands.restart, RestartVm(vm="db", force=True))


async def write_seed_disk(parts, vm):
    await write_seed(parts.pools.get("local"), vm)


async def snapshot_with_passed_files(parts, vm):
    await parts.power.state(vm.id).guest.passed_files.allow(str(vm_directory(parts, vm)))
    await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="s", memory=False))


CREATION = {"move_into_place"}
MERGE = {"write_merged_marker", "remove_durably"}
WAITED = {
    back_up: CREATION | MERGE,
    snapshot: CREATION | MERGE,
    memory_snapshot: CREATION | {"open_unbuffered_file"},
    add_disk: CREATION | {"read_chain"},  # A hot-plug that has begun cannot be cancelled.
    clone: CREATION | MERGE,
    restart: set(),
    write_seed_disk: CREATION,
    snapshot_with_passed_files: CREATION,
}


@pytest.fixture
def host():
    """Outside the private directory of the tests, so that under root QEMU can be another user."""
    with tempfile.TemporaryDirectory() as root:
        host = Host(Path(root))
        yield host
        host.end()


@pytest.mark.parametrize("operation", WAITED)
async def test_a_task_waits_for_its_pool_only_to_change_the_files_of_a_vm(host, operation):
    async with host.running(user="nobody") as parts:
        vm = await create(parts, "db", firmware="uefi")
        await write(parts, "write -P 1 0 1M")
        with waited_calls(parts.pools.get("local").path) as found:
            await operation(parts, vm)
            await until(lambda: not parts.tasks.unfinished(), "the merge")
        assert found == WAITED[operation]


async def test_the_source_of_a_migration_never_waits_for_a_shared_pool(
    new_data_directory, tmp_path
):
    (mount := tmp_path / "mount").symlink_to(tmp_path / "team")
    own_mount = {"pools": {"team": str(mount)}}
    async with cluster_of("ab", new_data_directory, tmp_path, a=own_mount) as nodes:
        a = nodes[0].parts
        await create(a, "db", pool="team", firmware="uefi")
        with waited_calls(mount) as found:
            await ended(a, await a.migration.migrate(MigrateVm(vm="db", to="b"), "test"))
        assert found == set()


async def test_a_vm_is_shown_although_its_mount_hangs_unnoticed(host, monkeypatch):
    async def hang(*arguments):
        await trio.sleep_forever()

    monkeypatch.setattr("novacron.orchestration.vms.service.TIMEOUT_SECONDS", 0.01)
    async with host.running() as parts:
        await create(parts, "db", start=False)
        monkeypatch.setattr("novacron.vm.storage.files.used_bytes", hang)
        assert (await parts.vms.view(id_of(parts, "db")))["disks"][0]["used_bytes"] == 0
