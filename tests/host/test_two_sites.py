"""Two sites are paired by the guides. One is lost, and its VMs come back by the runbook."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml

from novacron.units import MIB
from tests.host import guests, manual
from tests.host.guests import in_guest
from tests.host.hosts import DATA, Host, Site, wait_for
from tests.model.cluster.witness import Boot, Witness, build_image
from tests.orchestration import tpm_guest

PAIRING, PROTECTION, RECOVERY = (
    f"docs/guide/sites-{subject}.md" for subject in ("pairing", "protection", "recovery")
)
RUNBOOK = "docs/runbook/site-lost.md"
FIREWALL = """\
table inet host {
  set open { type inet_service; }
  chain input {
    type filter hook input priority 0
    iifname eth0 ct state established,related accept
    iifname eth0 tcp dport @open accept
    iifname eth0 drop
  }
}
"""
DB_ADDRESS = "10.20.0.5"
DATA_MIB, CHANGED_MIB = 12, 2
"""The random data on the disk of db, and how much of it is rewritten at dr."""


@dataclass
class Sites:
    """db is a Linux with a TPM. web writes all the time, and is witnessed."""

    main: Host
    dr: Host
    witness: Witness

    def type_in(self, step: manual.Prompted) -> str:
        return {"main": self.main, "dr": self.dr}[step.prompt].run(step.command)

    def boots(self) -> list[Boot]:
        """Those of web."""
        return next(iter(self.witness.boots().values()), [])

    def wait_for_writes(self, host: Host) -> Boot:
        wait_for(lambda: self.boots()[-1].host == host.name, f"web to write on {host.name}")
        number = self.boots()[-1].number
        wait_for(lambda: self.boots()[-1].number > number, "web to write on")
        return self.boots()[-1]


def outline(output: str) -> list[list[str]]:
    """The words of each line, without the numbers."""
    return [re.sub(r"\d+(\.\d+)?", "0", line).split() for line in output.strip().splitlines()]


def do_step(host: Host, heading: str, page: str = RUNBOOK) -> None:
    """Run the command of a section, which must print what the section shows."""
    [command] = manual.sections(page=page)[heading]
    texts = [
        one.text for one in manual.blocks(manual.section(page, heading)) if one.language == "text"
    ]
    [shown] = texts or [step.output for step in manual.prompted(page, heading)]
    assert outline(host.run(command)) == outline(shown)


def swap_word(host: Host, word: str) -> str:
    """Write *word* to the disk of db, and return the one that was there."""
    guests.wait_for_agent(host, "db")
    return in_guest(host, "db", f"head -c8 /dev/vda; printf %-8s {word} >/dev/vda; sync")


def write_noise(host: Host, mib: int) -> str:
    in_guest(host, "db", f"head -c {mib * MIB} /dev/urandom | dd of=/dev/vda bs=1M seek=1; sync")
    return checksum(host)


def checksum(host: Host) -> str:
    return in_guest(host, "db", "dd if=/dev/vda bs=1M skip=1 2>/dev/null | md5sum")


def are_current(host: Host, kind: str = "sent") -> bool:
    return [one["state"] for one in host.json("site status")[kind]] == ["ok", "ok"]


def sent_bytes(host: Host) -> int:
    return int(host.run("cat /sys/class/net/eth0/statistics/tx_bytes"))


def install(host: Host) -> None:
    host.install()
    host.follow("Administrators")
    host.follow("Pool locations")
    host.path("/etc/nftables.conf").write_text(FIREWALL)
    host.run("sudo systemctl enable --now nftables")


@pytest.fixture(scope="module")
def sites(site: Site) -> Iterator[Sites]:
    main, dr = site.add_host(name="main-1"), site.add_host(name="dr-1")
    with ThreadPoolExecutor() as pool:
        list(pool.map(install, (main, dr)))
    with main.path("/etc/hosts").open("a") as names:
        names.write(f"{dr.address} dr.example.org\n")
    main.configure(vm={"pools": {"fast": "/srv/vms"}})
    main.run("sudo systemctl restart novacron")
    main.novacron("network create lan --subnet 10.20.0.0/24")
    dr.novacron("network create dr-lan --subnet 10.20.0.0/24")
    common = "--pool fast --tag prod --network lan"
    guests.start_linux(main, "db", f"{common} --ip {DB_ADDRESS} --disk 16M --tpm")
    main.put(build_image(site.directory), "witness.raw")
    main.novacron("image import witness.raw --kind disk --pool fast")
    main.novacron(f"vm create web --image witness --memory 64M {common}")
    with closing(Witness({host.name: host.path(DATA) for host in (main, dr)})) as witness:
        yield Sites(main, dr, witness)


def test_one_open_port_of_one_site_is_enough_to_pair(sites: Sites) -> None:
    [port] = re.findall(r"\| (\d+) \| `sites.port`", manual.section(manual.REFERENCE, "Ports"))
    sites.dr.run(f"sudo nft add element inet host open {{ {port} }}")
    [settings] = re.findall(r"(?s)```yaml\n(.*?)```", manual.section(PAIRING, "Pair them"))
    sites.dr.configure(**yaml.safe_load(settings))
    sites.dr.run("sudo systemctl restart novacron")
    add, join, show = manual.prompted(PAIRING, "Pair them")
    invitation = sites.type_in(add)
    assert outline(invitation)[:-1] == outline(add.output)[:-1]
    sites.type_in(join._replace(typed=f"echo {invitation.split()[-1]} | {join.command}"))
    assert outline(sites.type_in(show))[-2:] == outline(show.output)[-2:]


def test_the_vms_are_copied_while_they_run(sites: Sites) -> None:
    main = sites.main
    swap_word(main, "first")
    write_noise(main, DATA_MIB)
    assert in_guest(main, "db", tpm_guest.store("kept")) == "kept"
    grant, protect = manual.prompted(PROTECTION, "Protect VMs")
    sites.type_in(grant)
    assert sites.type_in(protect) == protect.output.strip()
    wait_for(lambda: are_current(main), "the first copies")
    assert are_current(sites.dr, "held")
    assert len(sites.boots()) == 1


def test_a_round_is_sent_on_request(sites: Sites) -> None:
    [send] = manual.prompted(PROTECTION, "Send a round now")
    requested_at = time.time()
    assert sites.type_in(send) == send.output.strip()
    assert sites.dr.json("site rounds db")["rounds"][-1]["taken_at"] > requested_at


def test_a_lost_copy_fails_the_check_until_it_is_sent_again(sites: Sites) -> None:
    main, dr = sites.main, sites.dr
    main.novacron("site status --check")
    dr.novacron("site edit main --storage none")  # Or the new copy could arrive before the check.
    dr.novacron("site discard web --yes")

    def without_copy() -> list[str]:
        """A round that fails leaves the copy's time as it is; only the other site's word clears it."""
        return [copy["name"] for copy in main.json("site status")["sent"] if not copy["copied_at"]]

    assert wait_for(without_copy, "main to ask for the copy") == ["web"]
    check = main.attempt("sudo novacron site status --check")
    assert check.returncode == 1
    assert re.search(r"(?m)^web +dr +prod +failing ", check.stdout), check.stdout
    grant, _ = manual.prompted(PROTECTION, "Protect VMs")
    sites.type_in(grant)
    wait_for(lambda: are_current(main) and are_current(dr, "held"), "the new copy")
    main.novacron("site status --check")


def test_a_drill_boots_a_copy_and_leaves_nothing(sites: Sites) -> None:
    dr = sites.dr
    do_step(dr, "Test the copies", RECOVERY)
    assert not dr.json("vm list")["vms"]
    assert [one["name"] for one in dr.json("network list")["networks"]] == ["dr-lan"]
    assert not dr.qemu_pids()


@dataclass
class Lost:
    """What main had before its last rounds."""

    checksum: str
    number: int
    """One that web had written."""


@pytest.fixture(scope="module")
def lost(sites: Sites) -> Lost:
    main, dr = sites.main, sites.dr
    assert swap_word(main, "copied") == "first"
    had, written_at = Lost(checksum(main), sites.wait_for_writes(main).number), time.time()
    main.novacron("site protect --name prod --to dr --every 15s")
    for vm in "db", "web":
        wait_for(
            lambda vm=vm: dr.json(f"site rounds {vm}")["rounds"][-1]["taken_at"] > written_at,
            f"a later round of {vm}",
        )
    main.network().configure("link set eth0 down")
    assert swap_word(main, "stranded") == "copied"
    main.cut_power()
    wait_for(lambda: not dr.json("site show main")["reachable"], "dr to notice")
    return had


def test_the_promoted_vms_have_their_last_round(sites: Sites, lost: Lost) -> None:
    dr = sites.dr
    do_step(dr, "Check the copies")
    do_step(dr, "Promote")
    assert sites.wait_for_writes(dr).found >= lost.number
    assert swap_word(dr, "promoted") == "copied"
    assert checksum(dr) == lost.checksum
    assert in_guest(dr, "db", tpm_guest.READ) == "kept"
    wait_for(lambda: DB_ADDRESS in in_guest(dr, "db", "ip address"), "the guest's address")


@dataclass
class Away:
    """What dr has when main returns."""

    checksum: str
    sent_bytes: int


@pytest.fixture(scope="module")
def away(sites: Sites, lost: Lost) -> Away:
    has = Away(write_noise(sites.dr, CHANGED_MIB), sent_bytes(sites.dr))
    sites.main.network().configure("link set eth0 up")
    sites.main.boot()
    return has


@pytest.mark.usefixtures("away")
def test_the_returning_site_starts_nothing_and_keeps_the_last_writes(sites: Sites) -> None:
    main, dr = sites.main, sites.dr
    wait_for(lambda: not main.json("vm list")["vms"], "the old VMs to go")
    assert [one.first_host for one in sites.boots()] == [main.name, dr.name]
    assert not main.qemu_pids()
    list_trash, show_status = manual.sections(page=RUNBOOK)["When the site returns"]
    [entry] = re.findall(r"(?m)^(\w+) +db ", main.run(list_trash))
    main.novacron(f"trash restore {entry}")
    [old] = main.json("vm list")["vms"]
    main.run(f"grep -q stranded /srv/vms/machines/{old['id']}/root*.qcow2", "root")
    wait_for(
        lambda: re.search(r"(?ms)^db +main +\S+ +ok .*^web +main +\S+ +ok ", dr.run(show_status)),
        "the copies at main",
    )

    refusal = dr.attempt(manual.sections(page=RUNBOOK)["Come back"][0]).stderr
    assert f"{DB_ADDRESS} is in use by {old['name']}. At that site, delete" in refusal
    main.novacron(f"vm delete {old['name']}")


def test_coming_back_loses_nothing_and_sends_only_the_difference(sites: Sites, away: Away) -> None:
    main, dr = sites.main, sites.dr
    assert swap_word(dr, "last") == "promoted"
    do_step(dr, "Come back")
    assert CHANGED_MIB < (sent_bytes(dr) - away.sent_bytes) / MIB < DATA_MIB - CHANGED_MIB
    assert not dr.qemu_pids()
    sites.wait_for_writes(main)
    _, there, back = sites.boots()
    assert there.shut_down
    assert back.found == there.number
    assert swap_word(main, "back") == "last"
    assert checksum(main) == away.checksum
    assert in_guest(main, "db", tpm_guest.READ) == "kept"
    assert {disk["pool"] for disk in main.json("vm show db")["disks"]} == {"fast"}
    wait_for(lambda: are_current(main), "the protection to resume")


def test_a_guest_migrates_to_the_other_site_without_a_reboot(sites: Sites) -> None:
    *_, before = sites.boots()
    *_, printed = map(sites.main.run, manual.sections(page=RECOVERY)["Migrate a running VM"])
    assert printed.startswith("migrated web to dr/dr-1")
    assert sites.wait_for_writes(sites.dr) is before


def test_both_hosts_are_in_order(sites: Sites) -> None:
    for host, other in (sites.main, "dr"), (sites.dr, "main"):
        assert {f"site {other}", "confinement"} <= host.passed_checks()
        host.novacron("pool check")
        assert "Traceback" not in host.run("sudo journalctl -u 'novacron*'")


def test_a_promotion_maps_what_the_protection_has_not(sites: Sites) -> None:
    main, dr = sites.main, sites.dr
    tiny = "--memory 64M --disk 1M --no-start"
    main.novacron(f"vm create files {tiny} --pool fast --network lan --ip 10.20.0.99")
    assert "network lan is not granted" in main.novacron("site protect files --to dr --now")
    wait_for(lambda: all(copy["rounds"] for copy in dr.json("site status")["held"]), "its record")
    promote = "site promote files --force"
    for maps, refusal in (
        ("", "network lan is not granted"),
        ("--map-network lan=dr-lan --map-pool fast=bulk", "not granted pool bulk"),
    ):
        plan = dr.attempt(f"sudo novacron {promote} {maps} --dry-run")
        assert plan.returncode == 1
        assert refusal in plan.stdout + plan.stderr
    dr.novacron(f"{promote} --map-network lan=dr-lan --map-pool fast=local")
    vm = dr.json("vm show files")
    assert [nic["network"] for nic in vm["nics"]] == ["dr-lan"]
    assert {disk["pool"] for disk in vm["disks"]} == {"local"}


def test_every_section_of_the_runbook_with_commands_is_run() -> None:
    source = Path(__file__).read_text()
    assert [one for one in manual.sections(page=RUNBOOK) if f'"{one}"' not in source] == []
