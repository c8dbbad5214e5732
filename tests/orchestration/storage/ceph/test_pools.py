"""VMs in a real Ceph, on one node or two."""

import json
import os
import signal
import time
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing

from novacron.orchestration.backups.requests import (
    AddBackupTarget,
    ReplaceFromBackup,
    RestoreBackup,
)
from novacron.orchestration.checks.doctor.pools import check_pool
from novacron.orchestration.frame.requests import CreateVm, DeleteVm, OfVm, StopVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.storage.ceph import blocklist_renewal
from novacron.orchestration.storage.ceph.requests import AddPool, RemovePool
from novacron.orchestration.storage.requests import (
    AddDisk,
    CloneVm,
    DeleteSnapshot,
    LimitDisk,
    MoveDisk,
    ResizeDisk,
    RestoreSnapshot,
    RestoreTrashEntry,
    TakeSnapshot,
)
from novacron.vm.errors import VmConflictError, VmError, VmNotFoundError
from novacron.vm.live import disk_move
from novacron.vm.storage import job_exports
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pool import PoolUnavailableError
from novacron.vm.storage.rbd import server
from novacron.vm.storage.rbd.blocklist import Blocklist
from tests.orchestration.backups.nodes import back_up, migrate
from tests.orchestration.disk_contents import assert_clean, limits, mebibytes, move
from tests.orchestration.networks.reserving import nodes
from tests.orchestration.qemu_host import (
    MIB,
    bring,
    create,
    do,
    empty_trash,
    failure,
    state,
    submit,
    until,
)
from tests.orchestration.replicas import write
from tests.orchestration.storage.reverts import assert_reverts
from tests.orchestration.vms.test_hardware import bring_isos, change_iso, inserted
from tests.orchestration.writing_guest import WritingGuest
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository
from tests.vm.disk_files import qemu_img
from tests.vm.storage.sparse_disks import TIB
from tests.vm_names import id_of, vm_named
from tests.waiting import DEADLINE

pytestmark = pytest.mark.slow
STOP = StopVm(vm="db", force=True)


@asynccontextmanager
async def with_new_pool(names, ceph, new_data_directory, tmp_path):
    ceph.new_pool()
    async with nodes(names, new_data_directory, tmp_path) as members:
        found = [one.parts for one in members]
        try:
            assert (await found[0].ceph.add(AddPool(**ceph.request())))["state"] == "available"
            await until(lambda: all(one.rbd_pools.servers for one in found), "the pool everywhere")
            yield found
        finally:
            for parts in found:
                await parts.rbd_pools.close()


@pytest.fixture
async def pair(ceph, new_data_directory, tmp_path):
    async with with_new_pool("ab", ceph, new_data_directory, tmp_path) as found:
        yield found


@pytest.fixture
async def a(ceph, new_data_directory, tmp_path):
    async with with_new_pool("a", ceph, new_data_directory, tmp_path) as [parts]:
        yield parts


async def filled(parts, **more):
    vm = await create(
        parts, "db", **{"disk_bytes": 3 * MIB, "pool": "fast", "restart": "no"} | more
    )
    await write(parts, "write -P 1 0 1M")
    return vm


async def snapshot(parts, name, **more):
    await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name=name, **more))


async def delete_all(parts):
    await assert_clean(parts)
    for vm in list(parts.inventory.vms):
        await do(parts, parts.vms.delete, DeleteVm(vm=vm, force=True))
    await empty_trash(parts)


