"""A host installed without the package, which later changes to it."""

from __future__ import annotations

from tests.host import builds, guests
from tests.host.hosts import Site
from tests.host.manual import CHECKOUT


def test_the_package_takes_over_a_wheel_with_its_vms_and_settings(site: Site) -> None:
    host = site.add_host()
    host.install_wheel(CHECKOUT, builds.wheel(), "Build and install a wheel")
    guests.put_counter_image(host, "counter.qcow2")
    host.novacron("image import counter.qcow2")
    host.novacron("vm create old --image counter --memory 64M")
    guests.wait_for_counting(host, "old")
    pids = host.qemu_pids()
    assert host.path("/opt/novacron/share/doc/novacron/docs/runbook/full-disk.md").exists()
    unit = host.path("/etc/systemd/system/novacron.service")
    unit.write_text(unit.read_text().replace("TasksMax=4096", "TasksMax=5000"))
    host.run("sudo systemctl daemon-reload; sudo touch /opt/novacron/notes")

    host.upgrade("Switching to the package")
    assert not unit.exists()
    assert host.run("systemctl show --value --property TasksMax novacron") == "5000"
    assert host.run("systemctl is-enabled novacron novacron-launcher").split() == ["enabled"] * 2
    assert not list(host.path("/opt/novacron").glob("lib/*/site-packages/pip"))
    assert not host.path("/opt/novacron/share/doc/novacron").exists()
    assert host.path("/opt/novacron/notes").exists()
    guests.wait_for_counting(host, "old")
    assert host.qemu_pids() == pids
    assert {"vm", "shutdown", "launcher"} <= host.passed_checks()
