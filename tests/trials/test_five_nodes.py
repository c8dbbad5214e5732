"""Five nodes, whose clocks are minutes apart, lose any two of them and no machine. Most of the time is waiting."""

from __future__ import annotations

import os
import random
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
import trio

from tests.lab.privilege import needs_lab
from tests.sampling import share, soak_only
from tests.trials.counters import Counters, build_image
from tests.trials.faults import FAULTS, mute, pause, power_cut, split
from tests.trials.site import PATIENCE, Host, Site, open_site

pytestmark = [needs_lab, pytest.mark.slow]

SURVIVES = ("--pool", "team", "--on-node-loss", "restart")


@pytest.fixture
def site() -> Iterator[Site]:
    """With machines that were asked for at different nodes."""
    with open_site(5, **{"dwcp.ass.voters": "5", "orchestration.fill_to": "0"}) as site:
        site.form()
        site.hosts[0].run("image", "import", str(site.image), "--kind", "disk", "--pool", "team")
        site.until_voting(5)
        for number, host in enumerate(share(site.hosts[::-1], 2)):
            site.create(host, f"vm-{number}", *SURVIVES)
        site.until_whole()
        yield site


def leader(site: Site) -> Host:
    site.until(lambda: site.hosts[0].ask("cluster")["leader"], "a leader")
    name = site.hosts[0].ask("cluster")["leader"]
    return next((host for host in site.hosts if host.name == name), site.hosts[0])


def busiest(site: Site, *, but: Host | None = None) -> Host:
    return max(site.without([but]), key=list(site.places().values()).count)


def test_machines_outlive_two_dead_nodes_and_a_split(site: Site) -> None:
    # A node that is slow to answer is passed over.
    assert len(set(site.places().values())) >= len(site.vms) - 1

    # The first is the others' only seed, holds the authority, and mostly leads.
    dead = [site.hosts[0], busiest(site, but=site.hosts[0])]
    lost = {name: host for name, host in site.places().items() if host in dead}
    with power_cut(site, dead):
        site.until_counting(site.without(dead))
        for name, host in lost.items():
            assert site.without(dead)[0].json("vm", "show", name)["taken_from"] == host.name
    site.until_whole()
    site.until_voting(5)

    # One is cut off, and another one hears the rest and is not heard.
    alone = busiest(site)
    unheard = leader(site)
    if unheard is alone:
        unheard = busiest(site, but=alone)
    rest = site.without([alone, unheard])
    name = next(iter(alone.vms()))
    alone.run("vm", "edit", name, "--autostart", "always")
    with split(site, [alone]), mute(site, [unheard]):
        assert "quorum" in alone.run("vm", "edit", name, "--restart", "always", fails=1)
        site.until_counting(rest)
        assert alone.vms()[name]["state"] == "paused"
        site.create(rest[0], "late", *SURVIVES)
    site.until_whole()
    assert site.places()[name].ask(f"vms/{name}")["autostart"] == "always"


@soak_only
def test_without_a_majority_machines_stand_still_and_go_on_where_they_are(site: Site) -> None:
    before = site.places()
    left = busiest(site)
    with pause(site, site.without([left])[:3]):
        site.until(lambda: {vm["state"] for vm in left.vms().values()} == {"paused"}, "a halt")
        time.sleep(10)
    site.until_whole()
    assert site.places() == before


@soak_only
def test_a_node_with_a_full_disk_keeps_no_machine_from_running(site: Site) -> None:
    full, *_ = site.hosts
    # Empty, it is the best node for the next machine.
    with power_cut(site, [full]):
        site.until_counting(site.without([full]))
    site.until_whole()
    lost = busiest(site)
    with full.disk_full(), split(site, [lost]):
        site.until_counting(site.without([lost, full]))
    site.until_whole()
    site.until_voting(5)


@soak_only
@pytest.mark.timeout(0)
def test_fault_after_fault(site: Site) -> None:
    seed = random.SystemRandom().randrange(10**6)
    print("seed", seed)
    chance = random.Random(seed)
    for number in range(int(os.environ["KILLS"])):
        fault = FAULTS[number % len(FAULTS)]
        hosts = list({busiest(site), chance.choice([leader(site), *site.hosts])})
        told = f"{fault.__name__} of {[host.name for host in hosts]}"
        trio.run(busiest(site).next_heartbeat)
        began = time.monotonic()
        with fault(site, hosts):
            if chance.random() < 0.3:
                # It ends at about the moment at which the others take over.
                time.sleep(chance.uniform(8, 13))
            else:
                site.until_counting(site.without(hosts))
                told += (
                    f": guests write elsewhere {time.monotonic() - began:.1f} s after its heartbeat"
                )
        print(f"{told}, load {os.getloadavg()[0]:.1f}")
        site.until_whole()
        site.until_voting(5)
    print(sum(number for number, _ in site.counters.latest().values()), "confirmed writes")


def test_a_number_that_is_said_twice_is_noticed(tmp_path) -> None:
    counters = Counters(tmp_path)
    old, new = (tmp_path / node / "vm/run/web/console.log" for node in "ab")
    for path, number in ((old, 1), (new, 2)):
        path.parent.mkdir(parents=True)
        path.write_text(f"#{number:010o} 0000000001\n")
    assert counters.latest() == {"web": (2, "b")}
    new.write_text(old.read_text() + new.read_text())  # as a migration does
    assert counters.latest() == {"web": (2, "b")}
    with old.open("a") as console:
        console.write("#0000000002 0000000002\n")
    old.unlink()
    with pytest.raises(AssertionError, match="web ran twice"):
        counters.latest()
    counters.close()


def test_two_guests_on_one_disk_see_each_other(tmp_path) -> None:
    disk = f"file={build_image(tmp_path)},format=raw,file.locking=off"
    counters = Counters(tmp_path)
    with ExitStack() as stack:
        stack.callback(counters.close)
        for node in "ab":
            # Consoles of different VMs, so that only the identities can give it away.
            console = tmp_path / node / "vm/run" / node / "console.log"
            console.parent.mkdir(parents=True)
            options = ("-nodefaults", "-display", "none", "-serial", f"file:{console}")
            guest = subprocess.Popen(["qemu-system-x86_64", *options, "-drive", disk])
            stack.enter_context(guest)
            stack.callback(guest.kill)
        with pytest.raises(AssertionError, match="saw another writer"):
            for _ in range(int(PATIENCE * 10)):
                counters.latest()
                time.sleep(0.1)
