"""The disks of a VM at real libvirt are copied while the VM runs here."""

import os
import signal
from pathlib import Path

import pytest
import trio

from bench.lab.netns import run
from bench.vm.boot_sector import BOOT_SECTOR, HAS_READ
from novacron.api.operations import response_models
from novacron.orchestration.frame.requests import DeleteVm, OfVm, StopVm
from novacron.orchestration.storage.requests import CloneVm, ResizeDisk, TakeSnapshot
from novacron.orchestration.vms.live_copies import copies, imports
from novacron.orchestration.vms.live_copies.host_shutdown import serve_source
from novacron.units import GIB, KIB
from novacron.vm.errors import VmConflictError
from novacron.vm.live import remote_copy, sparse_copy
from novacron.vm.sources.connection import connect
from novacron.vm.storage import backup_chains, nbd
from tests.orchestration.backups.nodes import assert_no_leftovers
from tests.orchestration.disk_contents import mebibytes
from tests.orchestration.firmware import halting_firmware as halting_firmware
from tests.orchestration.qemu_host import MIB, disk_path, do, ended, failure, state, until
from tests.orchestration.storage.lvm.nodes import POOL, san_cluster
from tests.orchestration.vms.live_copies.imported import (
    HOLDER,
    WORK,
    assert_same,
    copied,
    import_vm,
    importing_node,
    own_copies,
    progress,
    write,
)
from tests.vm.sources.lab import make_disk
from tests.vm.sources.libvirt_lab import LibvirtHost
from tests.vm_names import id_of

pytestmark = [pytest.mark.slow, pytest.mark.root("a source has namespaces of its own")]

TIB = 1024 * GIB
CRAWL = {"limit_bytes_per_second": 1}
"""One cluster is copied, and then none until the limit is removed."""


@pytest.fixture(scope="module")
def libvirt(tmp_path_factory):
    with LibvirtHost(tmp_path_factory.mktemp("source")) as host:
        yield host


@pytest.fixture
def source(libvirt, monkeypatch):
    monkeypatch.setattr(copies, "POLL_INTERVAL_SECONDS", 0.05)
    monkeypatch.setattr(sparse_copy, "SLICE_SECONDS", 0.2)
    monkeypatch.setattr(backup_chains, "IMPORT_RECONNECT_SECONDS", 1)
    yield libvirt
    libvirt.clear()


@pytest.fixture
def requested(monkeypatch):
    """The offset and length of each request with which the copy fetches data."""
    found, begin = [], nbd.Export.begin_copy_on_read

    async def record(export, offset, length):
        found.append((offset, length))
        await begin(export, offset, length)

    monkeypatch.setattr(nbd.Export, "begin_copy_on_read", record)
    return found


def twin_disks(tmp_path, name, size_bytes, data, **more):
    """Return a disk for the source, and a copy on which the test repeats the guest's writes."""
    return [
        make_disk(tmp_path / folder / f"{name}.qcow2", size_bytes, "qcow2", data=data, **more)
        for folder in ("there", "expected")
    ]


async def write_both(parts, expected, command, disk="root"):
    await write(parts, command, disk)
    await trio.run_process(["qemu-io", "-c", command, expected])


def break_link(source):
    source.link.cut()
    source.link.reset()