async def test_snapshots_clones_and_the_trash_keep_their_content(pair, ceph, tmp_path):
    a, b = pair
    (tmp_path / "raw").write_bytes(b"\7" * 2 * MIB)
    qemu_img("convert", "-O", "qcow2", tmp_path / "raw", tmp_path / "base")
    await bring(a, "base", tmp_path / "base", "disk", "fast")
    await create(a, "outside", image="base", disk_bytes=2 * MIB, pool="local", start=False)
    assert await mebibytes(a, "outside") == [7, 7]
    await filled(a, image="base", firmware="uefi")
    await do(a, a.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB))
    # QEMU has opened its disks, at its start and later, so it needs the key no longer.
    [config] = a.hypervisor.directory(vm_named(a.inventory, "db").id).glob("ceph-*.conf")
    assert config.read_text() == ""
    await snapshot(a, "first")
    await write(a, "write -P 2 2M 1M")
    await do(a, a.disks.resize, ResizeDisk(vm="db", disk="root", size_bytes=4 * MIB))
    await do(a, a.clones.clone, CloneVm(vm="db", name="copy", start=False))
    await migrate(a, "b")
    await do(b, b.snapshots.restore, RestoreSnapshot(vm="db", snapshot="first"))
    assert (await mebibytes(b), state(b, "db")["state"]) == ([1, 7, 0], "running")
    await assert_reverts(b, "first", [1, 7, 0])
    await write(b, "write -P 3 0 1M")
    [entry] = b.trash_store.entries()
    await do(b, b.trash.restore, RestoreTrashEntry(entry=entry.id))
    assert await mebibytes(b) == [1, 7, 2, 0]
    await do(b, b.snapshots.delete, DeleteSnapshot(vm="db", snapshot="first"))
    await do(b, b.vms.delete, DeleteVm(vm="db", force=True))
    [entry] = b.trash_store.entries()
    await do(b, b.trash.restore, RestoreTrashEntry(entry=entry.id, name="db"))
    await do(b, b.commands.start, OfVm(vm="db"))
    assert await mebibytes(b) == [3, 7, 0]
    with pytest.raises(VmConflictError, match="in use by VMs"):
        await a.ceph.remove(RemovePool(pool="fast"))
    await delete_all(b)
    assert await mebibytes(a, "copy") == [1, 7, 2, 0]
    await delete_all(a)
    await a.images.delete("base")
    await until(lambda: not ceph.images(), "the removal of the image by either node")
    await a.ceph.remove(RemovePool(pool="fast"))
    await until(lambda: not b.rbd_pools.servers, "the removal on the other node")


async def test_a_start_that_the_launcher_refuses_leaves_no_key(a, monkeypatch):
    vm = await create(a, "db", pool="fast", start=False)

    async def refuse(launch):
        raise VmError("the launcher refuses")

    monkeypatch.setattr(a.hypervisor.launcher, "start", refuse)
    with pytest.raises(VmError, match="the launcher refuses"):
        await a.hypervisor.start(vm, {})
    [config] = a.hypervisor.directory(vm.id).glob("ceph-*.conf")
    assert config.read_text() == ""


async def test_a_trash_entry_from_before_a_move_to_ceph_outlives_its_vm(a):
    await filled(a, pool="local")
    await do(a, a.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB))
    await snapshot(a, "first", memory=False)
    await write(a, "write -P 2 0 1M")
    await do(a, a.snapshots.restore, RestoreSnapshot(vm="db", snapshot="first"))
    [entry] = a.trash_store.entries()
    await move(a, "fast")
    await do(a, a.vms.delete, DeleteVm(vm="db", force=True))
    await do(a, a.trash.restore, RestoreTrashEntry(entry=entry.id, name="db"))
    await do(a, a.commands.start, OfVm(vm="db"))
    assert await mebibytes(a) == [2, 0, 0]
    await delete_all(a)


async def test_backups_stay_incremental_even_after_a_kill(pair, ceph, tmp_path, monkeypatch):
    a, b = pair
    isolate_restic(tmp_path, monkeypatch)
    vault = str(quick_repository(tmp_path / "vault"))
    await a.backups.targets.add(AddBackupTarget(name="vault", location=vault, password=PASSWORD))
    vm = await filled(a)
    await write(a, "write -P 1 0 3M")
    read = [(await back_up(a))["read_bytes"]]
    await write(a, "write -P 2 1M 1M")
    await snapshot(a, "between", memory=False)
    await migrate(a, "b")
    read.append((await back_up(b))["read_bytes"])
    await write(b, "write -P 3 2M 1M")
    os.kill(b.power.guest_of(vm).process.pid, signal.SIGKILL)
    await until(lambda: not b.power.all_guests())
    read.append((await back_up(b))["read_bytes"])
    assert read == [3 * MIB, MIB, MIB]
    await do(a, a.backups.restores.restore, RestoreBackup(target="vault", source="db", name="copy"))
    await do(b, b.backups.disks.replace, ReplaceFromBackup(target="vault", vm="db"))
    assert await mebibytes(a, "copy") == await mebibytes(b) == [1, 2, 3]
    assert vm_named(a.inventory, "copy").pool == "fast"
    for parts in pair:
        await delete_all(parts)
    assert ceph.images() == set()


