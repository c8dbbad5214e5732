"""The launcher's guards on a real NFS client whose cable is pulled during a direct write.

Its name keeps it out of ``make test-lab``, because it needs an NFS server's package.
"""

from __future__ import annotations

import os
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from novacron.config.vm import VmSettings
from novacron.data_directory import DataDirectory
from novacron.vm.qemu import local_processes
from novacron.vm.qemu.guards import Guard
from novacron.vm.qemu.host_watchdog import WatchdogDevice
from novacron.vm.qemu.launcher import Child, Launch, Launcher
from novacron.vm.storage import qcow2
from novacron.vm.storage.directory.takeover_notices import notice_path
from tests.lab.guest import nfs_clients
from tests.lab.guest.commands import run
from tests.lab.guest.nfs_clients import Clients, as_node
from tests.trials.mounted_pools import NODE_USER
from tests.vm.launching import nothing_left
from tests.vm.qemu.guarded import holders_of_disk, thread_states, until_true, wait_ended
from tests.waiting import until

clients = nfs_clients.clients


class Writer:
    """qemu-io on the host a, with a disk that it has locked."""

    def __init__(self, clients: Clients, launcher: Launcher, id: str) -> None:
        self.clients, self.launcher, self.id = clients, launcher, id
        self.file = f"machines/{id}/disk"
        self.on_server = clients.server.directory / self.file
        self.commands, self.input = os.pipe()

    async def start(self, *, guarded: bool = True, cover: bool = False) -> Child:
        path = self.clients.a.path_of(self.file)
        with as_node():
            path.parent.mkdir(mode=0o755)
            path.write_bytes(bytes(4096))
        launch = Launch(
            self.id,
            ("/bin/sh", "-c", 'exec qemu-io --nocache -f raw "$0" <&4', str(path)),
            "/",
            read_write=(str(path),),
            descriptors=(self.commands,),
            bound=True,
            guard=Guard((self.clients.a.path,), 1) if guarded else None,
            cover=cover,
        )
        self.child = await self.launcher.start_with_output(launch, 2)
        os.write(self.input, b"write -P 1 0 4k\nflush\n")
        await until(lambda: self.first_byte() == 1, every=0.1)
        await trio.sleep(1)
        return self.child

    async def write_without_cable(self) -> None:
        self.clients.namespace_of_a.configure("link set eth0 down")
        os.write(self.input, b"write -P 2 0 4k\n")
        await until(lambda: "D" in thread_states(self.child), every=0.1)

    def first_byte(self) -> int:
        return self.on_server.read_bytes()[0]

    def is_locked(self) -> bool:
        with as_node():
            return qcow2.is_in_use(self.clients.b.path_of(self.file))


@pytest.fixture
def writer(clients: Clients, request: pytest.FixtureRequest) -> Iterator[Writer]:
    clients.server.allow_delegations(allowed=False)
    with tempfile.TemporaryDirectory() as root, nothing_left(data := DataDirectory(Path(root))):
        launcher = Launcher(VmSettings(user=NODE_USER.pw_name), data, local_processes)
        writer = Writer(clients, launcher, os.path.basename(root))
        yield writer
        clients.namespace_of_a.configure("link set eth0 up")
        os.close(writer.commands)
        os.close(writer.input)


async def test_a_notice_from_another_host_ends_a_frozen_process(clients, writer):
    child = await writer.start()
    await writer.launcher.set_watchdog([writer.id], 1)
    await trio.sleep(2)  # Its host has now cached that the directory is missing.
    notice = notice_path(clients.b.path, writer.id, 2)
    with as_node():
        notice.parent.mkdir()
        notice.touch()
    await wait_ended(child)
    await until(lambda: not writer.is_locked(), every=0.1)


@pytest.mark.parametrize("killer", ["launcher", "operator", "crash", "unguarded"])
async def test_a_write_arrives_after_the_lease_only_without_a_guard(clients, writer, killer):
    child, launcher = await writer.start(guarded=killer != "unguarded"), writer.launcher
    pid, holders = await launcher.pid(), []
    await writer.write_without_cable()
    await launcher.set_watchdog([writer.id], 1)
    if killer in ("launcher", "unguarded"):
        await launcher.kill(writer.id, signal.SIGKILL)
    else:
        holders = await until(lambda: holders_of_disk(pid), every=0.2)
        os.kill(child.pid if killer == "operator" else pid, signal.SIGKILL)
    assert writer.is_locked()
    await until(lambda: not writer.is_locked(), every=0.5)
    if killer == "launcher":
        assert await launcher.is_ending(writer.id)
    assert all(map(local_processes.start_time, holders))

    clients.namespace_of_a.configure("link set eth0 up")
    await wait_ended(child)
    await until(lambda: not any(map(local_processes.start_time, holders)), every=0.1)
    with as_node():
        clients.a.path_of(writer.file).read_bytes()  # This waits for every direct write.
    assert writer.first_byte() == (2 if killer == "unguarded" else 1)


async def test_a_barrier_passes_only_after_the_write_of_a_killed_process(clients, writer):
    run("modprobe", "softdog", "soft_noboot=1")
    await WatchdogDevice("/dev/watchdog0", writer.launcher).reconcile()
    child = await writer.start(cover=True)
    await writer.write_without_cable()
    os.kill(child.pid, signal.SIGKILL)
    await trio.sleep(2)

    async def has_passed() -> bool:
        return not (await writer.launcher.device("release")).writers

    assert (await has_passed(), writer.first_byte()) == (False, 1)
    clients.namespace_of_a.configure("link set eth0 up")
    await until_true(has_passed)
    assert writer.first_byte() == 2
    run("rmmod", "softdog")