@pytest.mark.usefixtures("real_firmware")
async def test_a_guest_writes_while_only_the_data_of_its_disks_is_copied(
    host, source, tmp_path, requested
):
    scattered = {5 * GIB + number * 200 * KIB: os.urandom(4 * KIB) for number in range(8)}
    data = {MIB: os.urandom(3 * MIB), **scattered, TIB - 512: b"\x09" * 512}
    root, expected_root = twin_disks(tmp_path, "root", TIB, data)
    # A fully allocated file reports no holes, so the source scans it.
    filled = {0: bytes(24 * MIB), 9 * MIB: b"\x05" * KIB}
    second, expected = (
        make_disk(tmp_path / name, 24 * MIB, data=filled, boot=False) for name in ("data", "copy")
    )
    before = root.read_bytes(), second.read_bytes()
    async with importing_node(host, source.address()) as a:
        id = await import_vm(a, source.define("shop", [root, second]), **CRAWL)
        await write_both(a, expected_root, f"write -qP 7 {2 * MIB + 512} 1k")
        await write_both(a, expected_root, f"write -qz {3 * MIB} 64k")
        await write(a, f"write -qP 8 {20 * MIB} 1k", "data")
        await trio.run_process(["qemu-io", "-fraw", f"-cwrite -qP 8 {20 * MIB} 1k", expected])
        await until(lambda: (progress(a)["written_bytes"] or 0) >= 2 * KIB, "the count of writes")
        view = response_models.Vm.model_validate(await a.vms.view(id_of(a, "db")))
        assert (view.live_import.disks, view.live_restore) == (["root", "data"], None)
        assert view.live_import.copied_bytes <= 64 * KIB
        secret = source.private_key.splitlines()[3].encode()
        for name in ("cmdline", "environ"):
            assert secret not in await trio.Path(f"/proc/{view.pid}/{name}").read_bytes()
        for action, request in (
            (a.snapshots.create, TakeSnapshot(vm="db", name="early")),
            (a.disks.resize, ResizeDisk(vm="db", disk="data", size_bytes=64 * MIB)),
            (a.clones.clone, CloneVm(vm="db", name="twin")),
        ):
            error = await failure(a, await action(request, "test"))
            assert error["why"] == "an import is still copying the disks of db from source old"
        await assert_no_leftovers(a)

        await a.copies.set_limit(id, 0)
        await copied(a)
        assert_same(a, expected_root, expected)
        assert a.owner.calls == ["copied shop"]
        assert 3 * MIB < sum(length for _, length in requested) < 4 * MIB
        used = [disk_path(a, one).stat().st_blocks * 512 for one in a.inventory.vms[id].disks]
        assert (used[0] < 6 * MIB, used[1] < 2 * MIB) == (True, True), used
        assert (await a.vms.view(id_of(a, "db")))["live_import"] is None
        await do(a, a.snapshots.create, TakeSnapshot(vm="db", name="late"))
        await until(lambda: not source.processes("qemu-nbd"), "the end of the source's servers")
    assert (root.read_bytes(), second.read_bytes()) == before


async def test_a_volume_is_scanned_at_the_source_while_its_guest_uses_it(
    host, source, tmp_path, requested
):
    size, go = 200 * MIB + 512, tmp_path / "go"
    data = {32 * MIB - 1: b"ab", 100 * MIB + 511: b"c", size - 1: b"d"}
    file, expected = (make_disk(tmp_path / name, size, data=data) for name in ("a", "expected"))
    device = Path(run(["losetup", "--find", "--show", "--read-only", str(file)]).strip())
    held = f'[ $1 = convert ] && until [ -e {go} ]; do sleep 0.05; done; exec $real "$@"'
    try:
        async with importing_node(host, source.address()) as a:
            with source.replaced("qemu-img", held):
                await import_vm(a, source.define("shop", [device]))
                await until(lambda: [*source.path("/run/tmp").glob("*-scan.*")], "the first scan")
                # The rest of each cluster comes from the source, whose scan has not moved.
                for offset in (100 * MIB + KIB, 150 * MIB):
                    await write(a, command := f"write -qP 7 {offset} 512")
                    await trio.run_process(["qemu-io", "-fraw", "-c", command, expected])
                assert (progress(a)["percent"], progress(a)["problem"], requested) == (0, "", [])
                source.link.reset()
                go.touch()
                await copied(a)
        assert_same(a, expected)
        # After a broken link, clusters may be requested again, in other pieces.
        clusters = {
            at for start, count in requested for at in range(start, start + count, 64 * KIB)
        }
        assert clusters == {0, 32 * MIB - 64 * KIB, 32 * MIB, 100 * MIB, 200 * MIB}
    finally:
        go.touch()
        run(["losetup", "--detach", str(device)])


