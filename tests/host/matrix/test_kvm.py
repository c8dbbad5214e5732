"""Guests under KVM and cgroup limits, which containers on a machine without KVM cannot show."""

from __future__ import annotations

import shlex
from contextlib import suppress

import pytest

from novacron.vm.qemu.allowances import DISK_BYTES, memory_limit_bytes
from tests.host import guests
from tests.host.growth import assert_limits, cgroup_value, grow_unconfirmed
from tests.host.hosts import Site, wait_for
from tests.host.matrix.emulated_host import EmulatedHost
from tests.host.shares import assert_shares_apply_or_are_refused

pytestmark = pytest.mark.timeout(3600)

SECOND = "--config /srv/second.yaml"
SECOND_NODE = """
system: {name: second, data_dir: /srv/second}
api: {port: 0}
network: {port: 7501, seeds: ["127.0.0.1:7401"]}
monitoring: {port: 0}
dwcp: {amst: {port: 0}, ass: {mode: gossip}}
"""
ASK_MONITORS = r"""
from glob import glob
from socket import AF_UNIX, socket
for path in glob("/var/lib/novacron/vm/run/*/monitor") + glob("/srv/second/vm/run/*/monitor"):
    monitor, said = socket(AF_UNIX), b""
    monitor.settimeout(30)
    try:
        monitor.connect(path)
        monitor.sendall(b"info status\ninfo registers\ninfo pic\ninfo blockstats\n")
        while said.count(b"(qemu)") < 5 and (more := monitor.recv(65536)):
            said += more
    except OSError as error:
        print(error)
    print(path, *(line for line in said.decode().splitlines() if "\x1b" not in line), sep="\n")
"""


@pytest.fixture(scope="module")
def host(site: Site) -> EmulatedHost:
    """Prepared in a container, where commands are twenty times as quick."""
    template = site.add_host()
    template.install()
    guests.put_counter_image(template, "counter.qcow2", "nested_counter")
    template.novacron("image import counter.qcow2")
    template.follow("Pool locations")
    template.configure(
        api={"tls": "on"}, vm={"pools": {"team": "/srv/vms"}, "shared_pools": ["team"]}
    )
    template.run("sudo systemctl restart novacron")
    template.put(template.home / "counter.qcow2", "shared.qcow2")
    template.run("qemu-img resize shared.qcow2 2M")  # Equal content would be the same image.
    template.novacron("image import shared.qcow2 --pool team")
    template.path("/srv/second.yaml").write_text(SECOND_NODE)
    template.novacron("token create --role node --output join.token")
    template.novacron(f"join 127.0.0.1:7400 {SECOND} --token-file join.token")
    template.shut_down()
    return EmulatedHost(site, template)


def uses_kvm(host: EmulatedHost) -> bool:
    [pid] = host.run("pgrep qemu-system").split()
    return "kvm-vcpu" in host.run(f"sudo ls -l /proc/{pid}/fd")


def add_diagnosis(error: AssertionError, host: EmulatedHost, vm: str) -> None:
    """Add what tells a crashed guest from a paused VM, and from a console that cannot be read."""
    commands = {
        "node": f"novacron vm show {vm}",
        "console": f"novacron vm console {vm} --log | tail -n 3",
        "QEMU": f"python3 -c {shlex.quote(ASK_MONITORS)}",
        "journal": "journalctl --lines 60 --output cat",
    }
    with suppress(OSError, ValueError):  # The host itself may have stopped.
        for label, line in commands.items():
            done = host.attempt(line, "root")
            error.add_note(f"{label}:\n{done.stdout}{done.stderr}")


def has_memory_limit(host: EmulatedHost, pid: str) -> bool:
    limit = cgroup_value(host, pid, "memory.max")
    least_bytes = memory_limit_bytes(64 * 2**20, 1) + DISK_BYTES
    return limit.isdecimal() and least_bytes < int(limit) < 2**31


