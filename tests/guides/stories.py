"""The hosts that the guides are followed on, what pages take for granted, and what cannot be run.

`debian-13.qcow2` is the guest of a few sectors from `tests/model/cluster`. A VM that needs a guest
agent boots the small Linux instead.
"""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess
from collections.abc import Callable, Collection
from typing import NamedTuple
from unittest import mock

from bench.lab.libvirt_host import LibvirtHost
from guest.build import APPEND, CHECKOUT, build
from tests import npm
from tests.ceph import ceph_cluster
from tests.guides import old_host, stand_ins
from tests.guides.hosts import CONFIGURATION, RESTART, Host, Lan
from tests.identity_provider import CLIENT_SECRET, identity_provider
from tests.model.cluster.witness import build_image
from tests.vm.backups import repositories

SSH_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl ada\n"
LOST_NODE_ID = "7d0c0c57-3f1b-4c7e-9a52-6b1d0e8f4a23"
PROVIDER = "id.example.org"
TINY = "--image debian-13 --memory 64M"
LINUX = (
    f"--kernel .guest/kernel --initrd .guest/initrd --append '{APPEND}' --memory 128M --disk 16M"
)
PROXMOX_VM = """\
boot: order=scsi0;ide2;net0
cores: 2
ide2: none,media=cdrom
memory: 2048
name: wiki
net0: virtio=BC:24:11:5E:0A:71,bridge=vmbr0,tag=40
onboot: 1
ostype: l26
scsi0: local-lvm:vm-100-disk-0,size=16G
scsihw: virtio-scsi-single
"""


class Story(NamedTuple):
    """Pages that are followed one after another on the same hosts."""

    prepare: Callable[[Lan], None]
    pages: list[str]

    def until_last_of(self, wanted: Collection[str]) -> Story:
        last = max(number for number, page in enumerate(self.pages) if page in wanted)
        return self._replace(pages=self.pages[: last + 1])


def _download(lan: Lan) -> None:
    """Fill the home directory with the files that the reader has."""
    home = lan.home
    for folder in ".guest", ".ssh":
        (home / folder).mkdir()
    for file in build(print):
        shutil.copy(file, home / ".guest")
    shutil.copy(CHECKOUT / "README.md", home)
    disk = build_image(home, size=16 << 20)
    subprocess.run(["qemu-img", "convert", "-Oqcow2", disk, home / "debian-13.qcow2"], check=True)
    os.truncate(disk.rename(home / "vm-100-disk-0"), 16 << 30)
    for name in "win11", "virtio-win", "tools":
        volume = bytes(0x8000) + b"\1CD001\1" + name.encode()
        (home / f"{name}.iso").write_bytes(volume.ljust(65536, b"\0"))
    (home / "100.conf").write_text(PROXMOX_VM)
    (home / "vault.password").write_text(repositories.PASSWORD)
    for name in ".ssh/id_ed25519.pub", "admin.pub":
        (home / name).write_text(SSH_KEY)


def checkout(lan: Lan) -> None:
    _download(lan)
    lan.add_host("desk")


def one_host(lan: Lan) -> None:
    _download(lan)
    host = lan.add_host("node-a")
    host.install()
    host.boot()


def _add_installed_host(lan: Lan, name: str) -> Host:
    host = lan.add_host(name)
    host.install()
    stand_ins.add_to(host)
    return host


def three_hosts(lan: Lan) -> None:
    _download(lan)
    lan.lab.enter(stand_ins.serving(lan))
    for letter in "abc":
        _add_installed_host(lan, f"node-{letter}").boot()


def _add_lost_node(first: Host) -> None:
    """A fourth, so that the later pages keep their three voters."""
    lost = _add_installed_host(first.lan, "node-d")
    lost.write(CONFIGURATION, f"system: {{node_id: {LOST_NODE_ID}}}")
    lost.boot()
    first.run("novacron cluster add node-d >node-d.token")
    lost.run("novacron cluster join --token-file node-d.token")
    first.wait_for("novacron nodes", r"node-d +up")
    lost.stop()
    for name in "node-a", "node-b", "node-c":
        first.lan.host(name).wait_for("novacron nodes", r"\A(?![^$]*node-d +up)")