async def test_a_killed_node_and_qemu_resume_at_the_recorded_position(
    host, source, tmp_path, requested, monkeypatch
):
    monkeypatch.setattr(remote_copy, "CHECKPOINT_SECONDS", 0)
    data = {number * 100 * GIB + MIB: os.urandom(MIB) for number in range(8)}
    root, expected = twin_disks(tmp_path, "root", TIB, data)
    async with importing_node(host, source.address()) as a:
        id = await import_vm(a, source.define("shop", [root]), **CRAWL)
        await write_both(a, expected, f"write -qP 7 {700 * GIB + MIB + 512} 1k")
        await a.copies.set_limit(id, 512 * KIB)
        await until(lambda: a.inventory.vms[id].disks[0].restoring.position_bytes > 100 * GIB)
        await a.copies.set_limit(id, 1)
        await until(lambda: a.inventory.vms[id].importing.writes.total_bytes == KIB)
        pid = state(a, "db")["pid"]
    os.kill(pid, signal.SIGKILL)

    requested.clear()
    async with importing_node(host, source.address()) as a:
        assert progress(a)["copied_bytes"] > MIB
        assert progress(a)["written_bytes"] == KIB
        await a.copies.set_limit(id, 0)
        await copied(a)
        assert min(requested)[0] > 100 * GIB
        assert_same(a, expected)
        await assert_no_leftovers(a)


