"""A shared LVM pool on two of three nodes, for the command line, `apply` and the provider."""

import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from guest.build import build
from novacron.cluster.state.backup_file import decode
from tests.integrations.opentofu.cluster import Cluster
from tests.orchestration.checks.selftest.leftovers import checks_of
from tests.orchestration.storage.lvm.nodes import lun_with_hosts
from tests.sampling import soak_only
from tests.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

SITE = """\
vms:
  db:
    state: stopped
    image: base
    memory: 64M
    pool: san
    disks: {root: {size: 9M}, data: {size: 1.5M}}
"""
CONFIGURATION = """
resource "novacron_image" "own" {
  name        = "own"
  file        = "%s"
  kind        = "disk"
  pool        = "san"
  purge_trash = true
}
resource "novacron_vm" "web" {
  name   = "web"
  image  = novacron_image.own.name
  memory = "64M"
  state  = "stopped"
  pool   = "san"
  disk {
    name = "root"
    size = "%s"
  }
}
"""


@contextmanager
def cluster_on_a_san(size):
    """The host of node-c sees another LUN."""
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="novacron-san-")))
        root.chmod(0o755)  # QEMU runs as another user.
        cluster = Cluster(root, size, **{"vm.memory_overcommit": "10"})
        _, hosts = stack.enter_context(lun_with_hosts(root / "lun", ["node-a", "node-b"]))
        hosts |= stack.enter_context(lun_with_hosts(root / "other", ["node-c"]))[1]
        for node in cluster.nodes:
            node.settings["vm.lvm_service"] = str(hosts[node.name].socket)
            stack.callback(node.power_off)
        cluster.form()
        cluster.added = cluster.first.run("pool", "add", "san", "--lvm", hosts["node-a"].device)
        for node in cluster.nodes[:2]:
            wait_until(lambda node=node: state_of_pool(node) == ["available"], every=0.2)
        yield cluster


RUNNING_CLUSTER = cluster_on_a_san


def state_of_pool(node):
    return [one["state"] for one in node.ask("pools")["pools"] if one["name"] == "san"]


def test_the_commands_show_and_check_the_pool(cluster, tmp_path):
    a, b, c = cluster.nodes
    assert cluster.added.startswith("added shared pool san at lvm:/dev/loop")
    assert "driver: lvm" in " ".join(b.run("pool", "show", "san").split())
    assert "already uses its whole LUN" in b.run("pool", "grow", "san")
    assert "consistent" in b.run("pool", "check", "san")
    assert "--node-is-off" in a.run("pool", "unlock", "san", "node-b", fails=1)
    a.run("cluster", "backup", str(tmp_path / "backup"))
    assert "c/lvm-pools/san" in decode((tmp_path / "backup").read_bytes()).records
    assert state_of_pool(c) == []
    assert "node-c does not use the pool" in c.run("pool", "remove", "san", fails=1)


def test_a_second_apply_changes_nothing(cluster, tmp_path):
    cluster.import_image("base", "--pool", "san")
    (site := tmp_path / "site.yaml").write_text(SITE)
    cluster.first.run("apply", str(site))
    assert {one["pool"] for one in cluster.first.ask("vms/db")["disks"]} == {"san"}
    assert cluster.first.run("apply", str(site)) == "nothing to change\n"


def test_a_second_plan_is_empty(cluster, tofu, tmp_path):
    (image := tmp_path / "own.raw").write_bytes(b"own".ljust(2**20, b"\0"))
    for size in ("9M", "21M"):
        tofu.apply(CONFIGURATION % (image, size))
    [disk] = [one for one in cluster.first.ask("vms/web")["disks"] if one["name"] == "root"]
    assert (disk["pool"], disk["size_bytes"]) == ("san", 21 * 2**20)
    tofu.destroy()


@soak_only
@pytest.mark.timeout(1800)
def test_cluster_test_passes_in_the_pool(cluster):
    build(print)
    task = cluster.first.json("cluster", "test", "--only", "pools")
    checks = [one for one in task["result"]["checks"] if one["subject"] == "san"]
    assert checks_of({"result": {"checks": checks}}, "passed") == [
        ("move", "", "node-a"),
        ("pool", "", "node-a"),
        ("pool", "", "node-a", "node-b"),
    ]
    assert "consistent" in cluster.first.run("pool", "check", "san")