def _add_desk(first: Host) -> None:
    """A machine outside the cluster, with a context that the other hosts do not see."""
    desk = first.lan.add_host("desk")
    stand_ins.add_to(desk)
    desk.environment["XDG_CONFIG_HOME"] = "/run/config"
    first.run(
        "novacron token create desk --role operator --cluster --output desk.token",
        "cp /var/lib/novacron/pki/ca.pem prod.pem",
    )
    desk.run(
        f"novacron context add prod {first.address} --token-file desk.token --ca-file prod.pem",
        "novacron context use prod",
    )


def host_and_servers(lan: Lan) -> None:
    """A node beside Ceph and an identity provider."""
    _download(lan)
    npm.installed(npm.IDENTITY_PROVIDER)  # npm reaches no registry from the LAN.
    host, server = lan.add_host("node-a"), lan.add_host("ceph-1")
    with server.namespace.entered():
        ceph = lan.lab.enter(ceph_cluster(server.address))
        ceph.ceph("auth", "rm", "client.novacron")  # The page creates it.
        for pool in "vms", "vms-data":
            ceph.create_pool(pool)
        provider = lan.lab.enter(
            identity_provider(
                lan.home.parent / "provider", ["https://node-a:7400/"], server.address, PROVIDER
            )
        )
    server.run(f"install -D {ceph.config} /etc/ceph/ceph.conf")
    provider.set_person("u1", preferred_username="grace", groups=["platform"])

    def confirm(shown: str) -> None:
        resolved = socket.getaddrinfo(server.address, 443, type=socket.SOCK_STREAM)
        with server.namespace.entered(), mock.patch("socket.getaddrinfo", return_value=resolved):
            provider.sign_in(re.findall(r"open (https:\S+)", shown)[-1], "u1")

    lan.answers[r"Client secret: "] = lambda shown: CLIENT_SECRET
    lan.answers[r"confirm the code \S+\r\n"] = confirm
    host.run(
        f"printf '%s\\n' '{server.address} {PROVIDER}' '{host.address} node-a' >>/etc/hosts",
        f"cat {provider.ca_file} >>/etc/ssl/certs/ca-certificates.crt",
    )
    host.install(api={"listen_address": "0.0.0.0"})
    host.boot()


def host_and_source(lan: Lan) -> None:
    host = lan.add_host("node-a")
    lan.source = lan.lab.enter(LibvirtHost(lan.home.parent / "kvm1", lan.lab, host.namespace))
    old_host.add_vms(lan.source)
    host.run(f"echo {lan.source.link.host} kvm1 >>/etc/hosts")
    host.install()
    host.boot()
    host.run("novacron network create lan --bridge br0")


def _authorize_cluster(host: Host) -> None:
    host.lan.source.authorize(re.findall(r"ecdsa-\S+ \S+", host.run("novacron source show old"))[0])


def two_sites(lan: Lan) -> None:
    """As in tests/host/test_two_sites.py, which follows some of the same steps."""
    _download(lan)
    dr, main = lan.add_host("dr-1"), lan.add_host("main-1")
    dr.install()
    main.install(vm={"pools": {"fast": "/srv/vms"}})
    main.run("mkdir /srv/vms", f"echo {dr.address} dr.example.org >>/etc/hosts")
    for host, network in (dr, "dr-lan"), (main, "lan"):
        host.boot()
        host.run(f"novacron network create {network} --subnet 10.20.0.0/24")
    common = "--pool fast --tag prod --network lan"
    main.run(
        "novacron image import debian-13.qcow2 --pool fast",
        f"novacron vm create db {LINUX} {common} --no-start",
        f"novacron vm create web {TINY} {common}",
    )


def _delete_vms(host: Host) -> None:
    table, _, _notes = host.run("novacron vm list").partition("\n\n")
    rows = table.splitlines()[1:]
    host.run(f"novacron vm delete --force {' '.join(row.split()[0] for row in rows)}")


def _until(command: str, pattern: str) -> Callable[[Host], None]:
    return lambda host: host.wait_for(f"novacron {command}", pattern)


