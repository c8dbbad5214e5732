"""What changes on a host after the launcher has started: devices appear, and QEMU is updated."""

from __future__ import annotations

import json

import pytest

from tests.ceph import ceph_cluster
from tests.host import builds, guests, manual
from tests.host.hosts import Host, Site, wait_for

pytestmark = pytest.mark.timeout(3600)


@pytest.fixture(scope="module")
def host(site: Site) -> Host:
    host = site.add_host()
    host.run(f"sudo apt install {' '.join(builds.CEPH_PACKAGES)}")
    host.install()
    return host


def test_a_host_that_has_lost_kvm_says_so(host: Host) -> None:
    assert not host.succeeds("test -e /dev/kvm")
    host.run("sudo -u novacron touch /var/lib/novacron/vm/kvm-worked")
    host.run("sudo systemctl restart novacron")
    wait_for(lambda: "lost KVM" in host.attempt("sudo novacron status").stdout, "the warning")
    host.run("sudo rm /var/lib/novacron/vm/kvm-worked")


def test_the_launcher_may_open_a_kvm_device_that_appears_after_its_start(host: Host) -> None:
    host.run("sudo mknod -m 660 /dev/kvm c 10 232; sudo chgrp kvm /dev/kvm")
    findings = json.loads(host.attempt("sudo novacron doctor --json").stdout)["findings"]
    host.run("sudo rm /dev/kvm")
    [kvm] = [one for one in findings if one["check"] == "kvm"]
    assert kvm["code"] not in ("kvm.device_policy", "kvm.permission"), kvm


def test_a_running_vm_gets_its_first_ceph_disk_after_an_update_of_qemu(host: Host) -> None:
    guests.create_linux(host, "db", "--disk 16M")
    [pid] = host.qemu_pids()
    host.run("sudo apt reinstall qemu-block-extra")
    # A running QEMU refuses the modules of another build, as it does without this one.
    host.run("sudo rm /usr/lib/*/qemu/block-rbd.so")
    with host.network().entered(), ceph_cluster() as ceph:
        host.put(ceph.config, "ceph.conf")
        host.put(ceph.keyring, "novacron.keyring")
        add = manual.command_in("ceph.md", "novacron pool add")
        host.run(f"sudo {add}".replace("--rbd vms", f"--rbd {ceph.pool}"))
        host.novacron("vm disk add db data 16M --pool fast")
        assert "/run/qemu/" in host.run(f"sudo grep block-rbd /proc/{pid}/maps")
        host.novacron("vm stop db --force")
