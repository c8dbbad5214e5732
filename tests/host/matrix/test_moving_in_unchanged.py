"""Debian guests move in with their NICs' names and their Secure Boot keys, and keep them in the cluster.

Each has a static address that is bound to its NIC's name, so it answers only if the name has stayed.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest

from bench.lab.libvirt_host import disk_xml
from bench.lab.netns import Lab, LabError, Namespace
from guest.debian import build_debian
from tests.host import builds
from tests.host.guests import boot_id, in_guest, wait_for_agent
from tests.host.hosts import SHARED_POOL, Host, Site, wait_for
from tests.host.matrix import own_keys
from tests.host.matrix.debian_disks import copy_with_files
from tests.host.matrix.old_hosts import Libvirt, OldHost, Proxmox

pytestmark = pytest.mark.timeout(3600)

LAN = "10.40.0"
SERIAL = "mail-0815"
MEMORY_MIB = 384
patiently = {"within": 1500, "every": 3, "up_to": 6}
wait_for_guest = partial(wait_for, **patiently)


@dataclass(frozen=True)
class Server:
    name: str
    nic: str
    number: int

    @property
    def address(self) -> str:
        return f"{LAN}.{self.number}"

    @property
    def mac(self) -> str:
        return f"52:54:00:40:00:{self.number}"

    def make_disk(self, debian: Path, directory: Path) -> Path:
        settings = f"auto {self.nic}\niface {self.nic} inet static\naddress {self.address}/24\n"
        disk = directory / f"{self.name}.raw"
        copy_with_files(debian, disk, {"/etc/network/interfaces.d/lan": settings})
        return disk


MAIL = Server("mail", "enp1s0", 11)
"""From libvirt on q35."""
WIKI = Server("wiki", "ens18", 12)
"""From Proxmox VE on i440fx."""
VAULT = Server("vault", "enp6s18", 13)
"""From Proxmox VE on q35, with its own keys."""
SERVERS = (MAIL, WIKI, VAULT)


def plug_into_lan(site: Site, machine: Namespace, label: str, bridge: str) -> None:
    cable = f"type veth peer name uplink netns {machine.name}"
    site.switches.configure(f"link add lan-{label} up master lan {cable}")
    machine.configure(f"link set uplink up master {bridge}")


def answers(client: Namespace, server: Server) -> bool:
    try:
        client.run(["busybox", "ping", "-c1", "-W2", server.address])
    except LabError:
        return False
    return True


def wait_for_answers(client: Namespace) -> None:
    for server in SERVERS:
        wait_for_guest(partial(answers, client, server), f"{server.name} at {server.address}")


def check_unchanged(host: Host, client: Namespace) -> list[str]:
    """Return the guests' boot ids."""
    wait_for_answers(client)
    for server in SERVERS:
        wait_for_agent(host, server.name, **patiently)
        # Not in sysfs: udev 257 calls the NIC on q35 ens18, and enp6s18 only as an alternative name.
        assert server.mac in in_guest(host, server.name, f"ip link show dev {server.nic}").split()
    assert f"virtio-{SERIAL}" in in_guest(host, MAIL.name, "ls /dev/disk/by-id").split()
    assert "Secure boot enabled" in in_guest(host, VAULT.name, "dmesg")
    return [boot_id(host, server.name) for server in SERVERS]


def check_keys_were_enforced(host: Host) -> None:
    """The guest has booted from its second disk, since Microsoft has signed the first one's loader."""
    assert own_keys.REFUSAL in host.novacron(f"vm console {VAULT.name} --log")


@pytest.fixture(scope="module")
def client(site: Site) -> Namespace:
    """A machine on the guests' LAN, which is the switch ``lan``."""
    site.switches.configure("link add lan up type bridge")
    machine = Namespace(site.add_namespace("client"))
    machine.configure("link add br0 up type bridge", f"address add {LAN}.1/24 dev br0")
    plug_into_lan(site, machine, "client", "br0")
    return machine


@pytest.fixture(scope="module")
def hosts(site: Site, client: Namespace) -> list[Host]:
    added = [site.add_host() for _ in range(3)]
    for host in added:
        host.show_boot_id_to_node()
        host.network().configure("link add br0 up type bridge")
        plug_into_lan(site, host.network(), host.name, "br0")

    def install(host: Host) -> None:
        host.install()
        host.run("sudo apt install ovmf")

    with ThreadPoolExecutor() as pool:
        list(pool.map(install, added))
    site.form_cluster()
    added[0].novacron("network create lan --bridge br0")
    return added


