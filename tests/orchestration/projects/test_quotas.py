"""Quotas on two nodes with a real cluster state."""

import os
import tarfile

import pytest
import trio

from novacron import observe
from novacron.orchestration.backups.records import SCHEDULES, Schedule
from novacron.orchestration.backups.requests import (
    AddBackupTarget,
    ReplaceFromBackup,
    RestoreAllBackups,
    RestoreBackup,
)
from novacron.orchestration.frame.records.projects import PROJECTS
from novacron.orchestration.frame.requests import DeleteVm, EditVm, OfVm, StopVm
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.imports.requests import SendVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.projects import ledger, rules
from novacron.orchestration.storage.requests import (
    AddDisk,
    CloneVm,
    OfTrashEntry,
    RemoveDisk,
    ResizeDisk,
    RestoreSnapshot,
    RestoreTrashEntry,
    TakeSnapshot,
)
from novacron.orchestration.vms.replica_index import Replica, Round
from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Vm
from novacron.vm.storage.images.file_streams import Upload
from tests.orchestration.backups.nodes import back_up
from tests.orchestration.grown import MAXIMA, grow
from tests.orchestration.networks.reserving import add_network, delete_vm
from tests.orchestration.projects.shop import (
    add_project,
    edit_project,
    new_vm,
    refused,
    reserved,
    settled,
    used,
)
from tests.orchestration.qemu_host import MIB, bring, create, do, ended, submit, until
from tests.orchestration.scheduler.test_scheduler import ANN
from tests.orchestration.storage.test_archive_imports import parts_of
from tests.orchestration.storage.test_trash import write
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository
from tests.vm_names import id_of

pytestmark = pytest.mark.slow


async def test_a_running_vm_grows_within_its_quota_and_its_maxima_cost_nothing(a, b):
    await add_project(a, b, cpus=2, memory_bytes=256 * MIB)
    await edit_project(a, b, allows=["user-network"])
    vm = await create(a, "shop_web", max_cpus=8, max_memory_bytes=1024 * MIB)
    await a.vms.edit(EditVm(vm="shop_web", memory_bytes=192 * MIB))
    assert "quota" in await refused(a, a.vms.edit(EditVm(vm="shop_web", memory_bytes=320 * MIB)))
    await a.vms.edit(EditVm(vm="shop_web", cpus=2, memory_bytes=64 * MIB))
    assert (a.power.state(vm.id).guest.cpus, a.power.state(vm.id).guest.memory_bytes) == (
        2,
        192 * MIB,
    )
    await until(lambda: (used(b).cpus, used(b).memory_bytes) == (2, 192 * MIB), "the use")