async def test_a_restore_spans_ceph_and_directories(pair, ceph, tmp_path, monkeypatch):
    a, b = pair

    async def restore(name, **more):
        request = RestoreBackup(target="vault", source="db", name=name, **more)
        await do(b, b.backups.restores.restore, request)
        assert (await mebibytes(b, name), await mebibytes(b, name, "data")) == ([1, 0, 0], [2])
        vm = vm_named(b.inventory, name)
        return [vm.pool, *(disk.pool for disk in vm.disks if disk.kind == "disk")]

    isolate_restic(tmp_path, monkeypatch)
    vault = str(quick_repository(tmp_path / "vault"))
    await a.backups.targets.add(AddBackupTarget(name="vault", location=vault, password=PASSWORD))
    await bring_isos(a, tmp_path, "a", "fast")
    await filled(a, firmware="uefi", user_data="#cloud-config\n{}", iso="a")
    await do(a, a.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB, pool="local"))
    await write(a, "write -P 2 0 1M", "data")
    await back_up(a)
    assert await restore("former") == ["fast", "fast", "local"]
    assert await restore("inside", pool="fast") == ["fast"] * 3
    await do(b, b.commands.start, OfVm(vm="inside"))
    assert await restore("outside", pool="team") == ["team"] * 3
    assert b.inventory.users(b.inventory.image("a").id) == ["former", "inside"]
    for parts in pair:
        await delete_all(parts)
    assert [name.split("-")[1] for name in ceph.images()] == ["images"]


async def test_removed_rbd_snapshots_cost_one_full_read_and_no_data(a, ceph, tmp_path, monkeypatch):

    async def findings(**more):
        found = (await a.pool_service.check("fast", **more))["findings"]
        return sorted((one["kind"], one["repaired"]) for one in found)

    def rbd_snapshots():
        return json.loads(ceph.rbd("snap", "ls", "--format=json", image))

    isolate_restic(tmp_path, monkeypatch)
    vault = str(quick_repository(tmp_path / "vault"))
    await a.backups.targets.add(AddBackupTarget(name="vault", location=vault, password=PASSWORD))
    await filled(a)
    await write(a, "write -P 1 0 3M")
    await back_up(a)
    await snapshot(a, "lost", memory=False)
    await write(a, "write -P 2 1M 1M")
    [image] = ceph.images()
    driver = driver_for(a.pools, "fast")
    [sealed] = vm_named(a.inventory, "db").visible_snapshots()[0].disks.values()
    with pytest.raises(VmNotFoundError):
        async with driver.open_export(sealed):
            await trio.to_thread.run_sync(ceph.rbd, "snap", "purge", image)
    assert await findings() == [("missing", False), ("stale", False)]
    await failure(a, await a.snapshots.restore(RestoreSnapshot(vm="db", snapshot="lost"), "test"))
    assert (await mebibytes(a), state(a, "db")["state"]) == ([1, 2, 1], "running")

    read = [(await back_up(a))["read_bytes"]]
    await write(a, "write -P 3 2M 1M")
    read.append((await back_up(a))["read_bytes"])
    assert read == [3 * MIB, MIB]
    request = RestoreBackup(target="vault", source="db", name="copy", pool="local")
    await do(a, a.backups.restores.restore, request)
    assert await mebibytes(a, "copy") == [1, 2, 3]
    await do(a, a.snapshots.delete, DeleteSnapshot(vm="db", snapshot="lost"))
    await assert_clean(a)

    ceph.rbd("snap", "rm", f"{image}@{rbd_snapshots()[0]['name']}")
    assert await findings(repair=True) == [("stale", True)]
    assert rbd_snapshots()
    await a.backups.targets.remove("vault")
    await until(lambda: any(one["kind"] == "backup.release" for one in a.tasks.list("all")))
    await assert_clean(a)
    assert rbd_snapshots() == []