def _until_possible(command: str) -> Callable[[Host], None]:
    """A site takes a VM back only when it has forgotten the one that left."""
    return _until(f"{command} --dry-run && echo possible", r"(?m)^possible$")


def _edit(file: str, pattern: str, replacement: str) -> Callable[[Host], None]:
    def edit(host: Host) -> None:
        text, count = re.subn(pattern, replacement, host.path(file).read_text())
        assert count == 1, f"{file} has {pattern} {count} times"
        host.write(file, text)

    return edit


def _let_web_write(host: Host) -> None:
    """Only a disk that has changed goes to the trash. The guest prints a line after each write."""
    log = "novacron vm console web --log"
    host.wait_for(log, rf"(?s)(#[^#]*){{{host.run(log).count('#') + 2}}}")


def _delete_as_bob(host: Host) -> None:
    host.run(
        "novacron user add bob --role operator --no-totp",
        f"novacron login https://{host.address}:7400 --user bob --ca-file /var/lib/novacron/pki/ca.pem",
        "novacron vm delete cart --trash",
        "novacron context use local",
    )


def _cheapen_key(host: Host) -> None:
    """The key of a real repository costs each call of restic half a second."""
    host.run("novacron backup target remove vault", "rm -r /mnt/backup/vms")
    repositories.quick_repository(host.path("/mnt/backup/vms"))
    host.run("novacron backup target add vault /mnt/backup/vms --password-file vault.password")


