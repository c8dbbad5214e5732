"""A host's VMs after a real NFS server has ended its lease, so that their open files fail for ever.

Its name keeps it out of ``make test-lab``, because it needs an NFS server's package.
"""

from __future__ import annotations

import fcntl
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.lab.netns import Lab
from novacron.orchestration.storage.requests import OfSnapshot, TakeSnapshot
from novacron.vm.storage import qcow2
from tests.lab.guest import nfs
from tests.lab.guest.commands import run
from tests.orchestration.qemu_host import MIB, create, disk_path, do, state, until
from tests.orchestration.sharing import cluster_of
from tests.orchestration.vms.test_stalled_guests import writes, writing_vm

ADDRESSES = {"a": "192.0.2.10", "b": "192.0.2.11"}


@pytest.fixture
def share() -> Iterator[tuple[nfs.Server, Path, Path]]:
    """The server, and the mounts of the hosts a and b."""
    nfs.load_modules()
    with tempfile.TemporaryDirectory() as directory, Lab() as lab:
        root = Path(directory)
        root.chmod(0o755)
        switch = lab.namespace("server")
        switch.configure("link add eth0 up type bridge")
        server = nfs.Server(lab, switch, root, list(ADDRESSES.values()), 3600)
        server.allow_delegations(allowed=False)
        # The node runs in the test's process, as root.
        exports = Path("/etc/exports")
        exports.write_text(exports.read_text().replace("(rw,", "(rw,no_root_squash,"))
        with switch.entered():
            run("exportfs", "-ra")
        for name, address in ADDRESSES.items():
            namespace = lab.namespace(name)
            cable = f"type veth peer name eth0 netns {namespace.name}"
            switch.configure(f"link add to-{name} up master eth0 {cable}")
            namespace.configure("link set eth0 up", f"address add {address}/24 dev eth0")
            lab.enter(nfs.client(namespace, name, root / name))
        yield server, root / "a", root / "b"


@pytest.mark.timeout(1200)
async def test_guests_see_no_error_and_get_their_locks_back(share, new_data_directory, tmp_path):
    server, mount, other_mount = share
    own = {"pools": {"team": str(mount)}}
    async with cluster_of("a", new_data_directory, tmp_path, failover=True, a=own) as [member]:
        a = member.parts
        db, guest = await writing_vm(a, tmp_path, on_node_loss="restart")
        await do(a, a.snapshots.create, TakeSnapshot(vm="db", name="s", memory=False))
        cached = await create(a, "cached", image="journal", pool="team", disk_bytes=256 * MIB)
        await writes(a, cached)
        idle, taken = [
            await create(a, name, pool="team", on_node_loss="restart") for name in ("idle", "taken")
        ]
        guests = {guest.id: guest for guest in a.power.all_guests()}
        for vm in idle, taken:
            line = {"command-line": 'qemu-io -d device-root/virtio-backend "write -q 0 4k"'}
            await guests[vm.id].execute("human-monitor-command", line)
        await until(lambda: len(a.fence.marked) == 3, "their fail-over")

        def is_repaired(name):
            return (state(a, name)["state"], state(a, name)["why"]) == ("running", "")

        def file_of(vm):
            return disk_path(a, a.inventory.vms[vm.id].disks[0]).relative_to(mount)

        with (other_mount / file_of(taken)).open("r+b") as foreign:
            for byte in (101, 201):  # As a QEMU that another host has started meanwhile.
                lock = qcow2.LOCK_REQUEST.pack(fcntl.F_RDLCK, os.SEEK_SET, byte, 1, 0)
                fcntl.fcntl(foreign, fcntl.F_OFD_SETLK, lock)
            server.end_lease("a")
            await until(lambda: db.id in a.stalled_guests.failed_at, "the error")
            await until(lambda: is_repaired("db"), "the repair")
            await writes(a, db)
            assert a.power.state(db.id).guest is guest
            for file in (file_of(db), db.disks[0].file):
                assert "lock" in server.held_by("a", file)
            assert qcow2.is_in_use(other_mount / file_of(db))

            a.disk_probes.controller.enqueue_all()
            await until(lambda: idle.id in a.stalled_guests.failed_at, "the probe")
            await until(lambda: is_repaired("idle"), "the idle guest's repair")
            assert a.power.state(idle.id).guest is guests[idle.id]
            assert "lock" in server.held_by("a", file_of(idle))

            await until(guests[taken.id].settled.is_set, "the end of the QEMU that was displaced")
            assert "another process may have written" in guests[taken.id].exit_reason

        await until(guests[cached.id].settled.is_set, "the end of the QEMU without direct I/O")
        assert "no direct I/O" in guests[cached.id].exit_reason
        await until(lambda: state(a, "cached")["state"] == "running", "its restart")
        await writes(a, cached)
        await do(a, a.snapshots.delete, OfSnapshot(vm="db", snapshot="s"))
        await writes(a, db)
