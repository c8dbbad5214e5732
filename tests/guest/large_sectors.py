"""Pools on a disk with 4096-byte logical sectors, where direct I/O must be aligned to those.

Its name keeps it out of the gate: ``make test-release``.
"""

from __future__ import annotations

import errno
import mmap
import os
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.network.cluster import Host, wait_until
from tests.trials.mounted_pools import NODE_USER, Hosts, disk, mounted, open_hosts

pytestmark = [
    pytest.mark.root("needs loop devices and network namespaces"),
    pytest.mark.timeout(900),
]


def assert_refuses_small_sectors(directory: Path) -> None:
    descriptor = os.open(directory / "probe", os.O_RDWR | os.O_CREAT | os.O_DIRECT)
    with open(descriptor, "r+b", 0) as file, mmap.mmap(-1, 4096) as block:
        assert file.write(block) == 4096
        with memoryview(block) as view, pytest.raises(OSError, match=f"Errno {errno.EINVAL}"):
            file.write(view[:512])
    (directory / "probe").unlink()


@pytest.fixture(params=["ext4", "xfs"])
def hosts(request: pytest.FixtureRequest, own_trio_threads: None) -> Iterator[Hosts]:
    """All hosts have the pool team, and each has a pool own."""
    with open_hosts({"vm.pools": '{"own": "/mnt/own"}'}) as hosts:
        lab = hosts.cluster.lab
        storage = lab.enter(disk(hosts.root / "disk", request.param, 4096))
        assert_refuses_small_sectors(storage)
        for host in hosts.all:
            for name, directory in ("team", storage / "team"), ("own", storage / host.name):
                directory.mkdir(exist_ok=True)
                os.chown(directory, NODE_USER.pw_uid, NODE_USER.pw_gid)
                lab.enter(mounted(directory, hosts.mounts_of(host) / name, "--bind"))
        hosts.start()
        yield hosts


def opens_directly(host: Host, suffix: str) -> bool:
    """Whether a QEMU of *host* has a file with this *suffix* open with O_DIRECT."""
    for pid in host.processes("qemu-system"):
        for link in Path(f"/proc/{pid}/fd").iterdir():
            if os.path.realpath(link).endswith(suffix):
                flags = Path(f"/proc/{pid}/fdinfo/{link.name}").read_text().split()[3]
                if int(flags, 8) & os.O_DIRECT:
                    return True
    return False


def move_state_files(hosts: Hosts, source: Host, destination: Host) -> None:
    """UEFI variables and a TPM's state are raw files, which QEMU cannot pad to whole sectors."""
    hosts.create(source, "vault", "--pool own --uefi --tpm --replicate 1s --on-node-loss restart")
    hosts.wait_protected(source, "vault")
    assert opens_directly(source, ".fd")
    hosts.novacron(source, f"vm migrate vault --to {destination.name}")
    hosts.novacron(destination, "vm snapshot vault saved")
    hosts.novacron(destination, "vm restore vault saved")
    hosts.novacron(destination, "vm delete vault --force")


def test_guests_lose_no_write_in_snapshots_migrations_and_takeovers(hosts: Hosts) -> None:
    a, b, c = hosts.all
    hosts.create(b, "db", "--pool team --on-node-loss restart")
    hosts.create(b, "mail", "--pool own --replicate 1s --on-node-loss restart")
    for vm in "db", "mail":
        hosts.wait_writing(vm, b)
        assert opens_directly(b, ".qcow2")
        hosts.novacron(b, f"vm snapshot {vm} before")
        hosts.wait_writing(vm, b)
        hosts.migrate(vm, b, c)
        hosts.novacron(c, f"vm snapshots {vm} --delete before")
        hosts.wait_writing(vm, c)
    move_state_files(hosts, a, b)

    # A replica lacks the writes since its last round, so this guest stands still for a whole one.
    hosts.novacron(c, "vm pause mail")
    paused_at = time.time()
    wait_until(lambda: c.request("vms/mail")["replica"]["copied_at"] > paused_at, "a round")
    hosts.wait_protected(c, "db")
    hosts.wait_protected(c, "mail")
    hosts.cut_power(c)
    heir = hosts.wait_writing("db", a, b)
    holder = hosts.wait_writing("mail", a, b)
    hosts.assert_nothing_lost(heir, "db", hosts.root / "disk/team")
    hosts.assert_nothing_lost(holder, "mail", hosts.root / "disk" / holder.name)
