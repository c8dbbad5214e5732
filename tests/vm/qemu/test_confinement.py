"""What a process that the launcher started may touch."""

from __future__ import annotations

import os
import pwd
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import pytest
import trio

from novacron.config.vm import VmSettings
from novacron.data_directory import DataDirectory
from novacron.vm.errors import VmInvalidError, VmUnavailableError
from novacron.vm.qemu import local_processes
from novacron.vm.qemu.access import QemuGroup, choose_qemu_user
from novacron.vm.qemu.command_line import memory_bytes
from novacron.vm.qemu.installation import QemuLocator
from novacron.vm.qemu.launcher import PROGRAM, Launch, Launcher
from novacron.vm.qemu.local_processes import wait_for_exit
from novacron.vm.qemu.qmp import QmpMonitor
from novacron.vm.spec import Disk, Nic, Publish, Vm
from novacron.vm.storage.qemu_img import create
from tests.vm.devices.lines import line
from tests.vm.launching import nothing_left
from tests.waiting import DEADLINE

MIB = 1024**2
as_root = pytest.mark.root("runs QEMU as another user")


@pytest.fixture
def open_data() -> Iterator[DataDirectory]:
    """A data directory that another user can reach, unlike those in pytest's own."""
    root = Path(tempfile.mkdtemp(prefix="novacron-test-"))
    data = DataDirectory(root)
    try:
        with nothing_left(data):
            yield data
    finally:
        shutil.rmtree(root)


def lay_out(data: DataDirectory) -> Path:
    """Secrets, an image and a machine's directory, which is returned."""
    data.secrets.mkdir(mode=0o700)
    (data.secrets / "key").write_text("secret")
    data.root.joinpath("identity.json").write_text("secret")
    images = data.root / "vm" / "images"
    images.mkdir(parents=True)
    (images / "image").write_text("image")
    machine = data.root / "vm" / "machines" / "one"
    machine.mkdir(mode=0o700, parents=True)
    return machine


async def said_by(launcher: Launcher, data: DataDirectory, script: str) -> str:
    """What a shell says that is started as the QEMU of a machine would be."""
    machine = data.root / "vm" / "machines" / "one"
    launch = Launch(
        id="machine",
        argv=("/bin/sh", "-c", script),
        directory=str(machine),
        log=str(data.root / "vm" / "log"),
        read_only=(str(data.root / "vm" / "images"),),
    )
    child = await launcher.start(launch)
    await wait_for_exit(child.pid, child.started)
    return (data.root / "vm" / "log").read_text()


async def test_it_reads_its_image_and_none_of_the_nodes_secrets(
    launcher: Launcher, launcher_data: DataDirectory
) -> None:
    lay_out(launcher_data)
    root = launcher_data.root
    script = (
        f"cat {root}/vm/images/image; echo; "
        f"for file in {root}/secrets/key {root}/identity.json /etc/passwd; do cat $file; done; "
        f"echo more >{root}/vm/images/image; "
        "echo mine >file && cat file"
    )
    said = (await said_by(launcher, launcher_data, script)).splitlines()
    assert said[0] == "image"
    assert said[-1] == "mine"
    assert "secret" not in {line.strip() for line in said}
    assert sum("Permission denied" in line for line in said) == 4


async def test_a_qemu_outside_usr_reads_its_firmware_and_no_other_file_of_its_prefix(
    launcher: Launcher, launcher_data: DataDirectory, tmp_path: Path
) -> None:
    machine = lay_out(launcher_data)
    prefix = tmp_path / "opt"
    names = ("share/qemu/bios.bin", "lib/qemu/module.so", "share/novacron/key", "notes")
    for name in names:
        (prefix / name).parent.mkdir(parents=True, exist_ok=True)
        (prefix / name).write_text(f"{name}\n")
    (prefix / "bin").mkdir()
    shutil.copy("/bin/cat", prefix / "bin" / "cat")
    (tmp_path / "cat").symlink_to(prefix / "bin" / "cat")
    argv = (str(tmp_path / "cat"), *(str(prefix / name) for name in names))
    child = await launcher.start(Launch("machine", argv, str(machine), log=str(machine / "log")))
    await wait_for_exit(child.pid, child.started)
    said = (machine / "log").read_text().splitlines()
    assert said[:2] == list(names[:2])
    assert ["Permission denied" in line for line in said[2:]] == [True, True]


async def test_a_file_that_it_is_to_use_and_that_is_missing_is_named(
    launcher: Launcher, launcher_data: DataDirectory
) -> None:
    machine = lay_out(launcher_data)
    launch = Launch("machine", ("/bin/true",), str(machine), read_only=("/no/image",))
    with pytest.raises(VmUnavailableError, match="/no/image: No such file"):
        await launcher.start(launch)


async def test_it_cannot_ask_the_launcher_for_anything(
    launcher: Launcher, launcher_data: DataDirectory
) -> None:
    lay_out(launcher_data)
    script = (
        "exec /usr/bin/python3 -c 'import socket; s = socket.socket(socket.AF_UNIX, 5); "
        's.connect("../../launcher.sock"); print(s.recv(100))\''
    )
    assert "denied" in await said_by(launcher, launcher_data, script)


@as_root
async def test_a_node_that_runs_as_root_gives_its_guests_to_another_user(
    open_data: DataDirectory,
) -> None:
    machine = lay_out(open_data)
    (machine / "disk").write_text("disk")
    (machine / "disk").chmod(0o600)
    said = await said_by(
        Launcher(VmSettings(user="nobody"), open_data, local_processes),
        open_data,
        "id -u; echo written >>disk; cat disk; umask; "
        f"ls {open_data.root}; cat {open_data.root}/identity.json",
    )
    assert said.splitlines()[:4] == ["65534", "diskwritten", "0007", said.splitlines()[3]]
    assert said.count("Permission denied") == 2
    assert open_data.root.stat().st_mode & 0o077 == 0o010
    (machine / "layer").touch(0o660)
    assert (machine / "layer").stat().st_gid == pwd.getpwnam("nobody").pw_gid


