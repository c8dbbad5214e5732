"""Whatever the configurations say, a migration copies a pool's files exactly if the nodes do not share it."""

import shutil

import pytest

from novacron.orchestration.frame.requests import DeleteVm, StopVm
from novacron.orchestration.migration import (
    incoming,
    messages,
)
from novacron.orchestration.migration.offer import Offer
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.storage.requests import AddDisk, RemoveDisk
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.spec import Vm
from novacron.vm.storage import transfer
from novacron.vm.storage.drivers import driver_for
from tests.orchestration.firmware import halting_firmware as halting_firmware
from tests.orchestration.migration.test_migrations import move, nothing_is_left, runs
from tests.orchestration.qemu_host import MIB, create, ended, failure, until
from tests.vm_names import vm_named


def mount(host, name, directory, *, declared):
    directory.mkdir(exist_ok=True)
    host.vm |= {"pools": {name: str(directory)}, "shared_pools": (name,) if declared else ()}


def inodes(directory):
    found = {path.name: path.stat().st_ino for path in directory.glob("machines/*/*")}
    assert found
    return found


def without_probes(host):
    """Like earlier releases, it goes by the names in vm.shared_pools."""
    del host.peers.methods["pool.probe"]
    serve = host.peers.methods["vm.offer"]
    host.peers.register_handler(
        "vm.offer", lambda node, body: serve(node, body | {"same_storage": None})
    )


@pytest.mark.parametrize(("name", "declared"), [("team", True), ("nfs", False)])
async def test_files_stay_in_a_pool_that_is_not_declared_on_both(hosts, tmp_path, name, declared):
    mount(hosts[0], "team", tmp_path, declared=declared)
    mount(hosts[1], name, tmp_path, declared=False)
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web", pool="team")
        before = inodes(tmp_path)
        await move(a, "b")
        assert inodes(tmp_path) == before
        assert vm_named(b.inventory, "web").disks[0].pool == name
        assert await runs(b)


@pytest.mark.parametrize("same_storage", [True, False])
async def test_a_node_does_not_adopt_the_trash_of_another(hosts, tmp_path, same_storage):
    mount(hosts[0], "team", tmp_path / "a", declared=True)
    mount(hosts[1], "team", tmp_path / ("a" if same_storage else "b"), declared=False)
    async with hosts[0].running() as a, hosts[1].running() as b:
        vm = await create(a, "web", pool="team", start=False)
        await a.trash_store.add_vm(vm, "rollback")
        if not same_storage:
            shutil.copytree(tmp_path / "a/trash", tmp_path / "b/trash", dirs_exist_ok=True)
        await b.trash_store.adopt_unrecorded(b.pool_service.may_be_shared)
        assert len(b.trash_store.entries()) == (0 if same_storage else 1)


@pytest.mark.parametrize("probes", [True, False])
async def test_two_directories_of_one_name_are_not_shared(hosts, tmp_path, probes):
    for host in hosts:
        mount(host, "team", tmp_path / host.peers.name, declared=True)
    async with hosts[0].running() as a, hosts[1].running():
        if not probes:
            without_probes(hosts[1])
        await create(a, "web", pool="team", start=False)
        with pytest.raises(VmUnavailableError):
            await move(a, "b")


async def test_a_disk_that_is_removed_during_the_check_does_not_refuse_the_migration(
    hosts, tmp_path
):
    for host in hosts:
        mount(host, "team", tmp_path, declared=True)
    async with hosts[0].running() as a, hosts[1].running() as b:
        vm = await create(a, "web", pool="team", start=False)
        await ended(a, await a.disks.add(AddDisk(vm="web", name="data", size_bytes=MIB), "test"))
        serve = hosts[1].peers.methods["vm.offer"]

        async def remove_first(node, body):
            hosts[1].peers.register_handler("vm.offer", serve)
            await ended(a, await a.disks.remove(RemoveDisk(vm="web", disk="data"), "test"))
            await until(lambda: not a.tasks.busy(vm.id))
            return await serve(node, body)

        hosts[1].peers.register_handler("vm.offer", remove_first)
        await move(a, "b")
        assert [disk.name for disk in vm_named(b.inventory, "web").disks] == ["root"]