async def test_every_way_of_growing_is_limited(a, b, tmp_path):
    await add_project(a, b, vms=2, cpus=3, memory_bytes=256 * MIB, disk_bytes=5 * MIB)
    await edit_project(a, b, allows=["user-network"])
    await create(a, "outside", start=False)
    await create(a, "shop_web", start=False, cpus=2)
    await do(a, a.snapshots.create, TakeSnapshot(vm="shop_web", name="large"))
    await a.vms.edit(EditVm(vm="shop_web", cpus=1))
    await create(a, "shop_old", start=False)
    [entry] = (await do(a, a.vms.delete, DeleteVm(vm="shop_old", trash=True)))["trash"]
    await settled(a, b, vms=1, cpus=1)
    await create(b, "shop_db", start=False, cpus=2, disk_bytes=2 * MIB)
    await do(a, a.disks.add, AddDisk(vm="shop_web", name="data", size_bytes=MIB))
    await settled(a, b, vms=2, cpus=3, memory_bytes=128 * MIB, disk_bytes=5 * MIB)

    assert await refused(a, submit(a, new_vm("shop_more"))) == (
        "project shop would exceed its quota of 2 VMs: 2 in use, 1 more requested; "
        "and of 3 vCPUs: 3 in use, 1 more requested; "
        "and of 5 MiB of disk: 5 MiB in use, 1 MiB more requested"
    )
    export = b"".join([chunk async for chunk in a.exports.send(id_of(a, "outside"), "test")])
    await until(lambda: not a.tasks.list("active"), "the export's clean-up")
    (kernel := tmp_path / "kernel").write_bytes(os.urandom(4096))
    upload = parts_of(kernel.read_bytes())
    for call, limit in (
        (a.clones.clone(CloneVm(vm="shop_web", name="shop_copy"), "test"), "2 VMs"),
        (a.imports.receive("shop_in", len(export), "test", parts_of(export)), "2 VMs"),
        (a.trash.restore(RestoreTrashEntry(entry=entry["id"]), "test"), "2 VMs"),
        (a.vms.edit(EditVm(vm="outside", name="shop_outside")), "2 VMs"),
        (a.vms.edit(EditVm(vm="shop_web", memory_bytes=256 * MIB)), "of memory"),
        (a.snapshots.restore(RestoreSnapshot(vm="shop_web", snapshot="large"), "test"), "3 vCPUs"),
        (a.disks.add(AddDisk(vm="shop_web", name="more", size_bytes=MIB), "test"), "of disk"),
        (a.disks.resize(ResizeDisk(vm="shop_web", disk="root", grow_bytes=MIB), "test"), "of disk"),
        (a.images.receive("shop_kernel", "boot", "", 0, "local", "test", upload), "of disk"),
    ):
        assert limit in await refused(a, call)

    await do(a, a.trash.purge, OfTrashEntry(entry=entry["id"]))

    # Above a lowered quota everything works that takes no more.
    await edit_project(a, b, vms=0, cpus=0, memory_bytes=0, disk_bytes=0)
    await b.vms.edit(EditVm(vm="shop_db", cpus=1, name="shop_data"))
    await do(a, a.disks.remove, RemoveDisk(vm="shop_web", disk="data"))
    await do(b, b.migration.migrate, MigrateVm(vm="shop_data", to="a"))
    await settled(a, b, vms=2, cpus=2, disk_bytes=3 * MIB)

    await edit_project(a, b, disk_bytes=-1)
    await bring(a, "shop_kernel", kernel)
    await a.vms.edit(EditVm(vm="shop_data", name="default_data"))
    await settled(a, b, vms=1, disk_bytes=MIB + 4096)
    # Its copy on another node is not charged again.
    await edit_project(a, b, vms=2, cpus=2, memory_bytes=-1, disk_bytes=0)
    await until(lambda: b.context.cluster.view(PROJECTS)["shop"].quota.disk_bytes == 0)
    request = new_vm("shop_tiny", kernel="shop_kernel", disk_bytes=None)
    started = await b.vm_creation.create(request, "test", ANN, here=True)
    assert (await b.tasks.wait_ended(started["task"]["id"])).error is None
    await settled(a, b, vms=2, disk_bytes=MIB + 4096)
    await edit_project(a, b, cpus=7)
    gauges = {one.name: one.values for one in observe.collect()}
    await until(lambda: gauges["novacron_project_quota_cpus"] == {("shop",): 7})
    assert gauges["novacron_project_used_vms"] == {("shop",): 2, ("default",): 2}


async def test_the_memory_snapshot_of_a_grown_vm_needs_its_quota_again(a, b):
    await add_project(a, b, memory_bytes=256 * MIB)
    await edit_project(a, b, allows=["user-network"])
    await create(a, "shop_web", **MAXIMA)
    await do(a, a.snapshots.create, TakeSnapshot(vm="shop_web", name="small"))
    await grow(a, 1, 192, "shop_web")
    await do(a, a.snapshots.create, TakeSnapshot(vm="shop_web", name="grown"))
    await do(a, a.snapshots.restore, RestoreSnapshot(vm="shop_web", snapshot="small"))
    await settled(a, b, memory_bytes=64 * MIB)
    await create(b, "shop_db", start=False, memory_bytes=128 * MIB)
    request = RestoreSnapshot(vm="shop_web", snapshot="grown")
    assert "of memory" in await refused(a, a.snapshots.restore(request, "test"))


