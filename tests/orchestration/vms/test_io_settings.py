"""New VMs get direct I/O and large receive rings, and QEMU has them wherever the VM goes."""

import os
import re
import subprocess

import pytest

from novacron.orchestration.frame.requests import CreateVm, EditVm, OfVm
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.hooks import PeerRelease
from novacron.orchestration.imports.requests import SendVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.networks.requests import AddNic
from novacron.orchestration.scheduler.creation import _for_release
from novacron.orchestration.storage.requests import AddDisk, DeleteSnapshot, TakeSnapshot
from novacron.vm.errors import VmError, VmInvalidError, VmUnavailableError
from novacron.vm.qemu import disk_io, later_aio
from novacron.vm.storage import direct_support
from novacron.vm.storage.images.file_streams import Upload
from novacron.vm.versions import SPEED_SPEC_VERSION, required_version
from tests.orchestration.availability.replication.test_mixed_releases import assume_peers
from tests.orchestration.disk_contents import mebibytes, move
from tests.orchestration.qemu_host import MIB, bring, create, do, ended
from tests.orchestration.replicas import write
from tests.orchestration.scheduler.test_scheduler import ANN
from tests.orchestration.storage.test_archive_imports import parts_of
from tests.vm.foreign.samples import pack
from tests.vm_names import vm_named

OLD = PeerRelease("b", "b", SPEED_SPEC_VERSION - 1, protects_vms=True)
NEW = OLD._replace(spec_version=SPEED_SPEC_VERSION)


@pytest.fixture
def other(host, tmp_path, monkeypatch):
    """A second pool. Both count as fit for native AIO, whatever the test's file system is."""
    monkeypatch.setattr(disk_io, "suits_native_aio", lambda _, direct: direct)
    (tmp_path / "other").mkdir()
    host.vm["pools"] = {"other": str(tmp_path / "other")}
    return tmp_path / "other"


def guest_of(parts):
    return parts.power.guest_of(vm_named(parts.inventory, "db"))


async def direct_files(parts):
    """Return for each disk whether QEMU bypasses the page cache, by file from the top down."""
    stats = await guest_of(parts).execute("query-blockstats")
    nodes = await guest_of(parts).execute("query-named-block-nodes", {"flat": True})
    modes = {one["node-name"]: one["cache"]["direct"] for one in nodes}

    def chain(node):
        return [modes[node["parent"]["node-name"]], *chain(node.get("backing"))] if node else []

    names = {one["qdev"].split("/")[3].removeprefix("device-"): one for one in stats}
    return {name: chain(one) for name, one in names.items() if name != "seed"}


async def ring(parts, number=0):
    device = {"path": f"/machine/peripheral/nic{number}", "property": "rx_queue_size"}
    return await guest_of(parts).execute("qom-get", device)


async def test_a_vm_gets_the_new_defaults_only_once_all_releases_have_them(host, monkeypatch):
    async with host.running() as parts:

        async def created(name, **more):
            request = CreateVm(
                name=name, memory_bytes=64 * MIB, disk_bytes=MIB, start=False, **more
            )
            started = await parts.vm_creation.create(request, "test", ANN, here=True)
            await ended(parts, await parts.tasks.wait_ended(started["task"]["id"]))
            vm = vm_named(parts.inventory, name)
            return vm.disk_cache, vm.nics[0].receive_ring

        assume_peers(monkeypatch, parts, NEW)
        assert await created("new") == ("auto", 1024)
        assert await created("declined", disk_cache="cached", nic_ring=256) == ("cached", 0)
        assert await created("emulated", nic_model="e1000e") == ("auto", 0)
        with pytest.raises(VmInvalidError, match="receive ring of 300"):
            await created("odd", nic_ring=300)
        assume_peers(monkeypatch, parts, NEW._replace(has_reported=False))
        assert await created("early") == ("cached", 0)
        assume_peers(monkeypatch, parts, NEW, OLD)
        assert await created("plain") == ("cached", 0)
        assert required_version(vm_named(parts.inventory, "plain")) < SPEED_SPEC_VERSION
        assert await created("asked", disk_cache="direct", nic_ring=512) == ("direct", 512)


def test_an_older_node_is_not_told_to_use_the_page_cache():
    request = CreateVm(name="web", disk_cache="cached")
    assert "disk_cache" not in _for_release(request, OLD.spec_version).model_fields_set
    assert _for_release(request, NEW.spec_version).disk_cache == "cached"
    assert "disk_cache" not in CreateVm(name="web", disk_cache=None, tpm=True).model_fields_set


async def test_direct_io_lasts_through_snapshots_and_moves_and_spares_the_image(
    host, other, tmp_path
):
    (tmp_path / "base.raw").write_bytes(b"\7" * 2 * MIB)
    async with host.running() as parts:
        await bring(parts, "base", tmp_path / "base.raw", "disk")
        await create(parts, "db", image="base", disk_bytes=2 * MIB, disk_cache="auto")
        assert await direct_files(parts) == {"root": [True, False]}
        await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="one", memory=False))
        await write(parts, "write -P 1 0 1M")
        assert await direct_files(parts) == {"root": [True, True, False]}
        await do(parts, parts.snapshots.delete, DeleteSnapshot(vm="db", snapshot="one"))
        assert await direct_files(parts) == {"root": [True, False]}

        await move(parts, "other")
        await do(
            parts, parts.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB, pool="other")
        )
        await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="two", memory=False))
        assert await direct_files(parts) == {"root": [True, True], "data": [True, True]}
        vm = vm_named(parts.inventory, "db")
        aio = (await guest_of(parts).disk_io()).aio
        assert aio[str(other / "machines" / vm.id)] == "native"
        assert await mebibytes(parts) == [1, 7]


