"""A cluster that was installed by the guide of ca96932b upgrades to the package under running VMs."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.host import builds, guests
from tests.host.hosts import SHARED_POOL, Host, Site, wait_for

RELEASE = "ca96932b"

pytestmark = pytest.mark.timeout(3600)


def install_release(host: Host) -> None:
    checkout = builds.released_checkout(RELEASE)
    host.run("getent group kvm || sudo groupadd --system kvm")
    host.path("/etc/novacron").mkdir()
    host.path("/etc/novacron/novacron.yaml").write_text("system:\n  data_dir: /var/lib/novacron\n")
    # That release's unit starts neither a VM nor etcd without this.
    drop_in = host.path("/etc/systemd/system/novacron.service.d/calls.conf")
    drop_in.parent.mkdir()
    drop_in.write_text(f"[Service]\nSystemCallFilter=@chown capset\nReadWritePaths={SHARED_POOL}\n")
    host.install_wheel(checkout, *checkout.glob("dist/*.whl"), "Install")
    # Its commands run as the node's user, who must reach the operator's files.
    host.sudo = "sudo -u novacron"
    host.home.chmod(0o777)


def upgrade(site: Site, host: Host) -> None:
    pids = host.qemu_pids()
    host.sudo = "sudo"
    host.home.chmod(0o700)
    host.upgrade("Switching to the package")
    site.wait_for_voters()
    assert host.qemu_pids() == pids
    assert not host.path("/etc/systemd/system/novacron.service").exists()
    assert not list(host.path("/etc/systemd/system").glob("novacron*.d/00-*"))
    assert host.run("sudo find /var/lib/novacron -user root") == ""


def test_a_cluster_upgrades_one_host_at_a_time(site: Site) -> None:
    first, second, third = (site.add_host() for _ in range(3))
    with ThreadPoolExecutor() as pool:
        list(pool.map(install_release, site.hosts))
    site.form_cluster_by_hand()
    guests.put_counter_image(first, "counter.qcow2")
    first.novacron("image import counter.qcow2 --pool team")
    survives = "--pool team --on-node-loss restart"
    first.novacron(f"vm create db --image counter --memory 64M {survives} --on {first.name}")
    guests.create_linux(first, "web", f"--disk 16M --on {first.name}")
    booted = guests.boot_id(first, "web")
    guests.in_guest(first, "web", "memory fill 16; echo old >/tmp/word")
    first.novacron("vm snapshot web old")
    guests.in_guest(first, "web", "echo new >/tmp/word")
    db = first.json("vm show db")

    upgrade(site, first)
    guests.wait_for_counting(first, "db")
    assert "without fail-over" in first.attempt("sudo novacron vm edit db --protect").stderr
    for source, destination in (first, second), (second, first):
        source.novacron(f"vm migrate web --to {destination.name}")
    upgrade(site, second)
    upgrade(site, third)

    assert guests.boot_id(first, "web") == booted
    assert guests.in_guest(first, "web", "memory check >/dev/null; cat /tmp/word") == "new"
    first.novacron("vm restore web old")
    guests.wait_for_agent(first, "web")
    assert guests.in_guest(first, "web", "cat /tmp/word") == "old"
    assert first.json("vm show db")["pid"] == db["pid"]
    assert "restart or migrate" in first.json("vm show db")["confinement_warning"]
    assert first.finding("running-vms")["code"] == "confinement.outdated"
    first.novacron(f"vm migrate db --to {third.name}")
    guests.wait_for_counting(third, "db")
    assert third.json("vm show db")["confinement_warning"] == ""

    first.reboot()
    wait_for(lambda: first.state("web") == "running", "web to return")
    assert {"vm", "shutdown", "launcher", "etcd"} <= first.passed_checks()
