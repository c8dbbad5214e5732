"""Disks get the best ``aio`` that works; what is added to a running VM follows."""

import json

import pytest

from novacron.orchestration.storage.requests import AddDisk
from novacron.system import mountinfo
from novacron.vm.errors import VmUnavailableError
from novacron.vm.live import point_in_time
from novacron.vm.qemu import disk_io
from novacron.vm.qemu.aio_probe import AioProbe
from novacron.vm.qemu.disk_io import DiskIo, suits_native_aio
from novacron.vm.qemu.launcher import Launcher
from novacron.vm.spec import Disk, SourceExport
from novacron.vm.storage import backup_chains, mounts
from tests.orchestration.qemu_host import MIB, Host, create, ended, layers, take
from tests.vm_names import vm_named


@pytest.mark.parametrize(
    ("file_system", "direct", "suits"),
    [
        ("ext4", False, False),
        ("xfs", True, True),
        ("gfs2", True, True),
        ("gfs2", False, False),
        ("nfs4", True, False),
        ("", False, False),
    ],
)
def test_modes_fit_the_file_system(file_system, direct, suits):
    assert suits_native_aio(file_system, direct=direct) is suits


def test_the_innermost_and_latest_mount_tells_the_file_system(tmp_path, monkeypatch):
    monkeypatch.setattr(mountinfo, "MOUNTINFO", tmp_path / "mountinfo")
    mountinfo.MOUNTINFO.write_text(
        "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n"
        "2 1 0:2 / /pool rw - autofs systemd-1 rw\n"
        "3 2 0:3 / /pool rw - nfs4 server:/pool rw\n"
    )
    assert [mounts.file_system_of(path) for path in ("/pool/vms", "/pool2")] == ["nfs4", "ext4"]


def test_the_source_of_a_live_import_does_not_hide_the_modes_of_a_running_qemu():
    disk = Disk.model_construct(slot=4, restoring=SourceExport.model_construct())
    file = {"driver": "file", "filename": "/pool/vm/root.qcow2", **disk_io.aio_options("native")}
    root = {"driver": "qcow2", "file": file, "cache": {"direct": True}}
    nodes = [*backup_chains.backing_blockdevs(disk), root]
    line = "\0".join(word for node in nodes for word in ("-blockdev", json.dumps(node)))
    assert disk_io.of_command_line(line) == DiskIo({"/pool/vm": "native"}, is_direct=True)


async def test_a_host_whose_aio_limit_is_used_up_warns_with_the_remedy(caplog):
    class UsedUp:
        async def run_and_capture(self, *_):
            return "Resource temporarily unavailable\n"

    assert not await AioProbe(UsedUp(), None)._is_usable(None)
    [record] = caplog.records
    assert (record.levelname, "raise fs.aio-max-nr" in record.message) == ("WARNING", True)


@pytest.fixture
def host(tmp_path):
    host = Host(tmp_path)
    yield host
    host.end()


async def iothread_of(guest, disk):
    device = {"path": f"/machine/peripheral/device-{disk}", "property": "iothread"}
    return await guest.execute("qom-get", device)


@pytest.mark.slow
@pytest.mark.parametrize("started_with", ["native", "a failed probe", "the defaults"])
async def test_overlays_and_new_disks_follow_the_running_qemu(host, monkeypatch, started_with):
    async def as_earlier_releases(*_, **__):
        return DiskIo()

    async def fail(*_, **__):
        raise VmUnavailableError("the probe failed")

    monkeypatch.setattr(disk_io, "suits_native_aio", lambda *_, **__: True)
    async with host.running(accelerator="tcg") as parts:
        with monkeypatch.context() as patched:
            if started_with == "the defaults":
                patched.setattr(AioProbe, "choose", as_earlier_releases)
            elif started_with == "a failed probe":
                patched.setattr(Launcher, "run_and_capture", fail)
            vm = await create(parts, "web")
        guest = parts.power.state(vm.id).guest
        sent, execute = [], guest.execute

        async def record(command, arguments=None, **options):
            if command in ("blockdev-add", "transaction"):
                sent.append(json.dumps(arguments))
            return await execute(command, arguments, **options)

        monkeypatch.setattr(guest, "execute", record)
        request = AddDisk(vm="web", name="data", size_bytes=MIB)
        await ended(parts, await parts.disks.add(request, "test"))
        await take(parts, "first", memory=False)
        io, qemu = await guest.disk_io(), await parts.hypervisor.qemu()
        for disk in ("root", "data"):
            assert await iothread_of(guest, disk) == ""
        # A host may lack the mode; then the VM must start all the same.
        usable = qemu.version >= disk_io.FIRST_AIO_VERSION and started_with == "native"
        usable = usable and await parts.hypervisor._aio._is_usable(qemu)
        assert list(io.aio.values()) == [started_with] * usable
        assert [text.count("aio") for text in sent] == [usable, 2 * usable]
        # QEMU 7.2 with an iothread would abort when these NBD clients disconnect.
        vm = vm_named(parts.inventory, "web")
        async with point_in_time.open_running(
            parts.pools, parts.hypervisor, vm, guest, "now", "", (), freeze=False
        ) as views:
            assert len(views) == 2
        await point_in_time.release(parts.pools, vm, guest)
        assert (await guest.execute("query-status"))["running"]
        assert layers(parts) == ["data", "data", "root", "root"]
