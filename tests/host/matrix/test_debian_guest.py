"""A real Debian guest with cloud-init, on hosts set up from the package and the manual alone."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.host import builds
from tests.host.builds import run
from tests.host.hosts import Host, Site, wait_for

pytestmark = pytest.mark.timeout(3600)


def ssh(host: Host, line: str) -> str:
    """Waits for sshd, which an emulated guest may be too busy to run for a while after its boot."""

    def attempt() -> list[str]:
        done = host.attempt(f"sudo novacron vm ssh web -o BatchMode=yes 'echo logged in; {line}'")
        if not done.stdout.startswith("logged in"):
            return []
        assert done.returncode == 0, done.stderr
        return [done.stdout.removeprefix("logged in").strip()]

    return wait_for(attempt, "sshd in the guest", within=2400, every=8)[0]


def boot_id(host: Host) -> str:
    return ssh(host, "cat /proc/sys/kernel/random/boot_id")


@pytest.fixture(scope="module")
def hosts(site: Site) -> list[Host]:
    """The host where the operator sits, which has the VM, and another."""
    first, second = site.add_host(), site.add_host()
    first.install()
    first.put(builds.debian_guest(site.suite), "debian-13.qcow2")
    first.run("ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519")
    first.follow("Import an image")
    first.follow("Create the VM")
    second.install()
    site.form_cluster()
    return [first, second]


def test_the_guest_is_reached_by_ssh(site: Site, hosts: list[Host]) -> None:
    assert ssh(hosts[0], "hostname; id -un").split() == ["web", "debian"]
    assert site.suite in ssh(hosts[0], "cat /etc/os-release")
    assert ssh(hosts[0], "cloud-init status --wait || test $? = 2").endswith("status: done")


def test_it_migrates_and_outlives_an_upgrade(hosts: list[Host]) -> None:
    first, second = hosts
    booted = boot_id(first)
    first.novacron(f"vm migrate web --to {second.name}")
    wait_for(lambda: not first.qemu_pids(), "the source's QEMU to end")
    [pid] = second.qemu_pids()
    assert boot_id(first) == booted
    for host in hosts:
        host.upgrade()
    assert boot_id(first) == booted
    assert second.qemu_pids() == {pid}


def root_file_system(host: Host, disk: str, directory: Path) -> str:
    """The guest's first partition as e2fsprogs name it. The host need not run."""
    run("chroot", host.root, "qemu-img", "convert", "--force-share", disk, "/guest.raw")
    run("mv", host.path("/guest.raw"), directory)
    return f"{directory}/guest.raw?offset={1024**2}"


def test_its_file_system_is_clean_after_the_host_rebooted(site: Site, hosts: list[Host]) -> None:
    first, second = hosts
    booted = boot_id(first)
    [pid] = second.qemu_pids()
    opened = second.run(f"sudo find /proc/{pid}/fd -lname '*.qcow2' -printf '%l\\n'").split()
    [disk] = {path for path in opened if second.json("vm show web")["id"] in path}
    # What a power cut would leave: the check can fail.
    assert "needs_recovery" in run("dumpe2fs", "-h", root_file_system(second, disk, site.directory))
    ssh(first, "echo not synced >last-words")

    second.shut_down("reboot")
    file_system = root_file_system(second, disk, site.directory)
    assert "needs_recovery" not in run("dumpe2fs", "-h", file_system)
    run("e2fsck", "-fn", file_system)
    second.boot()
    assert boot_id(first) != booted
    assert ssh(first, "cat last-words") == "not synced"
