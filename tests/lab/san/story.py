"""An LVM pool on an iSCSI array, with real device-mapper, multipathd, udev and systemd units.

Its name keeps it out of the other suites, since it boots three kernels: ``make test-san``.
The tests are the steps of one story, and each builds on those before it.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from functools import partial

import pytest

from bench.lab.netns import run
from novacron.units import GIB, MIB
from tests.host.manual import CHECKOUT
from tests.lab.cluster.kernels import FABRICS, LAN
from tests.lab.cluster.nodes import DATA
from tests.lab.machine.command import find
from tests.lab.san.guests import DISK_BYTES, GUEST_GROUP, Guests
from tests.lab.san.hosts import DEVICE, LUN_BYTES, Host, Hosts, open_hosts, side_by_side, wait_until

pytestmark = pytest.mark.timeout(3600)

BLOCK_BYTES = 4096
REFUSED_WRITE = r"(critical nexus|reservation conflict) error, dev .* op 0x1:\(WRITE\)"
"""In the words of Linux 6.1, and of later ones."""
OWN_DEVICE = "/dev/loop7"
NODE_AND_WATCHDOG = "$(systemctl show -P MainPID novacron) $(pidof novacron-launcher)"


@pytest.fixture(scope="module")
def hosts() -> Iterator[Hosts]:
    with open_hosts(find(CHECKOUT)) as hosts:
        hosts.connect()
        hosts.form_cluster()
        yield hosts


@pytest.fixture(scope="module")
def guests(hosts: Hosts) -> Iterator[Guests]:
    guests = Guests(hosts)
    yield guests
    guests.close()


def sessions(hosts: Hosts, host: Host) -> set[str]:
    """The sessions of *host* that the array has registered."""
    return {one.session for one in hosts.array.registrations() if one.host == host.name}


def refusal(host: Host, device: str) -> str:
    done = host.command(f"pool add san --lvm {device}")
    assert done.returncode != 0
    return done.stderr


def wait_for_alert(host: Host, name: str) -> None:
    """Pending is enough: on the slow clock, it would take minutes more to fire."""
    wait_until(lambda: name in host.alerts(), f"{name} on {host.name}")


def wait_for_no_san_alert(host: Host) -> None:
    wait_until(lambda: not any("San" in name for name in host.alerts()), "the alerts to end")


def test_pool_add_refuses_a_single_path_and_used_devices(hosts: Hosts, guests: Guests) -> None:
    a = hosts.a
    a.shell(f"""
        truncate -s 300M /run/own; losetup {OWN_DEVICE} /run/own
        vgcreate own {OWN_DEVICE}; lvcreate -y -n data -L 4M own
        echo precious | dd of=/dev/own/data conv=fsync
        cksum /run/own >/run/own.sum
    """)
    assert "in use by /dev/mapper/own-data" in refusal(a, OWN_DEVICE)
    assert f"a single path of {DEVICE}" in refusal(a, "/dev/sda")

    run(["mkswap", str(hosts.lun)])
    before = guests.stored([range(4 * MIB)])
    assert "swap" in refusal(a, DEVICE)
    assert guests.stored([range(4 * MIB)]) == before
    assert hosts.array.registrations() == []
    with hosts.lun.open("r+b") as lun:
        lun.write(bytes(MIB))


def test_pool_add_proves_the_reservations(hosts: Hosts) -> None:
    done = hosts.a.command(f"pool add san --lvm {DEVICE}")
    print(done.stdout, done.stderr)
    assert done.returncode == 0
    assert "added shared pool san" in done.stdout
    assert "its VMs can fail over" in done.stdout
    for host in hosts.a, hosts.b:
        wait_until(lambda host=host: len(sessions(hosts, host)) == 2, "both paths to register")
    assert "Write Exclusive Access, Registrants Only" in hosts.array.reservation()
    assert '"proved_wwid":"naa.6001405' in hosts.a.shell(f"cat {DATA}/vm/lvm/san/settings.json")


def test_guests_write_to_the_array(hosts: Hosts, guests: Guests) -> None:
    a, b = hosts.a, hosts.b
    a.novacron(f"image import {guests.build_image()} --kind disk --name journal --pool san")
    guests.create(a, "db", "--on-node-loss restart")
    guests.create(b, "web")
    guests.wait_writing("db", a)
    guests.wait_writing("web", b)


def test_a_writing_guest_migrates_and_leaves_no_mapping(hosts: Hosts, guests: Guests) -> None:
    a, b = hosts.a, hosts.b
    volume, _ = guests.volume("db")
    assert volume in a.mappings()
    a.novacron(f"vm migrate db --to {b.name}")
    guests.wait_writing("db", b)
    assert guests.volume("db")[0] == volume
    wait_until(lambda: volume not in a.mappings(), "the source to unmap the disk")


def test_a_lost_path_is_reported_and_returns_by_itself(hosts: Hosts, guests: Guests) -> None:
    b = hosts.b
    b.unplug(FABRICS[0])
    b.wait_paths(1)
    guests.wait_writing("db", b)
    assert b.findings()["paths san"]["status"] != "ok"
    wait_for_alert(b, "NovaCronSanPathDown")

    b.plug(FABRICS[0])
    b.wait_paths(2)
    wait_for_no_san_alert(b)
    guests.wait_writing("db", b)


def test_a_new_session_is_registered(hosts: Hosts, guests: Guests) -> None:
    b, portal = hosts.b, hosts.c.address(FABRICS[0])
    before = sessions(hosts, b)
    b.iscsiadm(portal, "--logout", "--login")
    wait_until(lambda: sessions(hosts, b) - before, "the new session to register")
    b.wait_paths(2)
    guests.wait_writing("db", b)
    guests.wait_writing("web", b)
    b.assert_doctor_approves()


def test_no_write_of_a_cut_off_host_arrives_after_the_takeover(
    hosts: Hosts, guests: Guests
) -> None:
    a, b = hosts.a, hosts.b
    wait_until(lambda: not b.ask("vm show db")["exposed"], "db to be protected")
    volume, places = guests.volume("db")
    _, places_of_web = guests.volume("web")
    # The volume's last block is room for metadata that this small qcow2 never needs.
    spare = range(places[-1].stop - BLOCK_BYTES, places[-1].stop)
    [mapping] = b.shell(f"ls /dev/novacron/*/{volume}").split()
    ways = {mapping: sum(map(len, places)) - BLOCK_BYTES, DEVICE: spare.start}
    paths = b.shell(f"ls /sys/block/$(basename $(realpath {DEVICE}))/slaves").split()
    ways |= {f"/dev/{path}": spare.start for path in paths}

    def arriving(when: str) -> list[str]:
        """Write on each way from node-b to the disk of db; return those that reach the array."""
        arrived = []
        for device, offset in ways.items():
            mark = f"{when} on {device}"
            block = f"bs={BLOCK_BYTES} seek={offset // BLOCK_BYTES} conv=sync,notrunc oflag=direct"
            _, said = b.attempt(f"printf '{mark}' | dd of={device} {block}")
            assert "records out" in said, "it has not even tried"
            if guests.stored([spare]).startswith(mark.encode()):
                arrived.append(device)
        return arrived

    assert len(ways) == 4
    assert arriving("before") == list(ways)

    # Nothing on the host stops the guest now: only the array can.
    b.shell(f"dmesg --clear; systemctl service-watchdogs no; kill -STOP {NODE_AND_WATCHDOG}")
    b.unplug(LAN)
    guests.wait_writing("db", b)
    guests.wait_writing("db", a)
    assert sessions(hosts, b) == set()
    assert re.search(REFUSED_WRITE, b.shell("dmesg")), "its guests have tried to write"

    web = guests.latest("web", b), guests.stored(places_of_web)
    assert arriving("after") == []
    guests.wait_writing("db", a)
    assert (guests.latest("web", b), guests.stored(places_of_web)) == web

    # Nor does its node register again while it is cut off.
    b.shell(f"kill -CONT {NODE_AND_WATCHDOG}")
    wait_for_alert(b, "NovaCronSanLockedOut")
    assert sessions(hosts, b) == set()
    assert arriving("awake") == []


def test_the_host_returns_and_its_other_vm_resumes(hosts: Hosts, guests: Guests) -> None:
    a, b = hosts.a, hosts.b
    b.plug(LAN)
    wait_until(lambda: sessions(hosts, b), "node-b to register")
    assert guests.id_of("db") not in b.shell("ps -ww -o args -C qemu-system-x86_64")
    guests.wait_writing("web", b)
    guests.wait_writing("db", a)
    assert len(sessions(hosts, b)) == 2
    wait_for_no_san_alert(b)
    hosts.wait_for_voters()


def test_guests_outlast_a_lost_array(hosts: Hosts, guests: Guests) -> None:
    a, b = hosts.a, hosts.b
    hosts.c.unplug(*FABRICS)
    for host in a, b:
        wait_for_alert(host, "NovaCronSanUnreachable")
    # Until multipath gives up, requests only wait. A guest that saw an error would halt for good.
    wait_until(lambda: b.ask("vm show web")["state"] == "paused", "web to pause")

    hosts.c.plug(*FABRICS)
    guests.wait_writing("web", b)
    guests.wait_writing("db", a)
    for host in a, b:
        wait_for_no_san_alert(host)


def test_a_grown_lun_is_used(hosts: Hosts, guests: Guests) -> None:
    a, b = hosts.a, hosts.b
    add = f"vm disk add web data {LUN_BYTES // MIB}M"
    assert b.command(add).returncode != 0
    hosts.array.grow(LUN_BYTES + GIB)
    a.novacron("pool grow san")
    b.novacron(add)
    guests.wait_writing("web", b)
    guests.wait_writing("db", a)


def test_a_wiped_first_mib_is_restored(hosts: Hosts, guests: Guests) -> None:
    a, b = hosts.a, hosts.b
    before = [guests.volume(vm) for vm in ("db", "web")]
    latest = b.ask("pool metadata san")["versions"][0]
    assert (latest["on_device"], latest["nodes"]) == (True, [a.name, b.name])

    a.shell(f"dd if=/dev/zero of={DEVICE} bs=1M count=1 oflag=direct")
    finding = b.findings()["metadata san"]
    assert (finding["status"], finding["code"]) == ("failed", "lvm.metadata_damaged")
    for name in "san", "another":
        assert "novacron pool restore san" in a.command(f"pool add {name} --lvm {DEVICE}").stderr
    assert "VMs run in it: db on node-a, web on node-b" in b.command("pool restore san").stderr
    assert guests.stored([range(MIB)]) == bytes(MIB)
    guests.wait_writing("db", a)

    a.novacron("vm stop db --force")
    b.novacron("vm stop web --force")
    restored = b.novacron("pool restore san")
    assert (restored["version"], restored["is_latest"]) == (latest["version"], True)
    assert [guests.volume(vm) for vm in ("db", "web")] == before
    wait_until(lambda: a.ask("pool show san")["state"] == "available", "the pool's return")
    a.novacron("vm start db")
    b.novacron("vm start web")
    guests.wait_writing("db", a)
    guests.wait_writing("web", b)


def test_the_lvm_of_a_host_keeps_its_own_group_and_activates_no_other(hosts: Hosts) -> None:
    # As a boot would, and an operator.
    shown = hosts.a.shell("""
        udevadm trigger --settle --subsystem-match=block
        vgchange --activate y || true
        vgs --noheadings -o vg_name 2>/dev/null
    """)
    assert GUEST_GROUP not in shown
    for host, own in (hosts.a, {"own-data"}), (hosts.b, set()):
        names = host.shell("dmsetup info -c --noheadings -o name").split()
        others = {name for name in names if not name.startswith("novacron-")}
        assert others == {os.path.basename(DEVICE), *own}
        assert len(names) - len(others) == len(host.mappings())
    hosts.a.shell("cksum /run/own | cmp - /run/own.sum")


def test_no_confirmed_write_is_lost_and_nothing_is_left(hosts: Hosts, guests: Guests) -> None:
    a, b = hosts.a, hosts.b
    a.novacron("vm stop db --force")
    b.novacron("vm stop web --force")
    for vm in "db", "web":
        guests.assert_nothing_lost(vm)
    disks = {guests.volume(vm)[0] for vm in ("db", "web")}
    for host in a, b:
        wait_until(lambda host=host: not disks & host.mappings(), f"{host.name} to unmap the disks")
        host.novacron("pool check san")
    side_by_side(a.assert_doctor_approves, b.assert_doctor_approves)


def test_a_deleted_disk_is_wiped_on_the_array(hosts: Hosts, guests: Guests) -> None:
    _, places = guests.volume("db")
    stored = partial(guests.stored, places)
    assert any(stored())
    allocated_bytes = hosts.lun.stat().st_blocks * 512
    hosts.a.novacron("vm delete db")
    wait_until(lambda: not stored().strip(b"\0"), "the disk of db to be wiped")
    # The LUN is a sparse file. A wipe of what was never written would add most of the disk.
    assert hosts.lun.stat().st_blocks * 512 - allocated_bytes < DISK_BYTES // 4


def test_a_new_cluster_adopts_a_vm_that_the_former_still_runs(hosts: Hosts, guests: Guests) -> None:
    a, b = hosts.a, hosts.b
    b.novacron("vm start web")
    guests.wait_writing("web", b)
    _, places = guests.volume("web")
    a.reinstall_node()

    assert "another NovaCron cluster" in refusal(a, DEVICE)
    assert "--preempt" in refusal(a, f"{DEVICE} --take-over")
    guests.wait_writing("web", b)

    assert a.novacron(f"pool add san --lvm {DEVICE} --take-over --preempt")["failover"]
    assert sessions(hosts, b) == set()
    stored = guests.stored(places)
    # The former cluster still has its quorum, with which a host otherwise registers again.
    wait_until(
        lambda: "another cluster has taken" in b.findings()["reservations san"]["summary"],
        "node-b to notice",
    )
    assert sessions(hosts, b) == set()
    assert guests.stored(places) == stored

    [former] = a.ask("pool former-vms san")["vms"]
    assert (former["name"], former["was_running"], former["obstacle"]) == ("web", True, "")
    a.novacron("pool adopt san")
    a.novacron("vm start web")
    guests.wait_writing("web", a)
    a.novacron("vm stop web --force")
    assert sessions(hosts, b) == set()
    guests.assert_nothing_lost("web")
    a.assert_doctor_approves()


def test_a_restore_that_does_not_fit_can_discard_the_current_state(hosts: Hosts) -> None:
    a = hosts.a
    two_of_which_fit = a.ask("pool show san")["free_bytes"] * 3 // 8 // MIB
    a.novacron(f"vm create big --pool san --memory 64M --disk {two_of_which_fit}M --no-start")
    done = a.command("vm snapshot big monday")
    assert done.returncode == 0, done.stderr
    assert "cannot be restored for now" in done.stdout + done.stderr
    done = a.command("vm restore big monday")
    assert (done.returncode != 0, "--discard" in done.stderr) == (True, True), done
    a.novacron("vm restore big monday --discard --yes")
    assert a.novacron("pool check san")["clean"]