def test_a_guest_runs_under_kvm_with_limits(host: EmulatedHost) -> None:
    host.novacron("vm create web --image counter --memory 64M")
    guests.wait_for_counting(host, "web")
    assert uses_kvm(host)
    [pid] = host.qemu_pids()
    assert has_memory_limit(host, pid)
    wait_for(lambda: cgroup_value(host, pid, "memory.swap.max") == "0", "the limit for swap")
    # A single node gives the best model too, with the mitigation that the emulated CPU has.
    assert {"+avx2", "+virt-ssbd"} <= set(host.json("vm show web")["cpu_model"].split(","))
    assert {"smep", "rdtscp"} <= set(host.json("vm show web")["cpu_flags"])


def test_the_doctor_finds_kvm(host: EmulatedHost) -> None:
    assert {"kvm", "cgroups", "vm"} <= host.passed_checks("--timeout 5m")


def test_the_limits_follow_a_vm_that_grows(host: EmulatedHost) -> None:
    size = "--cpus 1 --memory 64M --max-cpus 4 --max-memory 4G"
    host.novacron(f"vm create big --image counter {size} --on {host.name}")
    guests.wait_for_counting(host, "big")
    assert_limits(host, "big", 1, 64)
    assert_shares_apply_or_are_refused(host, "big")
    said = grow_unconfirmed(host, "big --cpus 2 --memory 576M")
    assert "added 1 vCPU and 512 MiB of memory" in said
    assert "no guest agent is running" in said
    assert_limits(host, "big", 2, 576)
    pid = host.json("vm show big")["pid"]
    assert host.run(f"sudo ls -l /proc/{pid}/fd | grep -c 'kvm-vcpu:'") == "2"
    guests.wait_for_counting(host, "big")
    host.novacron("vm stop big --force")
    host.novacron("vm start big")
    assert_limits(host, "big", 2, 576)
    host.novacron("vm delete big --force")


def test_it_is_restored_from_a_memory_snapshot(host: EmulatedHost) -> None:
    host.novacron("vm snapshot web first")
    host.novacron("vm restore web first")
    guests.wait_for_counting(host, "web")
    assert uses_kvm(host)


def test_it_migrates_live_and_back(host: EmulatedHost) -> None:
    host.run(f"sudo systemd-run --unit second --service-type notify novacron boot {SECOND}")
    wait_for(
        lambda: host.succeeds("sudo novacron vm migrate web --to second --dry-run"),
        "the second node",
    )
    assert "not checked" not in host.novacron("vm migrate web --to second --dry-run")
    for destination in "second", host.name:
        before = guests.count(host, "web")
        host.novacron(f"vm migrate web --to {destination}")
        try:
            assert guests.wait_for_counting(host, "web") > before
        except AssertionError as error:
            add_diagnosis(error, host, "web")
            raise
        assert uses_kvm(host)
        # A guest that had booted again would count on from its disk as well, after its BIOS.
        line = host.run("pgrep --list-full qemu-system")
        assert "-incoming" in line
        assert "kvm-pv-unhalt=on" in line


def test_the_launcher_is_reloaded_and_restarted_under_cgroup_controllers(
    host: EmulatedHost,
) -> None:
    def create(vm: str, options: str) -> str:
        before = host.qemu_pids()
        # Not an empty disk: its firmware would keep the host's only CPU busy.
        host.novacron(f"vm create {vm} --image shared --memory 64M --on {host.name} {options}")
        [pid] = host.qemu_pids() - before
        return pid

    [web] = host.qemu_pids()
    host.run("sudo systemctl reload novacron-launcher")
    assert has_memory_limit(host, web)
    host.run("sudo systemctl restart novacron-launcher")
    db = create("db", "--pool team --on-node-loss restart")
    assert has_memory_limit(host, db)
    # Now the launcher outlives its unit, as the watchdog of db.
    host.run("sudo systemctl restart novacron-launcher")
    el = create("el", "--cpu-model host")
    assert has_memory_limit(host, el)
    assert host.qemu_pids() == {web, db, el}