async def test_the_trash_and_uploads_take_their_share(a, b):
    await add_project(a, b, disk_bytes=2 * MIB)
    await create(a, "shop_web", start=False)
    await do(a, a.disks.add, AddDisk(vm="shop_web", name="data", size_bytes=MIB))
    write(a, 1, "data", "shop_web")
    [disk] = (await do(a, a.disks.remove, RemoveDisk(vm="shop_web", disk="data")))["trash"]
    await until(
        lambda: [len(one.spec["disks"]) for one in b.context.cluster.view(VMS).values()] == [1]
    )
    assert "2 MiB in use" in await refused(b, submit(b, new_vm("shop_db")))
    await do(a, a.trash.restore, RestoreTrashEntry(entry=disk["id"]))
    await settled(a, b, disk_bytes=2 * MIB)

    in_use = []
    a.inventory.observers.append(lambda *_: in_use.append(used(a).disk_bytes))
    [vm] = (await do(a, a.vms.delete, DeleteVm(vm="shop_web", trash=True)))["trash"]
    await settled(a, b, vms=0, disk_bytes=2 * MIB)
    assert min(in_use) >= 2 * MIB
    assert (await b.projects.view("shop"))["reservations"] == []
    # It may stay for days, in which changes of the catalog must not look at it again.
    await until(lambda: not a.project_rules._ledger._unsettled_projects(None))

    received = []

    async def endless():
        while True:
            received.append(MIB)
            yield bytes(MIB)

    foreign = SendVm(name="shop_ova", size=MIB, foreign=True)
    for call in (
        a.images.receive("shop_iso", "iso", "", MIB, "", "test", endless()),
        a.imports.receive("shop_in", MIB, "test", endless()),
        a.foreign_imports.receive(foreign, "test", Upload(endless())),
    ):
        assert "of disk" in await refused(a, call)
    assert not received
    unannounced = a.images.receive("shop_iso", "iso", "", 0, "", "test", endless())
    assert "of disk" in await refused(a, unannounced)
    assert received == [MIB]

    async def endless_package():
        entry = tarfile.TarInfo("disk.raw")
        entry.size = 1024 * MIB
        yield entry.tobuf()
        while len(received) < 10:
            received.append(MIB)
            yield bytes(MIB)

    foreign = SendVm(name="shop_ova", foreign=True)
    call = a.foreign_imports.receive(foreign, "test", Upload(endless_package()))
    assert "of disk" in await refused(a, call)
    foreign = SendVm(name="ova", size=MIB, foreign=True)
    call = a.foreign_imports.receive(foreign, "test", Upload(endless_package()))
    assert "announced size" in await refused(a, call, "vm.invalid")

    # What returns from the trash is not charged twice.
    await do(a, a.trash.restore, RestoreTrashEntry(entry=vm["id"], name="web"))
    await settled(a, b, vms=1, disk_bytes=2 * MIB)

    # A disk that a restore displaces stays charged, beside those that the restore brings back.
    await edit_project(a, b, disk_bytes=3 * MIB)
    await do(a, a.snapshots.create, TakeSnapshot(vm="shop_web", name="two"))
    await do(a, a.disks.add, AddDisk(vm="shop_web", name="more", size_bytes=MIB))
    result = await do(a, a.snapshots.restore, RestoreSnapshot(vm="shop_web", snapshot="two"))
    await settled(a, b, disk_bytes=3 * MIB)
    await do(a, a.trash.purge, OfTrashEntry(entry=result["trash"][0]["id"]))
    await settled(a, b, disk_bytes=2 * MIB)
    [vm] = (await do(a, a.vms.delete, DeleteVm(vm="shop_web", trash=True)))["trash"]
    await until(lambda: not a.project_rules._ledger._unsettled_projects(None))
    await do(a, a.trash.purge, OfTrashEntry(entry=vm["id"]))
    await settled(a, b, vms=0, disk_bytes=0)


