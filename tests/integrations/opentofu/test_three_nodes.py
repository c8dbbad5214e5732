"""What takes several nodes: placement, forwarded calls, what other nodes hold, and their loss.

The tests share one cluster, which is dear. All else belongs in the files that need only one node.
"""

import json
import re
from itertools import zip_longest

import pytest

from bench.harness import ROOT
from tests import sampling
from tests.integrations.opentofu import lan
from tests.integrations.opentofu.cluster import NAMES, POOL
from tests.integrations.opentofu.hosts import running_hosts
from tests.integrations.opentofu.infrastructure import (
    assert_imported_unchanged,
    create_vm,
    exists,
    images,
    resource,
    trash,
    trash_vm,
)
from tests.integrations.opentofu.vm_configurations import (
    IMPATIENT,
    MIB,
    block,
    disk,
    firewall,
    nic,
    vm,
)
from tests.integrations.opentofu.vm_steps import hardware_of, listed, migrate, prepare, show
from tests.lab.privilege import needs_lab
from tests.vm.cloud_init.test_seed import KEY
from tests.waiting import DEADLINE, wait_until

pytestmark = [needs_lab, pytest.mark.slow]

RUNNING_CLUSTER = running_hosts
SETTINGS = {"vm.memory_overcommit": "10"}
GUIDE = ROOT / "docs/guide/opentofu-vms.md"


@pytest.fixture(scope="module", autouse=True)
def _prepared(cluster):
    prepare(cluster, "base", "other", "debian-13")


def test_the_examples_of_the_guide_run_as_printed(cluster, tofu):
    (tofu.folder / "admin.pub").write_text(KEY)
    examples = re.findall(r"```hcl\n(.*?)```", GUIDE.read_text(), re.S)
    tofu.apply("".join(examples))
    web, db = show(cluster, "web"), show(cluster, "db")
    assert (web["state"], web["cpus"], web["memory_bytes"]) == ("running", 2, 4096 * MIB)
    assert tofu.output("db_address") == db["addresses"][0] == "10.20.0.10"
    assert tofu.output("production") == ["db"]
    # The guest started last, when it had all else.
    found = cluster.ask_all(f"cluster/tasks?resource={db['id']}")
    tasks = found["tasks"] + found["elsewhere"]
    assert max(tasks, key=lambda task: task["created_at"])["kind"] == "vm.start"
    assert cluster.first.ask("vms/db/firewall")["inbound"] == "deny"
    for name in "web", "db":
        cluster.first.run("vm", "stop", name, "--force")
    assert 'discard_disks = ["data"], and apply that' in tofu.fails(command="destroy")
    consenting = 'discard_disks = ["data"]\nstate = "stopped"\nrebuild '
    stopped = "".join(examples).replace("cpus ", 'state = "stopped"\ncpus ')
    tofu.write(stopped.replace("rebuild ", consenting))
    tofu.run("apply", "-auto-approve")
    tofu.destroy()
    assert listed(cluster, "web,db") == []
    assert cluster.ask_all(f"cluster/trash?vm_id={web['id']}")["entries"]


def test_references_outlast_a_rename_by_hand_and_ids_a_replacement(cluster, tofu):
    run = cluster.first.run
    run("vm", "create", "old", "--image", "base", "--no-start", "--network", "back")
    rules = "allow tcp:22 from old", "allow icmp from ${novacron_vm.twin.id}"
    others = {"after": ["old"], "near": ["old"], "away_from": ["${novacron_vm.twin.id}"]}
    twin = vm(
        "twin", nic("back"), initial_node=NAMES[NAMES.index(show(cluster, "old")["node"]) - 1]
    )
    tofu.apply(twin + vm("fan", nic("back"), firewall(*rules), **others))
    run("vm", "rename", "old", "new")
    wait_until(lambda: show(cluster, "fan")["near"] == ["new"], every=0.2)
    tofu.assert_empty_plan()
    more = vm("fan", nic("back"), firewall(*rules, "allow udp"), **others)
    tofu.apply(twin.replace('"base"', '"other"') + more)
    peers = [rule["peer"] for rule in cluster.first.ask("vms/fan/firewall")["rules"]]
    assert peers == ["new", "twin", None]