@pytest.mark.usefixtures("real_firmware")
async def test_a_cut_link_pauses_a_guest_that_lacks_a_block_and_a_trial_copies_nothing(
    host, source, tmp_path, requested
):
    root = make_disk(tmp_path / "root", data={MIB // 2: os.urandom(MIB)}, boot=BOOT_SECTOR[:510])
    async with importing_node(host, source.address()) as a:
        id = await import_vm(a, source.define("shop", [root]), trial=True)
        guest, console = (
            a.power.state(id).guest,
            Path((await a.vms.view(id_of(a, "db")))["console_log"]),
        )
        await until(lambda: HAS_READ in console.read_bytes(), "the boot")
        break_link(source)
        await until(lambda: imports._waiting.values == {("db",): 1}, "the metric of the alert")
        assert "cannot read source old" in progress(a)["problem"]
        assert guest.state == "running"
        await guest.execute("system_reset")
        await until(lambda: guest.state == "paused", "the pause")

        source.link.restore()
        await until(lambda: console.read_bytes().count(HAS_READ) == 2, "the second boot")
        assert (progress(a)["problem"], imports._waiting.values, requested) == ("", {}, [])
        assert disk_path(a, a.inventory.vms[id].disks[0]).stat().st_blocks * 512 < MIB // 2
        error = await failure(a, await a.snapshots.create(TakeSnapshot(vm="db", name="x"), "test"))
        assert "is a trial import" in error["why"]
        with root.open("r+b") as file:
            os.pwrite(file.fileno(), b"changed", MIB)
        await until(lambda: progress(a)["halted"], "the halt")
        a.copies._update_gauge()
        assert not imports._halted.values
        result = await do(a, a.vms.delete, DeleteVm(vm="db", force=True))
        assert (result["warning"], a.owner.calls) == ("the guard is lifted", ["cancelled shop"])
        assert not a.hypervisor.directory(id).exists()


async def test_a_start_at_the_source_during_a_cut_halts_the_import_for_good(
    host, source, tmp_path, requested
):
    root = make_disk(tmp_path / "root", data={MIB: os.urandom(MIB)})
    there = source.define("shop", [root])

    async def assert_halted(a):
        await until(lambda: imports._halted.values == {("db",): 1}, "the metric of the alert")
        await until(lambda: a.power.state(id).guest.state == "paused", "the pause")
        assert not imports._waiting.values
        assert "vm import db --cancel" in progress(a)["remedy"]
        with pytest.raises(VmConflictError, match="halted"):
            await a.commands.resume(OfVm(vm="db"))
        assert not source.processes("qemu-nbd")

    async with importing_node(host, source.address()) as a:
        id = await import_vm(a, there, **CRAWL)
        await write(a, f"write -qP 7 {8 * MIB} 128k")
        await until(lambda: requested, "the first request")
        break_link(source)
        await until(lambda: not source.processes("qemu-nbd"), "the end of the source's servers")
        await trio.to_thread.run_sync(source.start_anyway, there)
        await trio.to_thread.run_sync(source.virsh, "destroy", there)
        await a.copies.set_limit(id, 0)
        source.link.restore()
        await assert_halted(a)
        await a.power.state(id).guest.resume()
    imports._halted.values.clear()

    async with importing_node(host, source.address()) as a:
        await assert_halted(a)
        await do(a, a.commands.stop, StopVm(vm="db", force=True))
        assert "was halted" in (await failure(a, await a.commands.start(OfVm(vm="db"), "t")))["why"]
        deletion = await a.provisioner.delete(a.inventory.vms[id], caller="t", discards_writes=True)
        result = await ended(a, deletion)
        assert "the guest has written at least 128 KiB since its start here" in result["warning"]
        assert a.owner.calls == ["cancelled shop"]
        await until(lambda: not imports._halted.values, "the end of the alert")


async def test_a_disk_that_changes_during_its_copy_never_counts_as_copied(
    host, source, tmp_path, monkeypatch
):
    root = make_disk(tmp_path / "root", data={MIB: os.urandom(MIB)})
    advance = sparse_copy.SparseCopy.advance

    async def change_after_the_last_block(copy, qemu):
        if is_done := await advance(copy, qemu):
            with root.open("r+b") as file:
                os.pwrite(file.fileno(), b"changed", MIB)
        return is_done

    monkeypatch.setattr(sparse_copy.SparseCopy, "advance", change_after_the_last_block)
    async with importing_node(host, source.address()) as a:
        id = await import_vm(a, source.define("shop", [root]), start=False)
        with pytest.raises(VmConflictError, match="cannot import db"):
            await a.copies.wait_copied(id, lambda view: None)
        path = disk_path(a, a.inventory.vms[id].disks[0])
        info = await trio.run_process(["qemu-img", "info", "-U", path], capture_stdout=True)
        assert backup_chains.UNCOPIED.encode() in info.stdout
        result = await do(a, a.vms.delete, DeleteVm(vm="db", force=True))
        assert result["warning"].startswith("the guest has not run here")
        assert a.owner.calls == ["cancelled shop"]


async def test_a_lost_guard_is_set_again_and_a_host_shutdown_serves_the_disks(
    host, source, tmp_path, monkeypatch
):
    (runtime := tmp_path / "runtime").mkdir()
    monkeypatch.setenv("RUNTIME_DIRECTORY", str(runtime))
    root = make_disk(tmp_path / "root", data={MIB: os.urandom(MIB)})
    there = source.define("shop", [root])
    async with importing_node(host, source.address()) as a:
        id = await import_vm(a, there, start=False, **CRAWL)
        vm, socket = a.inventory.vms[id], tmp_path / "import-10"
    [kept] = runtime.iterdir()
    assert kept.stat().st_mode & 0o777 == 0o600

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve_source, None, vm, tmp_path)
        await until(socket.is_socket, "the link")
        async with await trio.open_unix_socket(socket) as stream:
            export = await nbd.Export.open(stream, "")
            assert await export.read(MIB, KIB) == root.read_bytes()[MIB : MIB + KIB]
        nursery.cancel_scope.cancel()

    async with connect(source.address()) as driver:
        await driver.unguard(there, HOLDER)
        async with importing_node(host, source.address()) as a:
            await a.copies.set_limit(id, 0)
            await copied(a)
            assert_same(a, root)
            await until(lambda: not list(runtime.iterdir()), "the removal of the credentials")
        assert (await driver.read_guard(there)).holder == HOLDER


async def test_a_disk_is_copied_into_a_volume_group(source, new_data_directory, tmp_path):
    data = {MIB: b"\x01" * 2 * MIB}
    root = make_disk(tmp_path / "root", 4 * MIB, data=data, boot=False)
    async with san_cluster("a", new_data_directory, tmp_path) as cluster:
        a = cluster.members[0].parts
        a.stop_work(WORK)
        async with own_copies(a, source.address()):
            id = await import_vm(a, source.define("shop", [root]), pool=POOL, **CRAWL)
            await write(a, "write -qP 7 2M 1M")
            await do(a, a.commands.stop, StopVm(vm="db", force=True))
            assert (await a.pool_service.check(POOL))["findings"] == []
            await a.copies.set_limit(id, 0)
            await copied(a)
            assert await mebibytes(a) == [0, 1, 7, 0]
