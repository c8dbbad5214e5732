"""A cluster of 3012f1f5 upgrades through a signed apt repository under running VMs."""

from __future__ import annotations

import pytest

from novacron import __version__
from tests.host import builds
from tests.host.hosts import Site, wait_for
from tests.host.matrix.apt_server import RELEASE, AptServer, Cluster, follow

pytestmark = pytest.mark.timeout(3600)


def test_a_cluster_upgrades_one_host_at_a_time(site: Site) -> None:
    server = AptServer(site)
    server.publish(builds.released_package(RELEASE, site.suite))
    cluster = Cluster(site, server)
    holder = cluster.hosts[0].json("vm show mail")["replica"]["node"]

    server.publish(builds.package(site.suite))
    remaining = list(cluster.hosts)
    while remaining:
        host = remaining.pop(0)
        follow(host, "Upgrade from a repository")
        cluster.check_no_guest_stopped()
        assert cluster.qemu_pids() == cluster.processes
        older = ", ".join(f"{one.name} (0.1.0)" for one in remaining)
        notes = [line for line in host.novacron("nodes").splitlines() if line.startswith("older")]
        assert notes == ([f"older than NovaCron {__version__}: {older}"] if remaining else [])
        if remaining:
            for destination in host, remaining[-1]:
                host.novacron(f"vm migrate web --to {destination.name}")
            wait_for(lambda host=host: len(host.qemu_pids()) == 1, "the source's QEMU to end")
            cluster.processes = cluster.qemu_pids()

    assert host.json("vm show mail")["replica"]["node"] == holder
    assert {"vm", "shutdown", "launcher", "etcd", "peers"} <= host.passed_checks()

    # First through a QEMU from before the upgrade, then through the confined qemu-nbd.
    home = cluster.hosts[1]
    home.run("sudo install -d -o novacron /mnt/backup/vms; echo sesame-open >vault.password")
    home.novacron("backup target add vault /mnt/backup/vms --password-file vault.password")
    assert "first backup" in home.novacron("backup create mail --to vault")
    cluster.check_no_guest_stopped()
    home.novacron("vm stop mail --force")
    home.novacron("backup create mail --to vault")
    assert len(home.json("backup list")["backups"]) == 2