async def test_a_qemu_that_was_started_with_the_page_cache_keeps_it(host, other):
    async with host.running() as parts:
        await create(parts, "db")
        assert (await parts.vms.edit(EditVm(vm="db", disk_cache="direct")))["restart_needed"]
        await do(
            parts, parts.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB, pool="other")
        )
        assert await direct_files(parts) == {"root": [False], "data": [False]}


def test_the_record_of_one_qemu_lets_no_other_have_native_aio(tmp_path):
    run = tmp_path / "run" / "vm"
    later_aio.run_records.prepare(run)
    first = later_aio.Process("vm", 10, 500)
    later_aio.save(run, first, {"/pool": "native"})
    assert later_aio.load(run, first) == {"/pool": "native"}
    assert later_aio.load(run, first._replace(started=900)) is None


@pytest.fixture
def ramfs(other, monkeypatch):
    subprocess.run(["mount", "-t", "ramfs", "ramfs", other], check=True)
    statvfs = os.statvfs  # A ramfs reports no free space.
    monkeypatch.setattr(
        os, "statvfs", lambda path: statvfs(other.parent if str(other) in str(path) else path)
    )
    yield
    subprocess.run(["umount", "--lazy", other], check=True)


@pytest.mark.root("mounts a ramfs")
async def test_without_direct_io_auto_uses_the_cache_and_direct_is_refused(host, ramfs):
    refusal = r"pool other \(ramfs\) has no direct I/O"
    async with host.running() as parts:
        with pytest.raises(VmUnavailableError, match=refusal):
            await create(parts, "db", pool="other", disk_cache="direct")
        await create(parts, "web", disk_cache="direct", start=False)
        with pytest.raises(VmUnavailableError, match=refusal):
            await parts.disks.add(AddDisk(vm="web", name="x", size_bytes=MIB, pool="other"), "")

        await create(parts, "db", disk_cache="auto")
        await move(parts, "other")
        assert await direct_files(parts) == {"root": [False]}
        with pytest.raises(VmUnavailableError, match=refusal):
            await parts.vms.edit(EditVm(vm="db", disk_cache="direct"))


async def test_io_threads_are_refused_for_files_and_a_vm_that_has_them_starts_without(host):
    reason = "QEMU can lose an I/O thread's interrupt|an older QEMU can abort"
    async with host.running() as parts:
        with pytest.raises(VmUnavailableError, match=reason):
            await create(parts, "db", io_threads=True)
        vm = await create(parts, "db", start=False)
        with pytest.raises(VmUnavailableError, match=reason):
            await parts.vms.edit(EditVm(vm="db", io_threads=True))
        # As after a fail-over from a host with a newer QEMU, or a restore from Ceph.
        vm = await parts.inventory.update(vm.id, io_threads=True)
        assert await parts.admission.dry_run(vm, Purpose.MIGRATE, runs=True) == {}
        await do(parts, parts.commands.start, OfVm(vm=vm.id))
        assert await guest_of(parts).execute("query-iothreads") == []
        warning = (await parts.vms.view(vm.id))["io_threads_warning"]
        assert re.match(f"no I/O thread for root: .*({reason})", warning)
        await parts.vms.edit(EditVm(vm="db", description="other changes are not refused"))


async def test_a_migration_keeps_the_rings_and_needs_a_pool_with_direct_io(hosts, monkeypatch):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "db", disk_cache="direct", nic_ring=512)
        await write(a, "write -P 3 0 1M")
        assert (await a.vms.edit(EditVm(vm="db", nic_ring=256)))["restart_needed"]
        theirs = b.pools.get("local").path
        with monkeypatch.context() as patched:
            patched.setattr(direct_support, "_probe", lambda pool: "none" * (pool.path == theirs))
            with pytest.raises(VmError, match="--disk-cache to auto"):
                await do(a, a.migration.migrate, MigrateVm(vm="db", to="b"))
        await do(a, a.migration.migrate, MigrateVm(vm="db", to="b"))
        assert (await ring(b), await direct_files(b)) == (512, {"root": [True]})
        assert await mebibytes(b) == [3]
        assert vm_named(b.inventory, "db").nics[0].receive_ring == 0


@pytest.mark.parametrize(("peer", "entries"), [(NEW, 1024), (OLD, 256)])
async def test_a_hot_plugged_nic_gets_the_large_ring_if_all_releases_have_it(
    host, monkeypatch, peer, entries
):
    async with host.running() as parts:
        vm = await create(parts, "db", start=False)
        await parts.inventory.update(vm.id, nics=())
        await do(parts, parts.commands.start, OfVm(vm=vm.id))
        assume_peers(monkeypatch, parts, peer)
        result = await do(parts, parts.nics.add, AddNic(vm="db", network="user"))
        assert result["nic"]["receive_ring"] == await ring(parts) == entries


async def test_an_import_has_the_cache_mode_of_its_source(host, other, tmp_path):
    config = "virtio0: local:root.raw,cache=none,aio=io_uring\nnet0: virtio=52:54:00:00:00:07\n"
    (tmp_path / "100.conf").write_text(config + "memory: 64\n")
    (tmp_path / "root.raw").write_bytes(bytes(MIB))
    package = pack([tmp_path / "100.conf", tmp_path / "root.raw"]).read_bytes()
    async with host.running() as parts:
        request, upload = SendVm(name="db", foreign=True), Upload(parts_of(package))
        result = await ended(parts, await parts.foreign_imports.receive(request, "test", upload))
        vm = vm_named(parts.inventory, "db")
        assert (vm.disk_cache, vm.nics[0].receive_ring) == ("direct", 1024)
        assert "aio=io_uring of virtio0: the disk has aio=native" in result["not_carried_over"]