async def test_the_data_pool_counts_for_space(a, ceph, tmp_path):
    data, request = f"{ceph.pool}-data", ceph.request()
    request["ceph_config"] += f"[client]\nrbd default data pool = {data}\n"
    with pytest.raises(PoolUnavailableError, match=f"no pool {data}"):
        await a.ceph.add(AddPool(**request))
    ceph.create_pool(data)
    with pytest.raises(PoolUnavailableError, match=f"profile rbd pool={data}"):
        await a.ceph.add(AddPool(**request))
    ceph.allow(ceph.pool, data)
    ceph.ceph("osd", "pool", "set-quota", data, "max_bytes", 64 * MIB)
    await a.ceph.add(AddPool(**request))
    pool = a.pools.get("fast")
    with trio.fail_after(DEADLINE):  # The worker reads the new settings once it is idle.
        while (await a.pools.space(pool)).size_bytes != 64 * MIB:
            await trio.sleep(0.1)
    await filled(a)
    await write(a, "write -P 2 0 3M")
    await do(a, a.commands.stop, STOP)
    await snapshot(a, "first")
    await trio.to_thread.run_sync(ceph.set_full, True, data)
    assert data in str(await failure(a, await a.commands.start(OfVm(vm="db"), "test")))
    refused = CreateVm(name="refused", memory_bytes=64 * MIB, disk_bytes=MIB, pool="fast")
    assert (await failure(a, await submit(a, refused)))["code"] == "vm.capacity"
    assert (await check_pool(a.pools, pool, None, 0, None)).code == "pool.full"
    await delete_all(a)
    assert ceph.images() == set()


async def test_another_node_renews_a_short_blocklist_entry(pair, ceph, monkeypatch):
    a, b = pair
    address = "127.0.0.1:0/4711"

    def is_long():
        return int(ceph.blocklist().get(address, "0")[:4]) > time.gmtime().tm_year + 1

    a.stop_work(a.blocklist_renewal.controller.name)
    ceph.ceph("osd", "blocklist", "add", address)  # for an hour, as librbd does
    await Blocklist(a.rbd_pools.servers["fast"]).add([address], "db")
    if not is_long():  # A release of Ceph that replaces the entry needs no renewal.
        finding = await check_pool(a.pools, a.pools.get("fast"), None, 0, None)
        assert finding.code == "pool.short_blocklist_entry"
        monkeypatch.setattr(blocklist_renewal, "POLL_INTERVAL_SECONDS", 0.1)
        b.blocklist_renewal.controller.enqueue_all()
        ceph.ceph("osd", "blocklist", "rm", address)
        await until(is_long, "the renewal")
    assert await Blocklist(a.rbd_pools.servers["fast"]).short_entries() == []


async def test_a_running_vm_moves_into_ceph_migrates_and_moves_out(pair, ceph):
    a, b = pair
    await filled(a, pool="local", firmware="uefi", user_data="#cloud-config\n{}")
    await do(a, a.disks.limit, LimitDisk(vm="db", disk="root", limit_iops=700))
    await move(a, "fast")
    assert list(a.pools.get("local").vms.iterdir()) == []
    await write(a, "write -P 2 1M 1M")
    images = ceph.images()
    await migrate(a, "b")
    assert (ceph.images(), await limits(b)) == (images, (700, 0))
    await write(b, "write -P 3 2M 1M")
    await move(b, "team")
    assert ceph.images() == set()
    await migrate(b, "a")
    await do(a, a.commands.stop, STOP)
    for pool in ("fast", "local"):
        await move(a, pool)
    assert (await mebibytes(a), ceph.images()) == ([1, 2, 3], set())
    await assert_clean(a)