@pytest.fixture(scope="module")
def origins(site: Site, hosts: list[Host], client: Namespace) -> Iterator[dict[Server, OldHost]]:
    builds.run(builds.CHECKOUT / "tests/install-packages", "--only", "sbsign:sbsigntool")
    is_native = site.suite == builds.this_suite()
    debian = build_debian(print) if is_native else builds.debian_guest(site.suite)
    disks = {server: server.make_disk(debian, site.directory) for server in SERVERS}
    with Lab() as lab:
        libvirt, proxmox = (kind(site.directory, lab, hosts[0]) for kind in (Libvirt, Proxmox))
        proxmox.host.namespace.configure(f"link add {proxmox.network} up type bridge")
        for old in libvirt, proxmox:
            old.add_to(hosts[0])
            plug_into_lan(site, old.host.namespace, old.kind, old.network)

        nic = f"""<interface type='bridge'><source bridge='{libvirt.network}'/>
            <mac address='{MAIL.mac}'/><model type='virtio'/><rom enabled='no'/></interface>"""
        disk = disk_xml(disks[MAIL], "vda", more=f"<serial>{SERIAL}</serial>")
        libvirt.host.define(
            MAIL.name, [disk], running=True, q35=True, memory_mib=MEMORY_MIB, extra_devices=nic
        )

        def start_on_proxmox(server: Server, disks: list[Path], **settings: str) -> None:
            net0 = f"virtio={server.mac},bridge={proxmox.network}"
            settings = {"memory": str(MEMORY_MIB), "net0": net0, **settings}
            proxmox.host.define(server.name, disks, running=True, **settings)

        start_on_proxmox(WIKI, [disks[WIKI]])
        variables = Path(shutil.copy(own_keys.VARIABLES, site.directory))
        start_on_proxmox(
            VAULT,
            [*own_keys.make_loader_disks(site.directory), disks[VAULT]],
            memory="512",
            bios="ovmf",
            machine="q35",
            # OVMF shows GRUB only the disks that are in the boot order.
            boot="order=scsi0;scsi1;scsi2",
            efidisk0=f"{proxmox.host.volume('vault-efi', variables)},efitype=4m,pre-enrolled-keys=0",
        )
        wait_for_answers(client)
        yield {MAIL: libvirt, WIKI: proxmox, VAULT: proxmox}


def test_they_move_in_and_answer_at_their_addresses(
    hosts: list[Host], origins: dict[Server, OldHost], client: Namespace
) -> None:
    first = hosts[0]
    for server, old in origins.items():
        first.novacron(
            f"vm import {old.name}:{server.name} --live --pool team --node {first.name} "
            f"--map-network {old.network}=lan --shutdown-timeout 8m"
        )
    assert not any(old.host.processes("qemu-system-x86") for old in origins.values())
    check_unchanged(first, client)
    check_keys_were_enforced(first)
    for server in SERVERS:
        show = f"vm show {server.name}"
        wait_for_guest(lambda show=show: not first.json(show)["live_import"], "the copy")


def test_they_migrate(hosts: list[Host], client: Namespace) -> None:
    first, _, last = hosts
    booted = [boot_id(first, server.name) for server in SERVERS]
    for server in SERVERS:
        first.novacron(f"vm migrate {server.name} --to {last.name}")
    assert len(last.qemu_pids()) == len(SERVERS)
    assert check_unchanged(last, client) == booted


def test_they_fail_over(site: Site, hosts: list[Host], client: Namespace) -> None:
    first, _, lost = hosts
    for server in SERVERS:
        first.novacron(f"vm edit {server.name} --on-node-loss restart")
        first.novacron(f"vm restart {server.name}")  # from which the setting applies
    booted = check_unchanged(lost, client)
    site.wait_for_voters()
    lost.cut_power()
    assert not set(check_unchanged(first, client)) & set(booted)
    check_keys_were_enforced(first)
    lost.boot()
    site.wait_for_voters()


def test_they_are_restored(hosts: list[Host], client: Namespace) -> None:
    first = hosts[0]
    target = f"{SHARED_POOL}/backups"
    first.run(f"sudo install -d -o novacron {target}; echo sesame-open >vault.password")
    first.novacron(f"backup target add safe {target} --password-file vault.password")
    for server in SERVERS:
        first.novacron(f"backup create {server.name} --to safe")
        first.novacron(f"vm delete {server.name} --force")
    assert not any(answers(client, server) for server in SERVERS)
    for server in SERVERS:
        first.novacron(f"backup restore {server.name}")
        if first.state(server.name) != "running":
            first.novacron(f"vm start {server.name}")
    check_unchanged(first, client)
    check_keys_were_enforced(first)