async def test_a_reservation_lasts_as_long_as_nothing_else_shows_the_use(members, a, b):
    await add_project(a, b, vms=1, memory_bytes=128 * MIB)
    vm = Vm(name="shop_first", memory_bytes=MIB)
    async with a.admission.claiming(vm, Purpose.CREATE):
        assert "1 in use" in await refused(b, submit(b, new_vm("shop_second")))
        assert "under way on shop_first" in await refused(
            b, b.projects.delete("shop"), "vm.conflict"
        )
    await settled(a, b, vms=0)

    # While the catalog lacks the VM.
    a.stop_work("publish VM records")
    await create(a, "shop_web", start=False, memory_bytes=128 * MIB)
    assert "1 in use" in await refused(b, submit(b, new_vm("shop_second")))
    assert reserved(b) == ["shop_web"]
    await members[0].stop()
    await members[0].boot()
    a = members[0].parts
    await settled(a, b, vms=1)

    # While a guest still has the memory that its VM has given up.
    await edit_project(a, b, cpus=0)
    await do(a, a.commands.start, OfVm(vm="shop_web"))
    at_change = []
    a.inventory.observers.append(lambda *_: at_change.append(reserved(a)))
    await a.vms.edit(EditVm(vm="shop_web", memory_bytes=64 * MIB))
    assert at_change[0] == ["shop_web"]
    await add_project(a, name="lab", memory_bytes=64 * MIB)
    assert "128 MiB more" in await refused(a, a.vms.edit(EditVm(vm="shop_web", name="lab_web")))
    await until(lambda: reserved(b) == ["shop_web"])
    assert used(b).memory_bytes == 128 * MIB
    await do(a, a.commands.stop, StopVm(vm="shop_web", force=True))
    await settled(a, b, memory_bytes=64 * MIB)

    # That of a lost node ends with the node's removal.
    await edit_project(a, b, vms=2, cpus=-1)
    a.stop_work("end the reservations in projects")
    async with a.admission.claiming(vm, Purpose.CREATE):
        await until(lambda: used(b).vms == 2)
    await members[0].stop()
    members[0].cluster.removed["a"] = None
    await edit_project(b, description="the stand-in for the members raises no event")
    await settled(b, vms=1)


async def test_only_growth_under_a_quota_needs_a_quorum(members, a, monkeypatch):
    await add_project(a, cpus=4)
    await add_project(a, name="lab")
    await create(a, "shop_web", start=False, cpus=2)
    for module in (ledger, rules):
        monkeypatch.setattr(module, "BRIEF_SECONDS", 0.1)
    monkeypatch.setattr(ledger, "RESERVE_SECONDS", 0.1)
    members[0].has_quorum = False
    with pytest.raises(VmUnavailableError, match="has a quota, which cannot be checked without a"):
        await a.vms.edit(EditVm(vm="shop_web", cpus=3))
    await a.vms.edit(EditVm(vm="shop_web", cpus=1, memory_bytes=128 * MIB))
    await create(a, "lab_web", start=False)
    await create(a, "web", start=False)

    members[0].has_quorum = True
    await edit_project(a, name="default", vms=1)
    assert "project default" in await refused(a, submit(a, new_vm("db")))
    await edit_project(a, name="default", vms=-1)
    assert "default" not in a.context.cluster.view(PROJECTS)