THREE_VOTERS = _until("cluster status --json", r'(?s)("role": "voter".*?"serves".*){3}')
AGENT_OF_DB = _until("vm exec db -- echo ready", r"(?m)^ready$")
IMPORT = "novacron image import debian-13.qcow2"
BEFORE: dict[str, dict[str, list[str | Callable[[Host], None]]]] = {
    "quick-start.md": {
        "novacron vm exec": [_until("vm console demo --log", "guest ready")],
        "novacron vm migrate": [_until("nodes", r"two +up")],
    },
    "virtual-machines.md": {
        "1. Look at the VM": [
            IMPORT,
            "novacron vm create web --image debian-13 --cpus 2 --memory 1G --disk 20G --publish 8080:80",
        ]
    },
    "snapshots.md": {
        "1. Take a snapshot": [f"novacron vm create web {TINY}"],
        "novacron vm restore": [_let_web_write],
        "novacron trash restore": [_let_web_write],
    },
    "growing.md": {
        "1. Set the maxima": [
            _delete_vms,
            f"novacron vm create db {LINUX} --memory 1G",
            AGENT_OF_DB,
        ],
        "2. Grow": [AGENT_OF_DB],
    },
    "importing.md": {
        "2. Preview the VM": [_delete_vms, "novacron network create lan --bridge br0"]
    },
    "moving-in.md": {
        "2. List its VMs": [_authorize_cluster],
        "4. Import a VM": [lambda host: host.lan.source.link.limit(old_host.SLOW_BITS_PER_SECOND)],
        "Import many VMs": [lambda host: host.lan.source.link.limit(None)],
        "Remove the source": [_until("source list", r"root@kvm1 +0")],
    },
    "hardware.md": {
        "1. Create the VM": [_delete_vms],
        "novacron vm edit desk": ["novacron vm stop desk --force"],
    },
    "private-networks.md": {"1. Create the network": [_delete_vms]},
    "vlan-trunks.md": {"2. Add the NIC": [f"novacron vm create router {TINY} --no-start"]},
    "firewalls.md": {
        "1. Admit one VM": [
            _delete_vms,
            f"novacron vm create db {TINY} --network backend --ip 10.20.0.5 --publish 0.0.0.0:8080:80",
            f"novacron vm create web {TINY} --network backend --ip 10.20.0.6",
        ]
    },
    "backups.md": {
        "1. Add a target": [
            IMPORT,
            f"novacron vm create web {LINUX} --tag prod",
            f"novacron vm create db {TINY} --tag prod",
        ],
        "2. Back up a VM": [
            _cheapen_key,
            _until("vm exec web -- echo up", "^up"),
            # The agent needs a file system to freeze. The file gives the first backup its data.
            "novacron vm exec web -- sh -c 'mke2fs /dev/vda && mkdir -p /mnt && mount /dev/vda /mnt'",
            "novacron vm exec web -- dd if=/bin/busybox of=/mnt/busybox bs=1M conv=fsync",
        ],
    },
    "backup-schedules.md": {
        "novacron backup status": [
            f"novacron vm create scratch {TINY} --no-start",
            "novacron backup create db",
        ]
    },
    "backup-files.md": {
        "1. Find a file": [
            "novacron vm exec web -- sh -c 'mkdir -p /mnt/etc/nginx/sites && cd /mnt/etc/nginx"
            " && echo worker_processes auto\\; >nginx.conf && echo listen 80\\; >sites/shop'",
            "novacron backup create web",
        ]
    },
    "apply.md": {
        "2. Apply it": [_delete_vms, "novacron backup schedule nightly --delete"],
        "3. Change a VM": [_edit("site.yaml", r"memory: 2G\n +tags: .*", "memory: 3G")],
        "4. Delete what the file no longer lists": [_edit("site.yaml", r"  web:\n(    .*\n)+", "")],
    },
    "teams.md": {"2. Create a project": [IMPORT]},
    "command-line.md": {"Remote clusters": ["novacron context use local"]},
    "cluster.md": {"4. Check the cluster": [THREE_VOTERS]},
    "availability.md": {
        "2. Check that it holds": [_until("cluster status", r"web +node-b +restarts")],
        "3. Prove it": [
            lambda host: host.lan.host("node-b").cut_power(),
            _until("vm list", r"web +running .* node-[ac]"),
        ],
        "4. Bring the host back": [
            lambda host: host.lan.host("node-b").boot(),
            _until_possible("vm migrate web --to node-b"),
        ],
    },
    "many-vms.md": {
        "2. List the VMs that you mean": [
            f"novacron vm create cart {TINY} --pool team --on node-b --tag prod",
            f"novacron vm create stage {TINY} --pool team --on node-b --tag preprod",
            "novacron vm edit db --tag prod",
        ]
    },
    "undelete.md": {"1. Find out who deleted it": [_delete_as_bob]},
    "replicas.md": {
        "1. Keep a replica": [_delete_vms],
        "2. Check it": [_until("cluster status", r"wiki +\S+ +restarts")],
    },
    "removing-hosts.md": {"Remove a node": [_add_lost_node]},
    "own-ca.md": {
        "openssl": [
            "openssl req -x509 -subj /CN=ca -newkey ed25519 -noenc -keyout ca.key -out ca.pem"
        ],
    },
    "migration.md": {
        "Migrate it": [_delete_vms, f"novacron vm create web {TINY} --pool local --on node-a"]
    },
    "maintenance.md": {"One host by hand": [_add_desk]},
    "ceph.md": {
        "novacron vm disk move": [
            f"{IMPORT} --name old",
            "novacron vm create web --image old --memory 64M --pool local",
        ]
    },
    "identity-provider.md": {
        "3. Give groups a role": ["novacron project create shop"],
        "5. Log in": ["cp /var/lib/novacron/pki/ca.pem ."],
        "Change settings": ["novacron context use local"],
    },
    "transfers.md": {"novacron send": ["head -c 8M /dev/urandom >disk.qcow2"]},
    "shutdown.md": {
        "Switch it off": [
            _delete_vms,
            f"novacron vm create db {TINY}",
            f"novacron vm create app {TINY} --after db",
        ]
    },
    "sites-pairing.md": {"Pair them": [RESTART]},
    "sites-protection.md": {
        "novacron site status": [_until("site status", r"(?s)db .* ok .*web .* ok ")]
    },
    "sites-recovery.md": {
        "Come back": [
            _until("site status", r"web +main +\S+ +ok"),
            _until_possible("site switch web --to main"),
        ],
        "Migrate a running VM": [_until_possible("vm migrate web --to dr/dr-1")],
    },
}
"""What the text of a page assumes or tells the reader to do, by the heading or command that needs it."""

