"""A cluster goes from Debian 12 to 13 by the manual, and no guest stops."""

from __future__ import annotations

import pytest

from tests.host import builds, guests
from tests.host.hosts import Host, Site, wait_for
from tests.host.matrix.apt_server import GUIDE, RELEASE, AptServer, Cluster, follow

pytestmark = pytest.mark.timeout(3600)

UPGRADE = "From Debian 12 to 13"


@pytest.fixture(scope="module")
def suite(suite: str) -> str:
    """Whatever the release of the other tests' hosts."""
    return "bookworm"


@pytest.fixture(scope="module")
def cluster(site: Site) -> Cluster:
    """Of 3012f1f5, with a repository that offers this release for both suites."""
    server = AptServer(site)
    server.mirror_debian("trixie", builds.upgrade_packages("bookworm", "trixie"))
    server.publish(builds.released_package(RELEASE, "bookworm"))
    cluster = Cluster(site, server)
    server.publish(builds.package("bookworm"), builds.package("trixie"))
    return cluster


def check_upgraded(cluster: Cluster, host: Host, package: str, python: str) -> None:
    assert "trixie" in host.run("cat /etc/os-release")
    assert package in host.run("dpkg-query --show novacron")
    assert host.run(f"sudo readlink /proc/{host.main_pid('novacron')}/exe") == f"/usr/bin/{python}"
    launchers = host.run("pgrep -u novacron-vm novacron-launch").split()
    assert {host.run(f"sudo readlink /proc/{pid}/exe") for pid in launchers} == {
        f"/opt/novacron/lib/{python}/site-packages/novacron/vm/novacron-launcher"
    }
    cluster.check_no_guest_stopped()
    assert cluster.qemu_pids() == cluster.processes


def test_a_host_upgrades_by_the_manual(cluster: Cluster) -> None:
    host = cluster.hosts[0]
    follow(host, "Upgrade from a repository")
    follow(host, UPGRADE)
    check_upgraded(cluster, host, "deb13", "python3.13")


def test_apt_keeps_the_package_if_no_repository_offers_a_successor(cluster: Cluster) -> None:
    host = cluster.hosts[1]
    follow(host, "Upgrade from a repository")
    host.run("sudo rm /etc/apt/sources.list.d/novacron.list")
    follow(host, UPGRADE)
    host.run("sudo apt autoremove; sudo systemctl restart novacron")
    check_upgraded(cluster, host, "deb12", "python3.11")
    follow(host, "Install from the repository")
    check_upgraded(cluster, host, "deb13", "python3.13")


def test_the_former_release_is_replaced_in_the_same_step(cluster: Cluster) -> None:
    host = cluster.hosts[2]
    follow(host, UPGRADE)
    check_upgraded(cluster, host, "deb13", "python3.13")


def test_memory_that_the_former_qemu_saves_is_restored_by_the_new_one(cluster: Cluster) -> None:
    host = cluster.hosts[0]
    host.novacron("vm snapshot db before")
    host.novacron("vm restore db before")
    guests.wait_for_counting(host, "db")


def test_the_hosts_reboot_and_the_guests_migrate_to_the_new_qemu(cluster: Cluster) -> None:
    drain, reboot, undrain = GUIDE["Reboot into Debian 13"]
    assert reboot == "sudo systemctl reboot"
    for host in cluster.hosts:
        host.run(drain)
        wait_for(lambda host=host: not host.qemu_pids(), "the host to be empty")
        host.reboot()
        cluster.wait_until_protected()
        host.run(undrain)
        cluster.check_no_guest_stopped()
    for host in cluster.hosts:
        assert {"vm", "shutdown", "launcher", "etcd", "peers"} <= host.passed_checks()
