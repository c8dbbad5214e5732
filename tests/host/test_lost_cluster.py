"""A cluster is lost during a backup, and smaller hosts on another LAN follow the runbook."""

from __future__ import annotations

import os
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

import pytest

from novacron.units import MIB
from tests.host import manual
from tests.host.builds import run
from tests.host.guests import wait_for_counting
from tests.host.hosts import Host, Site, wait_for
from tests.host.s3 import S3, SECRET_KEY
from tests.trials.counters import build_image
from tests.vm.backups.repositories import PASSWORD, quick_repository

RUNBOOK = manual.sections(page="docs/runbook/cluster-lost.md")
OLD_LAN, NEW_LAN = "192.0.2", "198.51.100"
NEW_HOST_BYTES = 160 * MIB
"""For VMs. The three that run need both hosts."""
MAIL = Random(0).randbytes(31 * MIB)
"""The disk of the VM mail, after the first MiB with its guest."""
SITE_FILE = f"""
x-guest: &guest {{image: counter, memory: 64M}}
networks:
  backend: {{subnets: [10.20.0.0/24], outside_addresses: [{OLD_LAN}.80]}}
vms:
  build: {{<<: *guest, memory: 1G, state: stopped}}
  db:
    <<: *guest
    disks: {{data: {{size: 1M, pool: nvme}}}}
    nics: [{{network: backend, ips: [10.20.0.5]}}]
    firewall: {{rules: ["allow tcp:5432 from web"]}}
  mail: {{<<: *guest, image: mail}}
  web: {{<<: *guest, nics: [backend], publish: ["0.0.0.0:80:80"]}}
backup_schedules:
  nightly: {{all: true, at: "{(time.gmtime().tm_hour + 12) % 24:02}:00", keep_daily: 7}}
"""


@dataclass
class Lost:
    """What the lost cluster had."""

    counts: dict[str, int]
    """By running VM, a number that its disk had before its last backup."""
    backups: dict[str, str]
    """By VM, the id of its last complete backup."""
    nics: list[Any]


@pytest.fixture(scope="module")
def s3(site: Site) -> S3:
    server = S3(site, site.cleanup)
    server.upload(quick_repository(site.directory / "repository"), "backups/vms")
    return server


def do_step(host: Host, heading: str) -> list[str]:
    return [host.run(line) for line in RUNBOOK[heading]]


def install(site: Site, s3: S3, lan: str, count: int, **vm_settings: object) -> list[Host]:
    """Hosts with a second pool, the first of which has what the runbook says to keep."""

    def prepare(host: Host) -> None:
        host.install()
        host.follow("Pool locations")
        host.configure(vm={"pools": {"nvme": "/srv/vms"}, **vm_settings})

    hosts = [site.add_host(lan) for _ in range(count)]
    with ThreadPoolExecutor() as pool:
        list(pool.map(prepare, hosts))
    hosts[0].put(s3.ca_certificate, "s3-ca.pem")
    files = {"vault.password": PASSWORD, "s3.secret": SECRET_KEY, "site.yaml": SITE_FILE}
    for name, text in files.items():
        (hosts[0].home / name).write_text(text)
    return hosts


def import_images(host: Host, directory: Path) -> None:
    counter = build_image(directory)
    (directory / "mail.raw").write_bytes(counter.read_bytes() + MAIL)
    for name in "counter", "mail":
        run("qemu-img", "convert", "-O", "qcow2", directory / f"{name}.raw", host.home / name)
        host.novacron(f"image import {name} --name {name}")


def root_disk(host: Host, vm: str) -> str:
    """The file that the VM writes to."""
    machine = f"/var/lib/novacron/vm/pool/machines/{host.json(f'vm show {vm}')['id']}"
    [file] = host.path(machine).glob("root*.qcow2")
    return f"{machine}/{file.name}"


def add_noise(host: Host, vm: str) -> None:
    """Give a stopped VM data that its next backup must upload."""
    host.path("/noise").write_bytes(os.urandom(MIB))
    host.run(f"sudo qemu-io -c 'write -s /noise 0 1M' {root_disk(host, vm)}")


def nics(host: Host) -> list[Any]:
    listed = host.json("network show backend")["nics"]
    return sorted((one["vm"], one["mac"], one["addresses"]) for one in listed)


@pytest.fixture(scope="module")
def old(site: Site, s3: S3) -> Host:
    host, *_ = install(site, s3, OLD_LAN, 1)
    site.join_hosts()
    import_images(host, site.directory)
    do_step(host, "Add the target")
    host.novacron("apply site.yaml")
    return host