async def test_an_unreachable_ceph_holds_up_only_its_own_vms(pair, ceph, monkeypatch):
    a, b = pair
    await filled(a)
    idle = await create(a, "idle", pool="fast", start=False)
    with ceph.unreachable(), monkeypatch.context() as patch:
        patch.setattr(server, "PROBE_TIMEOUT_SECONDS", 1)
        patch.setattr(server, "MAX_OUTAGE_SECONDS", 0)
        await a.inventory.update(idle.id, wanted="running")
        a.pools.add(a.pools.get("fast"))  # unprobed, as when the node starts
        async with trio.open_nursery() as autostart:
            slots = trio.CapacityLimiter(1)
            autostart.start_soon(a.power.start_when_possible, idle.id, slots)
            await trio.testing.wait_all_tasks_blocked()
            assert slots.available_tokens == 1
            autostart.cancel_scope.cancel()
        await until(lambda: a.pools.absence_error(["fast"]), "the pool's absence")
        await create(a, "web")
        await do(a, a.migration.migrate, MigrateVm(vm="web", to="b"))
        await do(b, b.vms.delete, DeleteVm(vm="web", force=True))
        assert (await a.vms.view(id_of(a, "db")))["disks"][0]["format"] == "raw"
        with pytest.raises(PoolUnavailableError, match="ceph status"):
            await snapshot(a, "refused")
    await a.pools.wait_available(["fast"])
    await write(a, "write -P 2 1M 1M")
    await do(a, a.commands.start, OfVm(vm="idle"))
    assert await mebibytes(a) == [1, 2, 0]


async def test_a_large_disk_moves_in_and_out_without_its_holes(a, tmp_path, monkeypatch):
    await create(a, "db", disk_bytes=TIB, pool="local")
    guest = WritingGuest(a, tmp_path / "reference")
    await guest.write("write -P 1 900G 2M")
    for pool in ("fast", "local"):
        with guest.writing(monkeypatch):
            await move(a, pool)
    assert len(guest.pauses) == 2
    await guest.assert_disk(32 * MIB)


async def test_a_full_pool_fails_what_would_wait_for_it(a, ceph, monkeypatch):
    start = job_exports.start

    async def fill_and_start(*arguments):
        await trio.to_thread.run_sync(ceph.set_full, True)
        await start(*arguments)

    async def assert_fails(request):
        assert "Ceph pool is full" in str(await failure(a, await request))

    await filled(a, pool="local")
    idle = await create(a, "idle", pool="fast", start=False)
    images = ceph.images()
    with monkeypatch.context() as patch:
        patch.setattr(job_exports, "start", fill_and_start)
        patch.setattr(disk_move, "CHECK_INTERVAL_SECONDS", 0.1)
        patch.setattr(disk_move, "CANCEL_TIMEOUT_SECONDS", 0.5)
        await assert_fails(a.disk_moves.move(MoveDisk(vm="db", disk="root", pool="fast"), "test"))
    await assert_fails(a.commands.start(OfVm(vm="idle"), "test"))
    await assert_fails(a.disk_moves.move(MoveDisk(vm="idle", disk="root", pool="local"), "test"))
    with pytest.raises(VmError, match="Ceph pool is full"):
        async with driver_for(a.pools, "fast").as_qcow2(idle.disks[0].file):
            pass
    await trio.to_thread.run_sync(ceph.set_full, False)
    await move(a, "team")
    assert (await mebibytes(a), state(a, "db")["state"]) == ([1, 0, 0], "running")
    assert ceph.images() == images