def test_vms_are_created_changed_and_destroyed_through_another_node(cluster, new_workspace):
    tofu = new_workspace(NOVACRON_ENDPOINTS=cluster.first.rest)
    hardware = {"cpus": 2, "max_cpus": 4, "memory": "96M", "secure_boot": True, "clock": "local"}
    gold = {**hardware, "initial_node": "node-c"}
    origin = {"name": "golden", "purge_trash": True, "vm": "${novacron_vm.gold.id}"}
    image = block('resource "novacron_image" "golden"', origin)
    tofu.apply(vm("gold", nic("back"), **gold) + image)
    before = show(cluster, "gold")
    assert before["node"] == "node-c"

    # This one is planned while the image exists, and on a node that has to fetch it.
    own = {"cpus": 1, "secure_boot": False, "clock": "auto", "initial_node": "node-b"}
    rebel = vm("rebel", image="${novacron_image.golden.id}", memory=None, **own)
    blocks = disk("root", "2M"), disk("data", "1M"), nic("front"), firewall("allow tcp:22")
    tofu.apply(vm("gold", *blocks, **gold, name="gilt", tags=["eu"]) + image + rebel)
    assert hardware_of(cluster, "rebel") == [1, 4, 96 * MIB, "uefi", False, "auto"]
    now = show(cluster, "gilt")
    assert (now["id"], now["tags"], now["networks"]) == (before["id"], ["eu"], ["front"])
    sizes = {one["name"]: one["size_bytes"] for one in now["disks"] if one["kind"] == "disk"}
    assert sizes == {"root": 2 * MIB, "data": MIB}
    [rule] = cluster.first.ask("vms/gilt/firewall")["rules"]
    assert rule["traffic"] == "tcp:22"

    assert migrate(cluster, "gilt") == "node-b"
    tofu.assert_empty_plan()
    tofu.destroy()
    assert listed(cluster, "gilt,rebel") == []


def test_what_other_nodes_hold_is_imported_named_and_purged(cluster, tofu, new_workspace):
    node_a, node_b, node_c = cluster.nodes
    (file := tofu.folder / "spread.raw").write_bytes(lan.disk("spread"))
    network = resource("network.far", subnets='["10.30.0.0/24"]', gateway_node='"node-c"')

    def image(**attributes):
        return resource("image.spread", file=f'"{file}"', **attributes)

    def project(**attributes):
        return resource("project.brief", allow='["user-network"]', **attributes)

    tofu.apply(image() + project() + network)
    wait_until(lambda: node_a.ask("networks/far")["gateway_node"] == "node-c", every=0.2)
    node_a.run("network", "edit", "far", "--gateway-node", "node-b")
    tofu.assert_empty_plan()

    found = images(cluster)["spread"]
    assert found["nodes"] == ["node-a"]
    other = new_workspace(NOVACRON_ENDPOINTS=node_c.rest)
    assert "tofu import novacron_image.NAME 'default_spread'" in other.fails(image())
    assert_imported_unchanged(other, image(), image_spread=found["sha256"])

    before = trash(cluster)
    for node, name in (node_b, "one"), (node_c, "two"):
        create_vm(node, name, "--image", "spread")
        trash_vm(node, name)
    create_vm(node_c, "brief_one", "--disk", "1M")
    trash_vm(node_c, "brief_one")
    said = tofu.fails(command="destroy").partition("Error:")[2]
    for part in "VM one on node-b", "VM two on node-c", "VM brief_one on node-c":
        assert part in said
    tofu.apply(image(purge_trash="true") + project(purge_trash="true"))
    tofu.destroy()
    assert trash(cluster) == before
    assert "spread" not in images(cluster)
    assert not exists(cluster, "projects/brief")


