"""A confined QEMU runs from block devices that it has only as descriptors."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
import trio

from novacron.units import MIB
from novacron.vm.errors import VmUnavailableError
from novacron.vm.qemu import command_line, installation, local_processes, passed_devices
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.launcher import Launch
from novacron.vm.qemu.passed_devices import InheritedDevices
from novacron.vm.qemu.processes import Process
from novacron.vm.qemu.qmp import QmpError
from novacron.vm.storage import block_jobs, block_nodes, qcow2
from tests.waiting import DEADLINE

pytestmark = pytest.mark.root("attaches loop devices")
VM = "00000000-0000-4000-8000-000000000001"


def run(*command):
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


@pytest.fixture
def device(tmp_path):
    """Attaches an empty qcow2 volume with sectors of 4 KiB, and returns its path."""
    attached = []

    def attach(name, *options):
        path = tmp_path / name
        run("qemu-img", "create", "-f", "qcow2", *options, path, "4M")
        os.truncate(path, 16 * MIB)
        attached.append(run("losetup", "--find", "--show", "--sector-size=4096", path))
        return attached[-1]

    yield attach
    for path in attached:
        run("losetup", "--detach", path)


def volume(path, backing=None):
    return {"driver": "qcow2", "file": {"driver": "host_device", "filename": path}} | {
        "backing": backing
    }


def modes(guest):
    """The access mode of each block device that QEMU has open, which must bypass the page cache."""
    found = {}
    for link in Path(f"/proc/{guest.process.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            if link.is_block_device():
                flags = int((link.parent.parent / "fdinfo" / link.name).read_text().split()[3], 8)
                assert flags & os.O_DIRECT
                found[os.readlink(link)] = flags & os.O_ACCMODE
    return found


@contextlib.asynccontextmanager
async def running(launcher, directory, *nodes):
    argv = [shutil.which(installation.PROGRAM), "-nodefaults", "-display", "none", "-m", "16"]
    argv += ["-uuid", VM, "-sandbox", command_line.SANDBOX]
    argv += ["-qmp", f"unix:{command_line.MONITOR},server=on,wait=off"]
    with contextlib.closing(InheritedDevices()) as devices:
        options = [("blockdev", json.dumps(node)) for node in nodes]
        for name, value in await devices.open(options, command_line.FIRST_DEVICE_DESCRIPTOR):
            argv += [f"-{name}", value]
        argv += ["-device", "virtio-blk-pci,id=root,drive=root"]
        launch = Launch(VM, tuple(argv), str(directory), log=str(directory / "log"))
        child = await launcher.start(launch._replace(descriptors=tuple(devices.descriptors)))
    process = Process(VM, child.pid, child.started)
    guest = Guest(VM, "db", local_processes, process, directory, lambda _: None, launcher.kill)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(guest.supervise)
        try:
            await guest.wait_started(DEADLINE)
            assert not guest.ended.is_set(), (directory / "log").read_text()
            yield guest
            await guest.terminate()
        finally:
            with contextlib.suppress(ProcessLookupError):
                if not guest.ended.is_set():
                    os.kill(child.pid, signal.SIGKILL)


async def write(guest, pattern):
    line = {"command-line": f'qemu-io -d root/virtio-backend "write {pattern}"'}
    assert await guest.execute("human-monitor-command", line, within=DEADLINE) == ""


async def test_a_chain_is_snapshotted_and_merged_and_its_spare_devices_are_closed(
    launcher, device, tmp_path
):
    # No header names anything that exists: QEMU must not follow them.
    below = ("-u", "-F", "qcow2", "-b")
    base, top, new = device("base"), device("top", *below, "one"), device("new", *below, "two")
    iso = device("iso")
    (directory := tmp_path / "run").mkdir()
    disk = volume(top, volume(base)) | {"node-name": "root"}
    medium = volume(iso) | {"node-name": "iso", "read-only": True}
    async with running(launcher, directory, disk, medium) as guest:
        assert modes(guest) == {base: os.O_RDWR, top: os.O_RDWR, iso: os.O_RDONLY}
        await write(guest, "-P 1 0 2M")
        by_path = {"driver": "host_device", "filename": new, "node-name": "direct"}
        with pytest.raises(QmpError, match="denied"):
            await guest.execute("blockdev-add", by_path)

        overlay = "json:" + json.dumps({"file": await guest.device_options(new)})
        switch = {"node-name": "root", "snapshot-file": overlay, "snapshot-node-name": "new"}
        await guest.execute("blockdev-snapshot-sync", switch | {"mode": "existing"})
        await write(guest, "-P 2 1M 2M")
        nodes = await block_nodes.open_files(guest)
        assert nodes.keys() == {base, top, new, iso}

        await block_jobs.start(guest, "block-commit", {"device": "new", "base-node": nodes[base]})
        await block_jobs.wait_copied(guest, None)
        await guest.pause()
        await block_jobs.complete(guest)
        await block_jobs.finalize(guest, "new")
        await block_jobs.close_node(guest, "root")
        await block_jobs.close_node(guest, "iso")
        await guest.resume()
        assert modes(guest) == {base: os.O_RDWR}

    assert qcow2.read_header(Path(base)).backing == ""
    reads = ("read -P 1 0 1M", "read -P 2 1M 2M", "read -P 0 3M 1M")
    run("qemu-io", "-r", "-f", "qcow2", *(word for one in reads for word in ("-c", one)), base)


async def test_only_a_block_device_is_passed(tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(VmUnavailableError, match="cannot open"):
        await passed_devices.pass_to_running(None, volume(str(tmp_path / "file")))