INSTALLED = "tests/host follows it on installed hosts"
NOT_RUN: dict[str, dict[str, str]] = {
    "install.md": {"": INSTALLED},
    "reverse-proxy.md": {"": INSTALLED},
    "without-package.md": {"": INSTALLED},
    "command-line.md": {"Install the client": INSTALLED},
    "upgrade.md": {"": f"{INSTALLED}, and tests/trials/test_release_names.py on earlier releases"},
    "apt-repository.md": {"": f"{INSTALLED}, in `make test-matrix`"},
    "debian-upgrade.md": {"": f"{INSTALLED}, in `make test-matrix`"},
    "provider-recipes.md": {"": "tests/cli/people/test_recipes.py runs them against stand-ins"},
    "balancing.md": {"": "needs busy guests; tests/integration/test_balancing.py runs them"},
    "quick-start.md": {"Build": "the tests run in its result"},
    "ansible.md": {"Connect by SSH": "needs an SSH server; tests/guest/debian_guest.py runs it"},
    "opentofu-backups.md": {"": "tests/integrations/opentofu/test_safekeeping.py runs it"},
    "rebuilding.md": {"": "asks a person; tests/cli/declarative/test_vm_rebuild.py runs them"},
    "images.md": {"novacron image import https:": "needs a web server"},
    "first-vm.md": {"3. Log in": "needs a distribution's image, and a person"},
    "shared-storage.md": {
        "1. Export a directory": "needs an NFS server",
        "2. Mount it on every host": "needs an NFS server",
    },
    "guest-networks.md": {"1. Create a bridge on every host": "needs ifupdown and a physical NIC"},
    "removing-hosts.md": {"Remove the package": INSTALLED},
    "shutdown.md": {"With a UPS": "the cluster is off by then"},
    "projects.md": {
        "Hand over backups": "needs a deleted project's backups; tests/api/projects/test_backup_owners.py has them"
    },
    "monitoring.md": {
        "sudo novacron alerts": "needs servers; tests/api/operations/test_alerts.py has them"
    },
    "san.md": {
        "": "needs an array; tests/integrations/opentofu/test_lvm_pool.py runs its commands"
    },
    "windows.md": {"": "needs a Windows image; tests/cli/vm/test_password.py runs its commands"},
    "api.md": {"": "tests/integration/test_programs.py runs its programs"},
    "opentofu.md": {"": "tests/integrations/opentofu/test_infrastructure.py runs its examples"},
    "opentofu-projects.md": {"": "tests/integrations/opentofu/test_infrastructure.py runs it"},
    "certificate.md": {"": "needs a public CA; tests/api/test_own_certificate.py uses its own"},
    "cluster-test.md": {
        "": "takes minutes; tests/guest/self_test.py runs it and prints its output"
    },
    "cpu-models.md": {
        "": "needs KVM; tests/orchestration/scheduler/test_default_cpu.py has its hosts"
    },
    "guest-speed.md": {
        "Measure": "takes minutes; tests/guest/self_test_speed.py runs it",
        "CPU shares": "needs cgroups; tests/host/shares.py changes them on installed hosts",
        "NICs": "shows no output; tests/orchestration/vms/test_io_settings.py makes these changes",
    },
    "security.md": {"Hardware modules": "needs a PKCS#11 module"},
    "encrypted-pool.md": {"": "needs dm-crypt; tests/lab/guest/encrypted_pool.py runs it"},
    "database.md": {"The cache": "is for Redis; tests/cache/test_guide.py checks it"},
    "audit.md": {"Protecting the anchors": "is SQL; tests/cluster/anchoring/test_node.py runs it"},
    "boot-analysis.md": {"": "shows no output; tests/boot/analysis has each analysis"},
    "from-proxmox.md": {"": "needs Proxmox VE; moving-in.md runs the same commands on libvirt"},
    "from-vmware.md": {"": "needs ESXi; moving-in.md runs the same commands on libvirt"},
    "two-networks.md": {"": "tests/integration/test_second_address.py runs its commands"},
}
"""The reasons, by heading or beginning of the command; "" is the whole page. All are still parsed."""