async def test_only_an_empty_project_is_deleted(members, a, b, tmp_path):
    await add_project(a, b)
    await add_network(members[0], "shop_net")
    (kernel := tmp_path / "kernel").write_bytes(os.urandom(4096))
    await bring(b, "shop_kernel", kernel)
    await create(b, "shop_web", start=False, nics=[{"network": "shop_net"}])
    await create(b, "shop_old", start=False)
    await do(b, b.vms.delete, DeleteVm(vm="shop_old", trash=True))
    await settled(a, b, vms=1)
    assert await refused(a, a.projects.delete("shop"), "vm.conflict") == (
        "the project is not empty: VMs shop_web; images shop_kernel; trash of shop_old; "
        "networks shop_net"
    )

    # A create that begins after the nodes have answered, and before the deletion is committed.
    await add_project(a, b, name="lab")
    find, vm = a.projects._contents.find, Vm(name="lab_web", memory_bytes=MIB)

    async def hold(task_status):
        async with b.admission.claiming(vm, Purpose.CREATE):
            task_status.started()
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:

        async def find_and_lose_the_race(*arguments):
            a.projects._contents.find = find
            found = await find(*arguments)
            await nursery.start(hold)
            return found

        a.projects._contents.find = find_and_lose_the_race
        assert "lab_web" in await refused(a, a.projects.delete("lab"), "vm.conflict")
        nursery.cancel_scope.cancel()
    await settled(a, b, name="lab")
    await a.projects.delete("lab")
    call = submit(b, new_vm("lab_web"))
    assert "project lab not found" in await refused(b, call, "vm.not_found")
    assert "not found" in await refused(
        a, add_network(members[0], "lab_net", "10.9.0.0/24"), "vm.not_found"
    )


async def test_a_schedule_or_a_leftover_replica_keeps_its_project(a, b):
    await add_project(a, b)
    collections = await a.context.cluster.start()
    for name in ("nightly", "shop_nightly"):
        schedule = Schedule(name=name, target="vault", vms={}, at="02:00", time_zone="UTC", since=0)
        await collections.commit([], [SCHEDULES.put(name, schedule)])
    vm = Vm(name="shop_db", memory_bytes=MIB)
    round = Round(moment="1", at=1.0, node_name="c", machine=vm)
    b.replica_index.by_vm[vm.id] = Replica(id=vm.id, owner="c", round=round)
    assert await refused(a, a.projects.delete("shop"), "vm.conflict") == (
        "the project is not empty: replicas of shop_db; backup schedules shop_nightly"
    )


async def test_backups_are_charged_and_bring_back_a_deleted_project(
    members, a, b, tmp_path, monkeypatch
):
    isolate_restic(tmp_path, monkeypatch)
    vault = str(quick_repository(tmp_path / "vault"))
    await a.backups.targets.add(AddBackupTarget(name="vault", location=vault, password=PASSWORD))
    await add_project(a, b, vms=1, allows=["user-network"])
    await create(a, "shop_db", start=False)
    await do(a, a.disks.add, AddDisk(vm="shop_db", name="data", size_bytes=MIB))
    await back_up(a, "shop_db")
    copy = RestoreBackup(target="vault", source="shop_db", name="shop_copy")
    assert "1 VM:" in await refused(a, a.backups.restores.restore(copy, "test"))
    await do(a, a.disks.remove, RemoveDisk(vm="shop_db", disk="data"))
    await edit_project(a, b, disk_bytes=MIB)
    replace = ReplaceFromBackup(target="vault", vm="shop_db")
    planned = await refused(a, a.backups.disks.plan_replace(replace, frozenset()).refine())
    assert "of disk" in planned
    assert planned == await refused(a, a.backups.disks.replace(replace, "test"))

    await delete_vm(members[0], "shop_db")
    await settled(a, b, vms=0)
    await a.projects.delete("shop")
    everything = RestoreAllBackups(target="vault")
    result = await ended(a, await a.backups.cluster_restores.restore_all(everything, "test"))
    assert result["restored"] == ["shop_db"]
    assert "project shop was created without a quota" in result["warning"]
    assert (await b.projects.view("shop"))["allows"] == ["user-network"]