@as_root
def test_a_data_directory_in_a_closed_place_keeps_its_guests_with_the_node(tmp_path: Path) -> None:
    closed = tmp_path / "closed"
    data = closed / "data"
    data.mkdir(parents=True)
    closed.chmod(0o700)
    assert choose_qemu_user(VmSettings(), data) is None
    with pytest.raises(VmInvalidError, match="useradd"):
        choose_qemu_user(VmSettings(user="no-such-user"), data)
    with pytest.raises(VmUnavailableError, match=r"chmod o\+x"):
        QemuGroup(65534, data).grant_access(str(data), write=True)


@asynccontextmanager
async def monitor(place: Path) -> AsyncIterator[QmpMonitor]:
    with trio.fail_after(DEADLINE):
        while not (place / "qmp").exists():
            await trio.sleep(0.01)
    async with trio.open_nursery() as nursery:
        opened = await QmpMonitor.open(
            local_processes, place / "qmp", lambda *_: None, timeout_seconds=60
        )
        nursery.start_soon(opened.listen)
        yield opened
        opened.close()
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("user", ["nobody", "root"])
@as_root
async def test_qemu_has_all_that_it_needs(open_data: DataDirectory, user: str) -> None:
    place = lay_out(open_data)
    image, disk = open_data.root / "vm" / "images" / "base.qcow2", place / "root.qcow2"
    await create(image, 16 * MIB, what="test")
    image.chmod(0o644)
    await create(disk, 16 * MIB, backing="../../images/base.qcow2", format="qcow2", what="test")
    qemu = await QemuLocator(None, local_processes).get()
    machine = Vm(
        name="web",
        memory_bytes=32 * MIB,
        machine_type=qemu.machine_type,
        disks=(Disk(name="root", file="root.qcow2", size_bytes=16 * MIB, slot=10),),
        nics=(Nic(mac="52:54:00:00:00:01", publish=(Publish(host_port=0, guest_port=22),)),),
        display="vnc",
    )
    launcher = Launcher(VmSettings(user=user), open_data, local_processes)
    child = await launcher.start(
        Launch(
            id=machine.id,
            argv=tuple(line(machine, place, program=qemu.path, version=qemu.version)),
            directory=str(place),
            memory_bytes=memory_bytes(machine, "tcg", qemu.version),
            log=str(place / "qemu.log"),
            read_only=(str(image.parent),),
        )
    )
    async with monitor(place) as qmp:
        assert (await qmp.execute("query-status"))["status"] == "running"
        [device] = await qmp.execute("query-block")
        assert device["inserted"]["image"]["backing-image"]["filename"].endswith("base.qcow2")
        ports = await qmp.execute("human-monitor-command", {"command-line": "info usernet"})
        port = int(next(line for line in ports.splitlines() if "HOST_FORWARD" in line).split()[3])
        await (await trio.open_tcp_stream("127.0.0.1", port)).aclose()
    assert Path(f"/proc/{child.pid}").stat().st_uid == (65534 if user == "nobody" else 0)
    await launcher.kill(machine.id, 9)
    await wait_for_exit(child.pid, child.started)


@contextmanager
def as_user(user: int, group: int) -> Iterator[None]:
    """This process's rights, for the block."""
    groups = os.getgroups()
    os.setgroups([])
    os.setegid(group)
    os.seteuid(user)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(0)
        os.setgroups(groups)


@as_root
async def test_a_node_and_a_launcher_of_two_users_share_the_files_of_machines(
    open_data: DataDirectory,
) -> None:
    """As under systemd: the launcher's user has the node's group."""
    node, launchers = pwd.getpwnam("daemon"), pwd.getpwnam("nobody")
    place = open_data.root / "vm" / "launcher"
    os.chown(open_data.root, node.pw_uid, node.pw_gid)
    open_data.root.chmod(0o710)
    with as_user(node.pw_uid, node.pw_gid):
        machine = lay_out(open_data)
        (machine / "disk").write_text("disk")
        (machine / "disk").chmod(0o600)
    place.mkdir()
    os.chown(place, launchers.pw_uid, node.pw_gid)
    program = shutil.copy(PROGRAM, place)
    serve = [program, "serve", "--detach", "--linger", "10", "--allow", "daemon", "socket"]
    rights = {"user": launchers.pw_uid, "group": node.pw_gid, "extra_groups": []}
    await trio.run_process(serve, cwd=place, **rights)
    with as_user(node.pw_uid, node.pw_gid):
        launcher = Launcher(VmSettings(launcher=str(place / "socket")), open_data, local_processes)
        script = f"id -u; echo more >>disk; cat disk; echo mine >made; cat {open_data.secrets}/key"
        said = (await said_by(launcher, open_data, script)).splitlines()
        assert said[:2] == [str(launchers.pw_uid), "diskmore"]
        assert "Permission denied" in said[2]
        assert (machine / "made").read_text() == "mine\n"
        child = await launcher.start(Launch("other", ("/bin/sleep", "1000"), str(machine)))
        with pytest.raises(PermissionError):
            os.kill(child.pid, 9)
        await launcher.kill("other", 9)
        await wait_for_exit(child.pid, child.started)
        with pytest.raises(VmUnavailableError, match="may name a program"):
            await launcher._request("upgrade", "/bin/true")
        await launcher.upgrade()
    open_data.root.chmod(0o711)
    with as_user(2, 2), pytest.raises(VmUnavailableError, match="permission denied"):
        await launcher.children()
