"""A writing guest migrates with its disk a hundred times, between hosts with the matrix's QEMU.

Others migrate after they have grown, and to and from a node of the previous release.
"""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from guest.build import APPEND, build
from tests.host import builds
from tests.host.growth import guest_size
from tests.host.guests import in_guest, wait_for_agent
from tests.host.hosts import Host, Site, wait_for
from tests.trials.releases import require_commit
from tests.trials.writing_guest import DISK_MIB, MEMORY_MIB, MIGRATIONS, WritingGuest, build_initrd

pytestmark = pytest.mark.timeout(3600)

FEWER_MIGRATIONS = 20


@pytest.fixture(scope="module")
def hosts(site: Site) -> list[Host]:
    for host in site.add_host(), site.add_host():
        host.install()
    site.form_cluster()
    return list(site.hosts)


def create(host: Host, vm: str, directory: Path, options: str = "", append: str = APPEND) -> None:
    host.put(build(print)[0], "kernel")
    host.put(build_initrd(directory / "initrd"), "initrd")
    boot = f"--kernel kernel --initrd initrd --append {shlex.quote(append)}"
    size = f"--memory {MEMORY_MIB}M --disk {DISK_MIB}M"
    host.novacron(f"vm create {vm} {boot} {size} --on {host.name} {options}")
    wait_for_agent(host, vm)
    # With one, an occasional migration leaves the guest waiting for its disk forever.
    assert "iothread" not in host.run("pgrep -a -u novacron-vm qemu-system")


def migrate_repeatedly(vm: str, source: Host, destination: Host, count: int) -> None:
    """Start the guest's writes, and delete it after the last migration."""
    hosts = [source, destination]
    guest = WritingGuest(lambda line: in_guest(hosts[0], vm, line))
    for number in range(count):
        hosts[0].novacron(f"vm migrate {vm} --to {hosts[1].name}")
        hosts.reverse()
        wait_for(lambda: not hosts[1].qemu_pids(), "the source's QEMU to end")
        assert guest.losses() == "", f"after migration {number + 1}"
    hosts[0].novacron(f"vm delete {vm} --force")


def test_nothing_is_lost(hosts: list[Host], tmp_path: Path) -> None:
    create(hosts[0], "web", tmp_path)
    migrate_repeatedly("web", *hosts, MIGRATIONS)


def test_nothing_is_lost_of_plugged_memory(hosts: list[Host], tmp_path: Path) -> None:
    first = hosts[0]
    # Programs get movable memory first, so their data lies in the DIMM.
    append = f"{APPEND} memhp_default_state=online_movable"
    create(first, "db", tmp_path, "--max-cpus 2 --max-memory 1G", append)
    grown = guest_size(first, "db").plus(1, 128)
    first.novacron(f"vm edit db --cpus 2 --memory {MEMORY_MIB + 128}M")
    wait_for(lambda: guest_size(first, "db") == grown, "the guest to grow")
    migrate_repeatedly("db", *hosts, FEWER_MIGRATIONS)


def test_nothing_is_lost_to_and_from_the_previous_release(
    site: Site, hosts: list[Host], tmp_path: Path
) -> None:
    require_commit(builds.PREVIOUS_RELEASE)
    current, old = hosts[0], site.add_host()
    old.install_previous_release()
    old.prepare_for_failover()
    token = shlex.quote(current.novacron(f"cluster add {old.name}"))
    old.run(f"echo {token} | sudo novacron cluster join --token-file -")
    site.members.append(old)
    site.wait_for_voters()
    create(old, "mail", tmp_path)
    migrate_repeatedly("mail", old, current, FEWER_MIGRATIONS)
