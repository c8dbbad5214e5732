"""``novacron apply`` and ``vm show --yaml`` before real nodes."""

import json
import re
import subprocess
from pathlib import Path

import pytest

from novacron.data_directory import DataDirectory
from tests.cli.declarative.test_site import assert_marked_lines
from tests.integration.test_placement import hosts as hosts
from tests.integration.test_web_page_networks import node as node
from tests.lab.privilege import needs_lab
from tests.vm.backups.repositories import PASSWORD, quick_repository
from tests.vm.cloud_init.test_seed import KEY
from tests.vm.launching import nothing_left

pytestmark = pytest.mark.slow

SITE = """\
networks:
  Backend: {subnets: ["FD00:20::/64", 10.20.0.0/24], encryption: off, nat: false}
vms:
  web:
    image: debian/13
    memory: 64M
    cpu_model: x86-64-v2
    tags: [Prod, eu]
    ssh_keys: admin.pub
    user_data: "#cloud-config\\npassword: hunter2"
    nics: [backend]
    publish: 0.0.0.0:8080:80
    firewall: {rules: [deny any from DB, allow 80/TCP]}
  db:
    state: stopped
    image: debian/13
    memory: 64M
    after: web
    boot_order: [DATA]
    disks:
      root: {size: 8M}
      Data: {size: 1.5M, limit_iops: 100, bus: scsi}
    nics: [{network: backend, ips: 10.20.0.2, rate_limit: 10Mbit}]
    firewall: {rules: [allow tcp:5432 from web, allow icmp from 10.0.0.1]}
backup_schedules:
  nightly: {tags: prod, vms: DB, at: 2am, time_zone: utc, keep_daily: 7, verify: Weekly}
"""

INVALID = """\
networks:
  fine: {subnets: 10.30.0.0/24}
  twin: {subnets: 10.20.0.0/25}  # overlaps
vms:
  web: {cpus: 3, firewall: {rules: deny any from c}}  # c has no reserved address
  a:
    image: absent  # not found
    kernel: vmlinuz  # image import --kind boot
    near: nobody  # neither in the file
    pool: fast  # no node has
    boot_order: floppy  # no device
    nics:
      - {network: backend, ips: 10.20.0.2}  # in use by db
      - {network: fine, ips: 10.9.0.1}  # 10.30.0.0/24
    publish: 8081:80  # loopback
  b: {image: debian/13, where: {rack: 2}}  # no node can host
  c: {image: debian/0, publish: 8082:80}  # catalog
  e: {image: debian/13, publish: 8082:80}  # also published by c
  f: {image: debian/13, firmware: bios, secure_boot: true}  # requires UEFI
  d: {after: d}  # wait for each other
backup_schedules:
  weekly: {all: true, at: 1am, target: absent}  # use one of vault
"""


def apply(node, text, *options, fails=0):
    path = node.data.parent / "site.yaml"
    path.write_text(text)
    return node.run("apply", str(path), *options, fails=fails)


def converge(node, text):
    shown = apply(node, text)
    assert not json.loads(apply(node, text, "--json"))["changed"], apply(node, text)
    return shown


def assert_round_trip(node, name):
    printed = node.run("vm", "show", name, "--yaml")
    assert apply(node, printed) == "nothing to change\n"
    node.run("vm", "delete", name, "--force")
    converge(node, printed)
    assert node.run("vm", "show", name, "--yaml") == printed


def import_debian(node):
    disk = node.data.parent / "debian-13.qcow2"
    subprocess.run(["qemu-img", "create", "-q", "-f", "qcow2", disk, "4M"], check=True)
    node.run("image", "import", str(disk))


def rules(node, name):
    firewall = node.ask(f"vms/{name}/firewall")
    return [firewall["inbound"], *(f"{one['traffic']} {one['peer']}" for one in firewall["rules"])]


@pytest.fixture
def prepared(node, tmp_path):
    import_debian(node)
    (node.data.parent / "admin.pub").write_text(KEY)
    (tmp_path / "password").write_text(PASSWORD)
    vault = str(quick_repository(tmp_path / "vault"))
    node.run("backup", "target", "add", "vault", vault, "--password-file", f"{tmp_path}/password")
    with nothing_left(DataDirectory(node.data)):
        yield node