def test_a_fail_over_and_a_restart_of_the_node_leave_an_empty_plan(cluster, tofu):
    lost = cluster.nodes[2]
    there = {"pool": POOL, "initial_node": lost.name}
    tofu.apply(
        vm("safe", nic("back"), on_node_loss="restart", **there, **IMPATIENT) + vm("stays", **there)
    )
    wait_until(lambda: not show(cluster, "safe")["exposed"], every=0.5)
    lost.power_off()

    def has_failed_over():
        view = show(cluster, "safe")
        return view["node"] != lost.name and view["state"] == "running"

    try:
        wait_until(lambda: is_served(has_failed_over), within=4 * DEADLINE, every=1)
        said = tofu.run("plan")
        assert "No changes." in said
        assert "VM stays could not be read" in said
    finally:
        cluster.restart(lost)
    tofu.assert_empty_plan()
    tofu.destroy()
    # The node that has returned drops its own record of safe in its own time.
    wait_until(lambda: not listed(cluster, "safe,stays"), "no VM to be left", every=0.5)


def is_served(condition):
    try:
        return condition()
    except OSError:  # 503, while the loss of a node is being noticed
        return False


@pytest.mark.parametrize("victim", [0, 1], ids=["the endpoint", "a node that gets VMs"])
def test_the_loss_of_a_node_in_mid_apply_leaves_no_duplicate(cluster, new_workspace, victim):
    """The endpoint returns while the apply waits, and the other node after it has given up."""
    tofu, lost, prefix = new_workspace(), cluster.nodes[victim], f"batch{victim}"
    names = [f"{prefix}-{number}" for number in range(6 if sampling.EVERY else 4)]

    def batch(timeout):
        timeouts = block("timeouts", {"create": timeout})
        resources = (
            vm(name, timeouts, disk("data", "1M"), initial_node=node)
            for name, node in zip_longest(names, NAMES)  # The scheduler places the others.
        )
        return "".join(resources)

    def has_begun():
        return prefix in json.dumps(lost.ask("tasks")) or first.poll() is not None

    is_awaited = lost is cluster.first
    tofu.write(batch("10m" if is_awaited else "10s"))
    first = tofu.start("apply", "-auto-approve")
    try:
        wait_until(
            has_begun, every=0.025
        )  # The node dies within its first creation, or soon after.
        lost.power_off()
        if is_awaited:
            cluster.restart(lost)
        print(said := " ".join(first.communicate(timeout=tofu.timeout_seconds)[0].split()))
    finally:
        with first:
            first.kill()
        if not lost.process:
            cluster.restart(lost)
    for node in cluster.nodes:
        wait_until(lambda node=node: not node.ask("tasks?state=active")["tasks"], every=0.2)
    known = tofu.state()
    for name in listed(cluster, f"{prefix}-*"):
        if f"novacron_vm.{name}" not in known:
            assert f"tofu import ADDRESS {name}" in said
            tofu.run("import", f"novacron_vm.{name}", name)
    tofu.apply(batch("10m"))
    assert listed(cluster, f"{prefix}-*") == names
    for name, values in tofu.state().items():
        view = show(cluster, name.partition(".")[2])
        assert view["id"] == values["id"]
        assert "data" in [one["name"] for one in view["disks"]]


def test_a_node_that_is_down_drops_nothing_and_prevents_a_purge(cluster, new_workspace):
    """It comes last, since the node stays down."""
    node_a, node_b, node_c = cluster.nodes
    tofu = new_workspace(NOVACRON_ENDPOINTS=f"{node_c.rest},{node_a.rest}")
    (tofu.folder / "far.raw").write_bytes(lan.disk("far"))
    project = resource("project.far", allow='["user-network"]', purge_trash="true")
    nodes = 'data "novacron_nodes" "all" {}\n'
    tofu.apply(project + resource("image.far", file='"far.raw"') + nodes)
    assert images(cluster)["far"]["nodes"] == ["node-c"]
    create_vm(node_b, "far_one", "--disk", "16M")
    trash_vm(node_b, "far_one")
    node_c.power_off()
    assert "No changes." in tofu.run("apply", "-auto-approve")  # The next endpoint serves.
    found = tofu.state()["data.novacron_nodes.all"]["nodes"]
    assert [(one["name"], one["id"]) for one in found] == [
        (one.name, one.id) for one in cluster.nodes
    ]
    said = tofu.run("destroy", "-auto-approve", "-target=novacron_project.far", status=1)
    assert "have not been purged" in " ".join(said.split())
    assert "far_one" in trash(cluster)