@pytest.mark.parametrize("moment", ["blockdev-mirror", "block-job-cancel"])
async def test_a_pool_that_fills_late_in_a_move_leaves_the_guest_running(
    a, ceph, monkeypatch, moment
):
    vm, images = await filled(a, pool="local"), ceph.images()
    guest = a.power.guest_of(vm)
    execute = guest.execute

    async def fill_and_execute(command, *arguments, **options):
        if command == moment:
            await trio.to_thread.run_sync(ceph.set_full, True)
            if not (await execute("query-status"))["running"]:
                await trio.sleep_forever()  # as a job does that has something left to write
        return await execute(command, *arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(guest, "execute", fill_and_execute)
        task = await a.disk_moves.move(MoveDisk(vm="db", disk="root", pool="fast"), "test")
        with trio.fail_after(2 * DEADLINE):
            assert "Ceph pool is full" in str(await failure(a, task))
    assert (await execute("query-status"))["running"]
    await write(a, "write -P 2 1M 1M")
    await trio.to_thread.run_sync(ceph.set_full, False)
    await until(lambda: not a.tasks.pending_rollback(vm.id), "the rollback")
    assert (vm_named(a.inventory, "db").disks, await mebibytes(a)) == (vm.disks, [1, 2, 0])
    assert ceph.images() == images


async def test_a_stopped_vm_migrates_and_outlives_the_removal_of_its_pool(pair, ceph):
    a, b = pair
    vm, blocklist = await filled(a), ceph.blocklist()
    await do(a, a.commands.stop, STOP)
    await migrate(a, "b")
    await do(b, b.commands.start, OfVm(vm="db"))
    assert ceph.blocklist() == blocklist
    await b.own_host.status()
    await b.ceph.remove(RemovePool(pool="fast", force=True))
    assert "fast" not in [pool.name for pool in (await b.own_host.status()).pools]
    assert (await b.vms.view(id_of(b, "db")))["state"] == "running"
    await do(b, b.commands.stop, STOP)
    assert not list(b.hypervisor.directory(vm.id).glob("ceph*"))
    await b.ceph.add(AddPool(**ceph.request()))
    assert await mebibytes(b) == [1, 0, 0]


async def test_a_node_that_cannot_use_a_new_pool_is_named(pair, ceph, monkeypatch):
    async def unreachable():
        raise VmError("cannot use pool fast", why="no route to the monitors")

    a, b = pair
    assert (await a.ceph.add(AddPool(**ceph.request())))["warnings"] == []
    monkeypatch.setattr(b.rbd_pools.servers["fast"], "probe", unreachable)
    [warning] = (await a.ceph.add(AddPool(**ceph.request())))["warnings"]
    assert "b cannot use pool fast: no route to the monitors" in warning


async def test_mistakes_are_named(a, ceph):
    good = ceph.request("second")
    key = a.rbd_pools.servers["fast"].client.settings.key
    wrong_key = good["keyring"].replace(key[20:30], "A" * 10)
    for change, cause in [
        ({}, "already added as fast"),
        ({"name": "team"}, "directory pool"),
        ({"rbd_pool": "typo"}, "no pool typo"),
        ({"keyring": wrong_key}, "denies access to client.novacron"),
    ]:
        with pytest.raises(VmError, match=cause):
            await a.ceph.add(AddPool(**good | change))
    await create(a, "db", pool="fast", start=False)
    ceph.rbd("rm", *ceph.images())
    [finding] = (await a.pool_service.check("fast"))["findings"]
    assert (finding["kind"], finding["vm"]) == ("missing", "db")
    await do(a, a.vms.delete, DeleteVm(vm="db"))


async def test_a_failed_copy_is_discarded_while_ceph_still_counts_its_client(a, monkeypatch):
    await create(a, "db", start=False)
    rbd = a.rbd_pools.servers["fast"]

    async def die_with_the_image_open(source, source_format, target, *more, sandbox):
        await trio.run_process(["qemu-io", "-c", "sigraise 9", target], check=False)
        raise VmError("cannot copy a disk")

    monkeypatch.setattr("novacron.vm.storage.qemu_img.copy_into", die_with_the_image_open)
    await failure(a, await a.disk_moves.move(MoveDisk(vm="db", disk="root", pool="fast"), "test"))
    assert await rbd.index.list("machines/") == {}


async def test_a_running_vm_outside_ceph_takes_an_iso_in_it(a, tmp_path):
    await bring_isos(a, tmp_path, "a")
    await bring_isos(a, tmp_path, "b", "fast")
    await create(a, "web", iso="a")
    for iso in "ba":
        await change_iso(a, "cdrom", iso)
        assert await inserted(a) == iso
    await a.images.delete("b")