@needs_lab
def test_a_site_is_created_changed_and_printed(prepared):
    node = prepared
    guide = (Path(__file__).parents[2] / "docs/guide/apply.md").read_text()
    assert "4 of 4 would change" in apply(
        node, re.search("```yaml(.*?)```", guide, re.S)[1], "--dry-run"
    )
    assert node.ask("vms")["vms"] == node.ask("networks")["networks"] == []

    assert "hunter2" not in converge(node, SITE)
    assert [vm["state"] for vm in node.ask("vms")["vms"]] == ["stopped", "running"]
    assert node.ask("vms/web/cloud-init") == {
        "ssh_keys": [KEY],
        "user_data": "#cloud-config\npassword: hunter2\n",
    }
    assert rules(node, "web") == ["allow", "any db", "tcp:80 None"]
    assert rules(node, "db") == ["deny", "tcp:5432 web", "icmp 10.0.0.1"]

    assert_marked_lines(INVALID, apply(node, INVALID, fails=1))
    assert (node.ask("vms/web")["cpus"], len(node.ask("networks")["networks"])) == (1, 1)

    assert node.run("backup", "schedule", "pause", "nightly").endswith("paused\n")
    assert apply(node, SITE).endswith("schedule resume nightly`)\nnothing to change\n")

    shown = converge(
        node,
        """
networks: {backend: {default: true}}
vms:
  db: {state: stopped, memory: 128M, disks: {root: {size: 16M}}, nics: [user], firewall: {rules: []}}
backup_schedules: {nightly: {all: true, at: 3am}}
""",
    )
    assert "memory: 64M -> 128M" in shown
    assert "- firewall rule: allow tcp:5432 from web" in shown
    db = node.ask("vms/db")
    disks = [
        (one["size_bytes"] >> 20, one["bus"], one["limit_iops"])
        for one in db["disks"]
        if one["bus"]
    ]
    assert disks == [(16, "virtio", None), (2, "scsi", 100)]
    assert ([nic["kind"] for nic in db["nics"]], rules(node, "db")) == (
        ["private", "user"],
        ["deny"],
    )
    [schedule] = node.ask("backup-schedules")["schedules"]
    assert (schedule["at"], schedule["keep_daily"], schedule["paused"]) == ("03:00", 7, True)
    assert schedule["verify"] == "weekly"

    impossible = """
networks: {backend: {subnets: 10.40.0.0/24}}
vms: {web: {description: shop, firmware: uefi, user_data: "", disks: {root: {size: 1M, bus: sata}}}}
"""
    refused = apply(node, impossible, fails=1)
    for words in ("subnets", "bios -> uefi", "user_data", "cannot shrink", "needs the VM stopped"):
        assert words in refused
    assert node.ask("vms/web")["description"] == "shop"
    assert_round_trip(node, "web")
    assert_round_trip(node, "db")


def test_a_file_reaches_all_nodes_unless_a_vm_fits_on_none(hosts, tmp_path):
    one, two = hosts
    import_debian(one)
    site = """
x-small: &small {image: debian-13, memory: 64M}
vms:
  a: {<<: *small, away_from: b, tags: prod}
  b: {<<: *small, away_from: a, memory: 9T}
"""
    assert "nothing was changed" in apply(two, site, fails=1)
    assert one.ask("vms")["vms"] == two.ask("vms")["vms"] == []
    converge(two, site.replace("9T", "64M"))
    a, b = one.ask("vms/a"), one.ask("vms/b")
    assert (a["node"], a["away_from"], b["node"], b["state"]) == (
        "node-a",
        ["b"],
        "node-b",
        "running",
    )
    assert "vm restart b" in converge(one, "vms: {b: {cpus: 2, ssh_keys: []}}")
    assert one.ask("vms/b")["pid"] == b["pid"]

    one.run("vm", "edit", "a", "--tag", "none")
    one.run("vm", "edit", "b", "--tag", "Prod,eu")
    listed = one.json("vm", "list", "--tag", "PROD")
    assert (listed["vms"], [vm["tags"] for vm in listed["elsewhere"]]) == ([], [["eu", "prod"]])
    assert one.json("inventory")["tag_eu"] == {"hosts": ["b"]}

    for name in ("setup", "drivers"):
        (tmp_path / name).write_text(name)
        subprocess.run(
            ["genisoimage", "-quiet", "-o", f"{name}.iso", name], cwd=tmp_path, check=True
        )
        one.run("image", "import", f"{tmp_path}/{name}.iso")
    desk = "vms: {desk: {os: windows, state: stopped, memory: 64M, %s}}"
    converge(one, desk % "node: node-b, isos: [setup, drivers], tpm: false, nics: [user]")
    vm = one.ask("vms/desk")
    assert (vm["node"], vm["secure_boot"], vm["tpm"]) == ("node-b", True, False)
    assert (vm["disks"][0]["bus"], vm["nics"][0]["model"]) == ("sata", "e1000e")
    virtio = (
        "isos: [none, setup], disks: {root: {bus: virtio}}, nics: {network: user, model: virtio}"
    )
    shown = converge(one, desk % virtio)
    for words in (
        "sata -> virtio",
        "e1000e -> virtio",
        "cdrom: setup -> none",
        "cdrom2: drivers -> setup",
    ):
        assert words in shown
    assert_round_trip(one, "desk")
