"""What two real NFS clients see of each other's files and locks in a pool.

Its name keeps it out of ``make test-lab``, because it needs an NFS server's package.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import pytest

from bench.lab.netns import Lab, Namespace
from bench.network.cluster import wait_until
from novacron.system import rights
from novacron.vm.storage import lock_probe, pool_identity, qcow2
from novacron.vm.storage.directory import chains, records
from novacron.vm.storage.pool import (
    Pool,
    ensure_writable_pool_directories,
    publish,
    revalidate_directories,
)
from tests.lab.guest import nfs
from tests.trials.mounted_pools import NODE_USER

LEASE_SECONDS = 10


class Clients(NamedTuple):
    server: nfs.Server
    a: Pool
    b: Pool
    namespace_of_a: Namespace


@pytest.fixture(scope="module")
def clients() -> Iterator[Clients]:
    nfs.load_modules()
    with tempfile.TemporaryDirectory() as directory, Lab() as lab:
        root = Path(directory)
        root.chmod(0o755)
        switch = lab.namespace("server")
        switch.configure("link add eth0 up type bridge")
        hosts = {"a": "192.0.2.10", "b": "192.0.2.11"}
        server = nfs.Server(lab, switch, root, list(hosts.values()), LEASE_SECONDS)
        pools, namespaces = [], {name: lab.namespace(name) for name in hosts}
        for name, namespace in namespaces.items():
            cable = f"type veth peer name eth0 netns {namespace.name}"
            switch.configure(f"link add to-{name} up master eth0 {cable}")
            namespace.configure("link set eth0 up", f"address add {hosts[name]}/24 dev eth0")
            path = lab.enter(nfs.client(namespace, name, root / name))
            pools.append(Pool("team", path, shared=True, node=name))
        with as_node():
            ensure_writable_pool_directories(pools[0])
        yield Clients(server, *pools, namespaces["a"])


@contextlib.contextmanager
def as_node() -> Iterator[None]:
    """The server takes root for nobody."""
    node = rights.User(NODE_USER.pw_uid, NODE_USER.pw_gid, ())
    with (
        rights.acting_for(rights.CommandUsers(rights.current_user(), node, None)),
        rights.as_node(),
    ):
        yield


def put(pool: Pool, name: str, size_bytes: int = 512) -> None:
    """Publish a qcow2 header, in place of any file of that name."""
    path = pool.new_temp_path()
    path.write_bytes(b"QFI\xfb\0\0\0\2" + bytes(12) + (16).to_bytes(4) + size_bytes.to_bytes(8))
    publish(pool, path, name, written=True, replace=True)


@contextlib.contextmanager
def locked_as_by_qemu(path: Path) -> Iterator[None]:
    with path.open("r+b", 0) as file:
        request = qcow2.LOCK_REQUEST.pack(fcntl.F_RDLCK, 0, qcow2.QEMU_LOCK_BYTES[0], 2, 0)
        fcntl.fcntl(file, fcntl.F_OFD_SETLK, request)
        yield


def test_a_new_identity_is_seen_by_a_host_that_has_just_missed_it(clients: Clients) -> None:
    with as_node():
        revalidate_directories(clients.b)
        assert pool_identity.read_identity(clients.b.path) == ""
        id = pool_identity.create_identity(clients.a.path)
        assert pool_identity.read_identity(clients.b.path) == "", "the client has cached that"
        revalidate_directories(clients.b)
        assert pool_identity.read_identity(clients.b.path) == id


def test_a_disk_that_another_host_has_replaced_is_not_the_cached_one(clients: Clients) -> None:
    name = "machines/replaced/root.qcow2"
    with as_node():
        put(clients.a, name, 512)
        assert chains.read_chain(clients.b, name)[0].header.size_bytes == 512
        # As with a move to the trash, the old file lives on, so its handle does not go stale.
        clients.a.path_of(name).rename(clients.a.path_of("machines/replaced/old"))
        put(clients.a, name, 1024)
        assert chains.read_chain(clients.b, name)[0].header.size_bytes == 1024


def test_records_are_read_whole_while_another_host_replaces_them(clients: Clients) -> None:
    def write() -> None:
        for number in range(30):
            records.write_vm_record(clients.a, "vm", "a", b"%03d" % number * 500)

    with as_node(), ThreadPoolExecutor() as threads:
        assert records.read_vm_records(clients.b, "vm") == {}
        writing = threads.submit(write)
        while not writing.done():
            for content in records.read_vm_records(clients.b, "vm").values():
                assert content == content[:3] * 500
        writing.result()
        revalidate_directories(clients.b)
        assert records.read_vm_records(clients.b, "vm") == {"a": b"029" * 500}


@pytest.mark.parametrize("delegations", [False, True])
def test_a_lock_is_seen_also_if_its_host_has_a_delegation(
    clients: Clients, delegations: bool
) -> None:
    name = f"machines/locked/{delegations}.qcow2"
    clients.server.allow_delegations(allowed=delegations)
    with as_node():
        put(clients.b, name)
        revalidate_directories(clients.a)
    with contextlib.ExitStack() as qemu:
        with as_node():
            qemu.enter_context(locked_as_by_qemu(clients.a.path_of(name)))
        held = clients.server.held_by("a", name)
        assert ("deleg" in held) == delegations, held
        with as_node():
            assert qcow2.is_in_use(clients.b.path_of(name))
    with as_node():
        assert not qcow2.is_in_use(clients.b.path_of(name))


def test_the_lock_probe_of_pool_add_passes_and_leaves_no_file(clients: Clients) -> None:
    clients.server.allow_delegations(allowed=True)
    with as_node():
        probe = lock_probe.ProbeFile(clients.a, 1)
        assert probe.create_and_lock()
        assert lock_probe.try_lock(probe.name, 0, clients.b) == "refused"
        probe.unlock()
        assert lock_probe.try_lock(probe.name, 0, clients.b) == "granted"
        probe.remove()
    assert os.listdir(clients.server.directory / "incoming") == []


@pytest.mark.parametrize("delegations", [False, True])
def test_a_dead_hosts_lock_ends_with_its_lease(clients: Clients, delegations: bool) -> None:
    name = f"machines/dead/{delegations}.qcow2"
    clients.server.allow_delegations(allowed=delegations)
    with as_node():
        put(clients.b, name)
        revalidate_directories(clients.a)
    with contextlib.ExitStack() as qemu:
        with as_node():
            qemu.enter_context(locked_as_by_qemu(clients.a.path_of(name)))
        assert ("deleg" in clients.server.held_by("a", name)) == delegations
        clients.namespace_of_a.configure("link set eth0 down")
        qemu.callback(clients.namespace_of_a.configure, "link set eth0 up")
        with as_node():
            # The probe recalls a delegation, and a dead host's returns only when its lease ends.
            assert qcow2.is_in_use(clients.b.path_of(name)) != delegations
            wait_until(lambda: not qcow2.is_in_use(clients.b.path_of(name)), "the lease's end")
        assert not clients.server.has_lease("a")
