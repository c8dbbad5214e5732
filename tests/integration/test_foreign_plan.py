"""The VM that a dry run of an import shows is the one that the import creates."""

import json

import pytest

from tests.integration.test_foreign_import import cli as cli
from tests.integration.test_foreign_import import node as node
from tests.vm.disk_files import qemu_img

pytestmark = pytest.mark.slow

CONFIGURATION = """name: shop
memory: 128
localtime: 1
boot: order=net0;virtio1;net1;virtio0
net1: virtio=BC:24:11:00:00:02,bridge=dmz
net0: virtio=BC:24:11:00:00:01,bridge=office
virtio0: tank:data,size=1M
virtio1: tank:system,size=2M
"""
LOST = """not carried over:
  net1 (dmz): no network was given for it
  the network boot from net1
  the order of the disks: virtio1 boots, so it now comes before virtio0
"""


def test_the_boot_order_and_the_clock_are_shown_and_kept(cli, tmp_path):
    (config := tmp_path / "100.conf").write_text(CONFIGURATION)
    (tmp_path / "data").write_bytes(bytes(1 << 20))
    (tmp_path / "system").write_bytes(bytes(2 << 20))

    shown = cli("vm", "import", config, "--network", "user", "--dry-run")
    assert shown.endswith(LOST)
    facts = {" ".join(line.split()) for line in shown.splitlines()}
    assert facts >= {
        "clock: local",
        "boot order: net0, root, disk1",
        "root: virtio, 2.0 MiB, from virtio1 (system)",
        "net0: virtio, bc:24:11:00:00:01, in network user, from net0 (office), still ens18",
    }

    assert cli("vm", "import", config, "--network", "user").endswith(LOST)
    vm = json.loads(cli("vm", "show", "shop", "--json"))
    assert (vm["clock"], vm["boot_order"]) == ("local", ["net0", "root", "disk1"])
    assert [disk["size_bytes"] >> 20 for disk in vm["disks"]] == [2, 1]


def test_a_disk_has_the_planned_capacity_or_its_larger_size_within_the_quota(cli, tmp_path):
    def import_disk(name, stated_mib, real_mib, *options, fails=False):
        (config := tmp_path / "100.conf").write_text(
            f"name: {name}\nmemory: 128\nvirtio0: local:d.qcow2,size={stated_mib}M\n"
        )
        qemu_img("create", "-f", "qcow2", tmp_path / "d.qcow2", f"{real_mib}M")
        return cli("vm", "import", config, "--name", f"shop_{name}", *options, fails=fails)

    def size_mib(name):
        vm = json.loads(cli("vm", "show", f"shop_{name}", "--json"))
        return vm["disks"][0]["size_bytes"] >> 20

    cli("project", "create", "shop", "--disk", "100M")
    assert "64.0 MiB" in import_disk("grown", 64, 8, "--dry-run")
    import_disk("grown", 64, 8)
    assert size_mib("grown") == 64
    assert "quota" in import_disk("stated", 64, 8, "--dry-run", fails=True)
    assert "quota" in import_disk("real", 8, 64, fails=True)
    assert "is a whole disk of 32 MiB" in import_disk("larger", 8, 32)
    assert size_mib("larger") == 32
