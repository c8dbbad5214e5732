"""The server that reads a backup at any offset, against repositories that real restic has written."""

import os
import signal
import subprocess

import pytest
import trio

from bench.lab.netns import Lab
from novacron.units import MIB
from novacron.vm.backups import disk_server
from novacron.vm.backups.disk_server import DiskServer
from novacron.vm.backups.location import Location
from novacron.vm.backups.repository import Repository
from novacron.vm.backups.restic import Restic
from novacron.vm.errors import VmError
from novacron.vm.spec import BackupChain
from tests.clocks import advance
from tests.lab.privilege import needs_lab
from tests.orchestration.qemu_host import until
from tests.vm.backups.repositories import (
    PASSWORD,
    isolate_restic,
    quick_repository,
    shell,
)
from tests.vm.backups.servers import start_s3, start_sftp

pytestmark = pytest.mark.slow

NAME = "root.qcow2"
TAGS = ["novacron", "backup=1", "vm=web", "vm-id=1", "at=1"]


@pytest.fixture
def disk(tmp_path):
    """A qcow2 file of several blobs, of which only some can be compressed."""
    subprocess.run(["qemu-img", "create", "-qf", "qcow2", tmp_path / NAME, "1G"], check=True)
    header = (tmp_path / NAME).read_bytes().ljust(MIB, b"\0")
    return header + os.urandom(9 * MIB) + bytes(9 * MIB) + b"last" * 128


@pytest.fixture
async def server(tmp_path):
    server = DiskServer(tmp_path / "run/socket")
    yield server
    await server.close()


@pytest.fixture
def directory(tmp_path, monkeypatch):
    isolate_restic(tmp_path, monkeypatch)
    return Location(url=str(quick_repository(tmp_path / "vault")), password=PASSWORD)


async def store(location, tmp_path, disk):
    vault = Repository(Restic("vault", location, tmp_path / "cache", print))
    await vault.open(create=True)
    await vault.store(NAME, len(disk), disk, TAGS)
    return BackupChain(target="vault", backup="1", files=(await vault.index()).snapshots)


async def served(tmp_path):
    """What QEMU reads from the server, or None after an I/O error."""
    command = ["qemu-img", "convert", "-f", "raw", f"nbd+unix:///{NAME}?socket=socket", "../copy"]
    done = await trio.run_process(command, cwd=tmp_path / "run", check=False)
    return None if done.returncode else (tmp_path / "copy").read_bytes().rstrip(b"\0")


async def test_a_prune_that_moves_blobs_does_not_disturb_a_reader(
    directory, server, disk, tmp_path
):
    (tmp_path / "other").write_bytes(disk + os.urandom(9 * MIB))
    shell(directory.url, "restic backup -q --tag other other", tmp_path)
    await server.start(directory, [chain := await store(directory, tmp_path, disk)])
    assert server.disk_bytes(chain) == 1024 * MIB
    packs = set(tmp_path.glob("vault/data/*/*"))
    other = '$(restic snapshots --tag other --json | sed \'s/.*short_id":"//; s/".*//\')'
    shell(directory.url, f"restic forget -q --prune --max-unused 0 {other}")
    assert packs - set(tmp_path.glob("vault/data/*/*"))
    assert await served(tmp_path) == disk


async def test_damage_is_an_error_and_never_data(directory, server, disk, tmp_path):
    chain = await store(directory, tmp_path, disk)
    with pytest.raises(VmError, match="wrong password"):
        await server.start(directory.model_copy(update={"password": "wrong"}), [chain])
    with pytest.raises(VmError, match="just been deleted"):
        await server.start(directory, [chain], manifest="0" * 64)
    await server.start(directory, [chain])
    packs = {path: path.read_bytes() for path in tmp_path.glob("vault/data/*/*")}
    for path in packs:
        path.chmod(0o600)
    largest = max(packs, key=lambda path: len(packs[path]))
    largest.write_bytes(bytes(len(packs[largest])))
    assert await served(tmp_path) is None
    assert "damaged" in server.problem

    largest.write_bytes(packs[largest])
    await until(lambda: not server.problem, "the end of the problem")
    assert await served(tmp_path) == disk


@needs_lab
@pytest.mark.parametrize(
    ("start", "secret", "cause"),
    [
        (start_s3, "s3_secret_key", "refuses the secret key"),
        (start_sftp, "ssh_known_hosts", "no SSH host key"),
    ],
)
async def test_a_backup_is_served_from_a_server(
    server, disk, tmp_path, monkeypatch, start, secret, cause
):
    with Lab() as lab:
        namespace, open_process = lab.namespace("vault"), trio.lowlevel.open_process
        isolate_restic(tmp_path, monkeypatch, namespace)
        location = Location(password=PASSWORD, **start(namespace, tmp_path))
        chain = await store(location, tmp_path, disk)
        with monkeypatch.context() as patch:
            patch.setattr(
                trio.lowlevel,
                "open_process",
                lambda command, **more: open_process(namespace.command(command), **more),
            )
            with pytest.raises(VmError, match=cause):
                await server.start(location.model_copy(update={secret: "wrong"}), [chain])
            await server.start(location, [chain])
        assert await served(tmp_path) == disk


async def test_the_start_fails_only_when_the_server_makes_no_progress(
    directory, server, disk, tmp_path, monkeypatch, steered_clock
):
    chain = await store(directory, tmp_path, disk)
    await server.launch(directory, "vault")
    stdout = server._process.stdout
    receive, pieces = type(stdout).receive_some, []

    async def receive_slowly(stream, max_bytes=None):
        """Each sign of progress takes two thirds of the time that is allowed for one."""
        if stream is not stdout or (pieces and pieces[-1] != b" "):
            return await receive(stream, max_bytes)
        await advance(steered_clock, disk_server.START_STALL_SECONDS * 2 / 3)
        pieces.append(await receive(stream, 1))
        return pieces[-1]

    with monkeypatch.context() as patch:
        patch.setattr(type(stdout), "receive_some", receive_slowly)
        await server.start(directory, [chain])
    assert pieces.count(b" ") >= 4
    assert server.disk_bytes(chain) == 1024 * MIB

    await server.launch(directory, "vault")
    server._process.send_signal(signal.SIGSTOP)
    monkeypatch.setattr(disk_server, "START_STALL_SECONDS", 0.1)
    with pytest.raises(VmError, match="no progress"):
        await server.start(directory, [chain])


async def test_a_server_has_no_thread_for_each_core(directory, server, disk, tmp_path):
    await server.start(directory, [await store(directory, tmp_path, disk)])
    # One waits for its input, one listens, and one has fetched the header.
    threads = f"/proc/{server._process.pid}/task"
    await until(lambda: len(os.listdir(threads)) <= 3, "the end of the index's readers")
