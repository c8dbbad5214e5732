"""The LVM service with the real device-mapper, on a LUN that is itself a mapped device."""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from novacron.vm.privileged.sockets import listen_on_unix_socket
from novacron.vm.storage.lvm.service import commands, direct_io, mappings
from novacron.vm.storage.lvm.service.client import LvmClient
from novacron.vm.storage.lvm.service.device_mapper import DeviceMapper
from novacron.vm.storage.lvm.service.devices import Devices
from novacron.vm.storage.lvm.service.host import Host
from novacron.vm.storage.lvm.service.messages import EXTENT_BYTES
from novacron.vm.storage.lvm.service.server import Server
from tests.vm.storage.lvm.service import loop_devices
from tests.vm.storage.lvm.service.test_volumes import SECRET, discard, read, write
from tests.waiting import DEADLINE

LUN = "/dev/mapper/lvm-test-lun"
SECTORS = 2**20
DATA_OFFSET = 64 * 1024**2


def run(*argv: str) -> str:
    return subprocess.run(argv, capture_output=True, text=True, check=True).stdout


@contextlib.contextmanager
def serving(directory: Path) -> Iterator[tuple[Host, LvmClient]]:
    directory.mkdir()
    nodes, path = Path("/dev", f"novacron-{directory.name}"), directory / "socket"
    host = Host(directory, directory, nodes, 0, Devices([LUN]), DeviceMapper(directory.name))
    stop, stopper = socket.socketpair()
    server = Server(host, listen_on_unix_socket(path), path)
    thread = threading.Thread(target=server.serve, args=[stop, None])
    thread.start()
    with stop:
        try:
            yield host, LvmClient(path)
        finally:
            stopper.close()
            thread.join()
            for group, name in host.mapper.mapped():
                host.mapper.remove(group, name)


@pytest.fixture
def lun() -> Iterator[None]:
    run("modprobe", "-a", "loop", "dm_mod")
    with open(os.memfd_create("lun"), "wb") as file:
        file.truncate(2 * SECTORS * 512)
        loop = loop_devices.attach(Path(f"/proc/self/fd/{file.fileno()}"))
    name = Path(LUN).name
    run("dmsetup", "create", "--noudevsync", name, "--table", f"0 {SECTORS} linear {loop} 0")
    run("dmsetup", "mknodes", name)
    yield
    run("dmsetup", "remove", "--noudevsync", "--retry", name)
    loop_devices.detach(loop)


@pytest.mark.usefixtures("lun")
async def test_a_mapping_follows_its_volume_and_hides_what_it_holds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with serving(tmp_path / "a") as (_, a), serving(tmp_path / "b") as (second, b):
        group = (await a.make_group(LUN)).uuid
        name = (await a.create(group, EXTENT_BYTES, {})).name
        neighbour = (await a.create(group, EXTENT_BYTES, {})).name
        [path] = await b.map(group, [name])
        assert (await a.mapped(group), await b.mapped(group)) == ({}, {name: False})

        # Neither the host's LVM nor blkid finds a physical volume that a guest has made.
        with direct_io.opened(Path(LUN)) as descriptor:
            write(path, 0, direct_io.read(descriptor, 0, 65536))
        mapped = second.devices.by_name(f"dm-{os.minor(path.stat().st_rdev)}")
        assert mapped.is_private
        everything = 'devices { scan_lvs = 1 obtain_device_list_from_udev = 0 hints = "none" }'
        listing = run("pvs", "--all", "--foreign", "-o", "pv_name", "--config", everything)
        seen = {os.stat(name).st_rdev for name in listing.split() if name.startswith("/dev/")}
        assert os.stat(LUN).st_rdev in seen
        assert mapped.number not in seen
        assert "LVM2_member" in commands.run(["blkid", "-p", LUN], DEADLINE).output
        assert commands.run(["blkid", "-p", str(path)], DEADLINE).output == ""

        with direct_io.opened(path) as guest:
            await a.grow(group, name, 2 * EXTENT_BYTES)
            await b.map(group, [name])
            write(path, EXTENT_BYTES, SECRET)
            assert direct_io.read(guest, EXTENT_BYTES, len(SECRET)) == SECRET
            assert read(LUN, DATA_OFFSET + 2 * EXTENT_BYTES) == SECRET  # beyond the neighbour
            assert await b.unmap(group) == [name]

            table = run("dmsetup", "table", LUN).replace(str(SECTORS), str(2 * SECTORS))
            run("dmsetup", "reload", LUN, "--table", table.strip())
            run("dmsetup", "resume", "--noudevsync", LUN)
            assert (await a.grow_group(group)).free_bytes > SECTORS * 512

            await discard(a, group, name)
            assert direct_io.is_zero(read(LUN, DATA_OFFSET + 2 * EXTENT_BYTES))
            second.mappings(group).sweep()
            with pytest.raises(OSError, match=os.strerror(errno.EIO)):
                direct_io.read(guest, 0, 1)

        await b.map(group, [neighbour])
        monkeypatch.setattr(mappings, "IDLE_SECONDS", 0)
        second.mappings(group).sweep()
        assert (await b.mapped(group), os.listdir(path.parent)) == ({}, [])