@pytest.fixture(scope="module")
def lost(site: Site, s3: S3, old: Host) -> Lost:
    old.novacron("vm create scratch --image counter --memory 64M --no-start")
    assert "first backup" in old.novacron("backup create scratch web")
    old.novacron("vm delete scratch")
    counts = {vm: wait_for_counting(old, vm) for vm in ("db", "mail", "web")}
    assert "in full" not in old.novacron("backup create web")
    old.novacron("backup create build db mail")
    backups = {one["vm"]: one["id"] for one in old.json("backup list")["backups"]}
    had = Lost(counts, backups, nics(old))

    add_noise(old, "build")
    with s3.link.stalling_after(MIB // 2):
        old.novacron("backup create build --full --no-wait")
        wait_for(s3.link.is_stalled, "the upload")
        for host in site.hosts:
            host.cut_power()
    assert s3.names("backups/vms/locks")
    return had


@pytest.fixture(scope="module")
def hosts(site: Site, s3: S3, lost: Lost) -> list[Host]:
    memory_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    hosts = install(site, s3, NEW_LAN, 2, reserved_memory_bytes=memory_bytes - NEW_HOST_BYTES)
    site.run_on_named_hosts(RUNBOOK["Build a new cluster"])
    return hosts


def test_the_new_cluster_finds_every_complete_backup(hosts: list[Host], lost: Lost) -> None:
    [added] = do_step(hosts[0], "Add the target")
    assert "the existing repository" in added
    listed = hosts[1].json("backup list")["backups"]
    assert {one["vm"]: one["id"] for one in listed} == lost.backups


def test_an_urgent_vm_runs_before_its_disk_has_arrived(
    hosts: list[Host], lost: Lost, s3: S3
) -> None:
    host = hosts[0]
    with s3.link.stalling_after(len(MAIL) * 3 // 4):
        do_step(host, "Start the most urgent VM")
        assert (count := wait_for_counting(host, "mail")) > lost.counts["mail"]
        wait_for(s3.link.is_stalled, "the copy")
        assert host.json("vm show mail")["live_restore"]
        pids = host.qemu_pids()
        host.run("sudo systemctl restart novacron")
    wait_for(lambda: not host.json("vm show mail")["live_restore"], "the end of the copy")
    assert wait_for_counting(host, "mail") > count
    assert host.qemu_pids() == pids
    host.run(f"sudo qemu-img convert -U -O raw {root_disk(host, 'mail')} /mail.raw")
    assert host.path("/mail.raw").read_bytes()[MIB:] == MAIL


def test_everything_else_returns_as_it_last_was(hosts: list[Host], lost: Lost) -> None:
    host = hosts[0]
    wait_for(lambda: host.succeeds(f"sudo novacron vm list --node {hosts[1].name}"), "the peer")
    plan, done = do_step(host, "Restore everything")
    assert "nothing was changed" in plan
    assert "had been deleted: scratch" in done
    assert "build cannot start" in done
    assert nics(host) == lost.nics
    assert [one["paused"] for one in host.json("backup schedule")["schedules"]] == [True]
    assert {one["name"]: one["pool"] for one in host.json("vm show db")["disks"]}["data"] == "nvme"


def test_the_old_apply_file_changes_only_the_outside_address(hosts: list[Host], lost: Lost) -> None:
    host = hosts[0]
    _, _, difference, _ = do_step(host, "Adapt to the new hosts")
    assert "1 of 6 would change" in difference
    assert "outside_addresses" in difference
    assert "nothing to change" in host.novacron("apply site.yaml")
    for vm in "db", "web":
        assert wait_for_counting(host, vm) > lost.counts[vm]
    assert all(one.qemu_pids() for one in hosts)
    wait_for(
        lambda: any(f"{NEW_LAN}.80" in one.run("ip address") for one in hosts),
        "the outside address",
    )


def test_backups_go_on_once_the_lost_hosts_lock_is_removed(hosts: list[Host], s3: S3) -> None:
    host = hosts[0]
    named, *_ = do_step(host, "Resume the backups")
    assert "--host node-a" in named
    assert not s3.names("backups/vms/locks")
    assert [one["paused"] for one in host.json("backup schedule")["schedules"]] == [False]
    for one in hosts:
        journal = one.run("sudo journalctl -u 'novacron*'")
        assert PASSWORD not in journal
        assert SECRET_KEY not in journal


def test_restic_dies_first_without_memory_and_only_its_backup_fails(
    hosts: list[Host], s3: S3
) -> None:
    [host] = [one for one in hosts if one.name == hosts[0].json("vm show build")["node"]]
    # A container cannot run out of memory by itself, and a signal does not trigger the policy.
    assert host.run("systemctl show --value --property OOMPolicy novacron") == "continue"
    survivors = host.main_pid("novacron"), host.qemu_pids()
    with ThreadPoolExecutor() as pool, s3.link.stalling_after(MIB // 2):
        add_noise(host, "build")
        backup = pool.submit(host.attempt, "sudo novacron backup create build --full")
        wait_for(s3.link.is_stalled, "the upload")
        scores = host.run("for pid in $(pgrep -x restic); do cat /proc/$pid/oom_score_adj; done")
        assert set(scores.split()) == {"1000"}
        host.run("sudo kill -KILL $(pgrep -x restic)")
    assert backup.result().returncode != 0
    assert (host.main_pid("novacron"), host.qemu_pids()) == survivors
    host.novacron("backup create build")


def test_every_section_of_the_runbook_with_commands_is_run() -> None:
    source = Path(__file__).read_text()
    assert [heading for heading in RUNBOOK if f'"{heading}"' not in source] == []
