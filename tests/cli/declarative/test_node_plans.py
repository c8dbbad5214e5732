"""``apply`` shows what the nodes plan for each step, and changes nothing if they would refuse one."""

import json
from unittest.mock import patch

import pytest

from novacron.cli.client import NodeClient
from novacron.cli.client_errors import CannotPlanError, NodeBusyError
from tests.cli.declarative.real_cluster import in_thread, real_cluster

pytestmark = pytest.mark.slow

SMALL = {"state": "stopped", "memory": "64M", "disks": {"root": {"size": "1M"}}}
PRUNE = ("--prune", "--yes")


def site(**vms):
    schedules = {"nightly": {"tags": ["prod"], "at": "02:00"}}
    declared = {name: SMALL | keys for name, keys in vms.items()}
    return {"name": "shop", "vms": declared, "backup_schedules": schedules}


def losses_are_shown_once(cluster):
    smaller = site(web={"tags": []})
    shown = cluster.apply(smaller, "--prune", "--dry-run")
    assert "- VM db\n    disks to the trash: root\n" in shown
    assert "warning: web loses its start after db" in shown
    assert shown.count("warning: web loses its backups by schedule nightly") == 1
    assert "loses disk root" not in shown
    items = json.loads(cluster.apply(smaller, "--prune", "--dry-run", "--json"))["items"]
    assert {one["kind"] for one in items[0]["plan"]["effects"]} >= {"vm", "disk", "start_order"}


def a_refusal_comes_before_the_pruning(cluster):
    for vms, cause in (
        ({"web": {"cpu_model": "abacus"}}, "abacus"),
        ({"web": {"cpu_model": "abacus", "after": ["new"]}, "new": {}}, "abacus"),
        ({"web": {}, "new": {"firmware": "bios", "secure_boot": True}}, "UEFI"),
        ({"web": {}, "new": {"append": "quiet"}}, "kernel"),
        ({"web": {}, "new": {"disks": {}}}, "boot source"),
    ):
        error = cluster.attempt(site(**vms), *PRUNE).error
        assert "nothing was changed" in error.what
        assert cause in error.why
        assert cluster.names("vms") == ["db", "web"]


def room_is_checked_even_after_a_deletion(cluster):
    huge = {"state": "running", "memory": "9T"}
    error = cluster.attempt(site(db={}, web={}, small={}, new=huge)).error
    assert "nothing was changed" in error.what
    assert cluster.names("vms") == ["db", "web"]
    assert "too large" in cluster.attempt(site(web={}, new=huge), *PRUNE).error.why
    assert cluster.names("vms") == ["db", "web"]


def a_nic_in_a_new_network_is_refused_at_its_line(cluster):
    file = """networks: {back: {subnets: 10.20.0.0/24}}
vms:
  new:
    state: stopped
    disks: {root: {size: 1M}}
    nics:
      - {network: back, trunk: 10, anti_spoofing: false}
"""
    assert "site.yaml:7: new: " in cluster.attempt(file).error.why
    assert cluster.names("networks") == []


def what_a_node_lacks_stops_no_other_step(cluster):
    shown = cluster.apply(site(db={}, web={"pci_devices": ["gpu"]}), "--dry-run")
    assert "a step may fail: cannot change web: the node has no PCI device" in shown


def an_older_node_applies_the_file_without_a_plan(cluster):
    with patch.object(
        NodeClient, "plan_steps", side_effect=CannotPlanError("no", why="too old")
    ) as plan:
        shown = cluster.apply(site(web={"tags": []}), *PRUNE)
    assert (plan.call_count, cluster.names("vms")) == (1, ["web"])
    assert (
        "unknown: the node made no plan of these changes, so it cannot check them: too old" in shown
    )
    assert "- VM db\n    disks to the trash: root\n" in shown


def without_a_plan_a_mistake_still_comes_before_the_pruning(cluster):
    cluster.ask("projects/default", "PATCH", vms=2)
    lan = {"networks": {"lan": {"bridge": "br9"}}}
    with patch.object(NodeClient, "plan_steps", side_effect=CannotPlanError("no", why="too old")):
        for file, why in (
            (site(a={}, b={}, c={}), "quota of 2 VMs"),
            (site(a={"nics": [{"network": "user", "trunk": 10}]}), "trunk needs a lan"),
            (site(a={"firewall": {"inbound": "deny"}}), "needs a NIC on a guest network"),
            (site(a={"append": "quiet"}), "append needs a kernel"),
            (site(a={"image": "misspelt"}), "misspelt"),
            (site(a={}) | lan, "bridge br9 does not exist"),
        ):
            error = cluster.attempt(file, *PRUNE).error
            assert "nothing was changed" in error.what
            assert why in error.why
    assert cluster.names("vms") == ["db", "web"]


def nodes_that_cannot_plan_are_not_asked_for_every_step(cluster):
    error = NodeBusyError("no quorum")
    with patch.object(NodeClient, "plan_steps", side_effect=error) as plan:
        shown = cluster.apply(site(db={"cpus": 2}, web={"cpus": 2}), "--dry-run")
    assert plan.call_count == 1
    assert "unknown: no quorum\n" in shown


async def test_the_nodes_plan_a_file(tmp_path):
    def check(cluster):
        cluster.apply(site(db={}, web={"tags": ["prod"], "after": ["db"]}))
        losses_are_shown_once(cluster)
        a_refusal_comes_before_the_pruning(cluster)
        room_is_checked_even_after_a_deletion(cluster)
        a_nic_in_a_new_network_is_refused_at_its_line(cluster)
        what_a_node_lacks_stops_no_other_step(cluster)
        nodes_that_cannot_plan_are_not_asked_for_every_step(cluster)
        without_a_plan_a_mistake_still_comes_before_the_pruning(cluster)
        an_older_node_applies_the_file_without_a_plan(cluster)

    async with real_cluster(tmp_path) as cluster:
        await in_thread(check, cluster)


async def test_a_refusal_that_the_file_avoids_does_not_stop_it(tmp_path):
    def check(cluster):
        networks = {"small": {"subnets": ["10.21.0.0/29"], "default": True}}
        full = {f"vm{number}": SMALL for number in range(5)}
        cluster.apply({"networks": networks, "vms": full})
        error = cluster.attempt({"vms": {"vm0": SMALL, "extra": SMALL}}, "--dry-run").error
        assert "no free address" in error.why

        networks = {"front": {"subnets": ["10.22.0.0/24"]}, "back": {"subnets": ["10.23.0.0/24"]}}
        plain = SMALL | {"nics": ["front"], "firewall": {"rules": []}}
        web = plain | {"firewall": {"rules": ["allow tcp:80 from network:back"]}}
        cluster.apply({"name": "shop", "networks": networks, "vms": {"web": web}})
        cluster.apply({"name": "shop", "vms": {"web": web, "db": plain}}, "--dry-run")

        del networks["back"]
        cluster.apply({"name": "shop", "networks": networks, "vms": {"web": plain}}, *PRUNE)
        assert cluster.names("networks") == ["front", "small"]

    async with real_cluster(tmp_path) as cluster:
        await in_thread(check, cluster)
