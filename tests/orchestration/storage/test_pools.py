"""Absent pools refuse changes, `pool check` names differences, and images in use stay."""

import math
import shutil
import uuid

import pytest
import trio

from novacron.database.host_records import Put
from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.storage.images.requests import ImportImage
from novacron.orchestration.vms.provisioner import AdmittedPlan, CreatePlan
from novacron.tasks.record import Task
from novacron.vm.errors import VmConflictError
from novacron.vm.storage import qemu_img
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pool import PoolUnavailableError
from novacron.vm.storage.pool_identity import create_identity
from tests.orchestration.qemu_host import bring, create, failure
from tests.vm.disk_files import raw_disk


async def kinds(parts, **options):
    report = await parts.pool_service.check(**options)
    return sorted((one["kind"], one["repaired"]) for one in report["findings"])


async def test_check_names_what_is_orphaned_missing_or_broken(host):
    async with host.running() as parts:
        vm = await create(parts, "web", start=False)
        pool = parts.pools.get("local")
        assert await kinds(parts) == []
        disk = pool.path_of(vm.disks[0].file)
        shutil.copytree(disk.parent, pool.vms / str(uuid.uuid4()))
        disk.with_name("stray.qcow2").write_bytes(b"a guest's writes")
        assert await kinds(parts) == [("orphan", False)] * 2
        assert await kinds(parts, repair=True) == [("orphan", True)] * 2
        [kept] = pool.path.glob("trash/**/*stray.qcow2")
        assert kept.read_bytes() == b"a guest's writes"
        disk.write_bytes(b"no qcow2")
        assert await kinds(parts, repair=True) == [("broken", False)]
        disk.unlink()
        assert await kinds(parts) == [("missing", False)]


async def test_repair_finishes_a_pending_merge(host):
    async with host.running() as parts:
        vm = await create(parts, "web", start=False)
        [disk] = vm.disks
        overlay = disk.file.replace(".qcow2", "_top.qcow2")
        await driver_for(parts.pools, "local").create_overlay(overlay, disk.file)
        await parts.inventory.update(vm.id, disks=(disk.model_copy(update={"file": overlay}),))
        assert await kinds(parts) == [("unmerged", False)]
        assert await kinds(parts, repair=True) == [("unmerged", True)]
        assert await kinds(parts) == []


async def test_background_work_writes_nothing_into_a_pool_that_is_mounted_late(host, tmp_path):
    path, export = tmp_path / "tank", tmp_path / "export"
    path.mkdir()
    export.mkdir()
    identity = create_identity(export)
    async with host.running(pools={"tank": str(path)}) as parts:
        await parts.trash_store.adopt_unrecorded(parts.pool_service.may_be_shared)
        await create(parts, "web", start=False)
        assert list(path.iterdir()) == []
        export.rename(path)
        status = await parts.pools.refresh(parts.pools.get("tank"))
        assert (status.state, status.id) == ("available", identity)


async def test_an_absent_pool_refuses_deletions_until_it_is_accepted(host, tmp_path):
    path = tmp_path / "tank"
    path.mkdir()
    async with host.running(pools={"tank": str(path)}) as parts:
        await bring(parts, "debian", raw_disk(tmp_path / "a.img"), "disk", "tank")
        await create(parts, "web", pool="tank", start=False)
        path.rename(tmp_path / "unmounted")
        path.mkdir()
        with pytest.raises(PoolUnavailableError):
            await parts.images.delete("debian")
        error = await failure(parts, await parts.commands.start(OfVm(vm="web"), "test"))
        assert error["code"] == "vm.unavailable"
        assert await kinds(parts, repair=True) == [("absent", False)]
        assert list(path.iterdir()) == []
        assert (await parts.pool_service.accept("tank"))["state"] == "available"
        assert {kind for kind, _ in await kinds(parts)} == {"missing"}


async def test_an_image_that_a_queued_create_needs_is_not_deleted(host, tmp_path):
    async with host.running() as parts:
        id = (await bring(parts, "debian", raw_disk(tmp_path / "a.img"), "disk"))["id"]
        vm = await create(parts, "web", start=False)
        parts.tasks.close()  # Tasks wait from now on.
        queued = vm.model_copy(update={"id": str(uuid.uuid4()), "name": "db", "kernel": id})
        task = await parts.provisioner.create(AdmittedPlan(CreatePlan(queued, start=False)), "test")
        with pytest.raises(VmConflictError):
            await parts.images.delete("debian")
        await parts.tasks.cancel(task.id)
        assert await parts.images.delete("debian") == {"deleted": id}


async def test_the_copy_of_an_image_renews_the_deadline_of_a_create(host, tmp_path, monkeypatch):
    convert, deadlines = qemu_img.convert, []

    async def watched(*arguments, **options):
        deadlines.append(trio.current_effective_deadline())
        await convert(*arguments, **options)
        deadlines.append(trio.current_effective_deadline())

    (tmp_path / "tank").mkdir()
    async with host.running(pools={"tank": str(tmp_path / "tank")}) as parts:
        await bring(parts, "debian", raw_disk(tmp_path / "a.img"), "disk")
        monkeypatch.setattr(qemu_img, "convert", watched)
        await create(parts, "web", image="debian", pool="tank", disk_bytes=None, start=False)
    assert deadlines[0] < deadlines[1] < math.inf


async def test_the_credentials_of_a_url_are_not_stored(host):
    request = ImportImage(url="http://me:s3cret@127.0.0.1:9/a.qcow2?signature=s3cret")
    async with host.running() as parts:
        parts.tasks.close()
        task = await parts.images.fetch(request, "test")
    stored = b"".join(file.read_bytes() for file in host.root.glob("vm/state.db*"))
    assert b"a.qcow2" in stored
    assert b"s3cret" not in stored
    async with host.running() as parts:
        assert (await failure(parts, task))["code"] == "vm.conflict"


async def test_credentials_that_an_earlier_release_stored_are_erased(host):
    urls = ("http://me:s3cret@127.0.0.1:9/a.qcow2", "http://127.0.0.1:9/a?k=s3cret", "me:s3cret@ a")
    async with host.running() as parts:
        for url in urls:
            task = Task(kind="image.fetch", state="failed", arguments={"url": url})
            await parts.records.apply(Put("task", task.id, None, task.model_dump_json()))
    async with host.running() as parts:
        assert len(parts.tasks.list()) == len(urls)
        stored = b"".join(file.read_bytes() for file in host.root.glob("vm/state.*"))
        assert b"a.qcow2" in stored
        assert b"s3cret" not in stored