async def test_an_earlier_release_gets_no_vm_in_a_pool_that_it_mounts_undeclared(
    hosts, tmp_path, monkeypatch
):
    is_staged, calls = transfer.is_staged, []

    async def after_the_destination_has_asked(*arguments):
        await until(lambda: calls.count(("vm.leaving", "answer")) >= 2)
        return await is_staged(*arguments)

    hosts[0].peers.board.passing = lambda *place: calls.append(place)
    monkeypatch.setattr(incoming, "POLL_INTERVAL_SECONDS", 0.01)
    monkeypatch.setattr(transfer, "is_staged", after_the_destination_has_asked)
    mount(hosts[0], "team", tmp_path, declared=True)
    mount(hosts[1], "team", tmp_path, declared=False)
    async with hosts[0].running() as a, hosts[1].running():
        without_probes(hosts[1])
        await create(a, "web", pool="team", start=False)
        with pytest.raises(VmConflictError, match="without listing"):
            await a.migration.dry_run(MigrateVm(vm="web", to="b"))
        assert not list((tmp_path / "incoming").iterdir())


async def test_a_rollback_removes_only_the_directory_that_its_arrival_created(hosts):
    async with hosts[0].running() as a:
        vm, pool = await create(a, "web", start=False), a.pools.get("local")
        before = inodes(pool.path)
        with pytest.raises(VmConflictError):
            await transfer.claim(a.pools, pool, vm, "1")
        await transfer.remove_claimed(a.pools, pool, vm.id, "1")
        assert inodes(pool.path) == before
        other = Vm(name="db", memory_bytes=MIB)
        await transfer.claim(a.pools, pool, other, "2")
        await transfer.remove_claimed(a.pools, pool, other.id, "2")
        assert [path.name for path in pool.vms.iterdir()] == [vm.id]


@pytest.mark.slow
async def test_a_source_learns_of_the_takeover_after_the_vm_was_deleted(hosts):
    board = hosts[0].peers.board
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")
        task = await a.migration.migrate(MigrateVm(vm="web", to="b"), "test")
        board.cut = ("vm.take", "answer")
        await failure(a, task)
        await ended(b, await b.vms.delete(DeleteVm(vm="web", force=True), "test"))
        board.mend()
        await until(lambda: not a.tasks.list("active"), "the settlement")
        assert nothing_is_left(a)


async def test_a_forced_stop_during_a_migration_leaves_one_stopped_vm(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")
        task = await a.migration.migrate(MigrateVm(vm="web", to="b", limit_bps=1000), "test")
        await until(lambda: b.power.all_guests(), "the receiving QEMU")
        await ended(a, await a.commands.stop(StopVm(vm="web", force=True), "test"))
        await a.tasks.wait_ended(task.id)
        await until(lambda: nothing_is_left(b), "the rollback")
        vm = vm_named(a.inventory, "web")
        assert (vm.wanted, vm.move, a.power.all_guests()) == ("stopped", None, [])


@pytest.mark.parametrize(
    ("message", "fields"),
    [
        (Offer, "move machine next used_bytes images stands_on accelerator memory_bytes lacking"),
        (Offer, "running shared files above try report node_name drained"),
        (transfer.SnapshotFile, "pool file size_bytes below image"),
        (messages.OfferResponse, "checks disk_bytes missing files"),
        (messages.CheckResult, "part text error"),
        (messages.PrepareRequest, "move id images"),
        (messages.PrepareResponse, "changes_only shared images"),
        (messages.TakeRequest, "move id goes_on"),
        (messages.TakeResponse, "goes_on_after"),
        (messages.FoundRequest, "move read"),
        (messages.WithdrawResponse, "taken"),
        (messages.LeavingRequest, "move damaged why"),
        (messages.LeavingResponse, "under_way"),
    ],
)
def test_messages_keep_the_fields_that_earlier_releases_use(message, fields):
    names = {field.alias or name for name, field in message.model_fields.items()}
    assert set(fields.split()) <= names


async def test_a_file_that_arrives_after_its_migration_ended_is_discarded(hosts):
    staging = transfer.StagedSnapshotFiles()

    async def chunks():
        yield b"me"
        await staging.discard()
        yield b"mory"

    async with hosts[0].running() as parts:
        file = transfer.SnapshotFile(pool="local", file="machines/1/1.memory", size_bytes=6)
        await staging.receive(file, driver_for(parts.pools, "local"), None, chunks())
        assert not list(parts.pools.get("local").incoming.iterdir())
