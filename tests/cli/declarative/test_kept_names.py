"""The plan says what becomes of the name that an imported NIC has in its guest."""

import pytest
import trio

from novacron.orchestration.component import Orchestration
from tests.cli.declarative.real_cluster import in_thread, real_cluster
from tests.vm.devices.places import on_i440fx, placed
from tests.vm_names import vm_named


def site(network):
    web = {"state": "stopped", "memory": "64M", "disks": {"root": {"size": "1M"}}}
    networks = {"old": {"subnets": ["10.71.0.0/24"]}, "new": {"subnets": ["10.72.0.0/24"]}}
    return {"name": "shop", "networks": networks, "vms": {"web": web | {"nics": [network]}}}


def change_the_network(cluster):
    def kept_names():
        return {one["network"]: one.get("kept_name") for one in cluster.ask("vms/web")["nics"]}

    cluster.apply(site("old"))
    assert "in the guest" not in cluster.apply(site("new"), "--dry-run")
    inventory = cluster.node.real[Orchestration].host.inventory
    vm = vm_named(inventory, "web")
    layout = placed(vm, [on_i440fx(7)]).pci_layout
    trio.from_thread.run(lambda: inventory.update(vm.id, pci_layout=layout))
    assert cluster.apply(site("old")) == "nothing to change\n"

    plan = cluster.apply(site("new"), "--dry-run")
    assert "another name in the guest than ens7, which stays with the NIC on old" in plan
    assert "first run `novacron vm nic remove web net0`" in plan
    cluster.ask("vms/web/nics/net0", "DELETE")
    cluster.apply(site("new"))
    assert kept_names() == {"new": "ens7"}

    shown = cluster.apply(site("old"), "--prune", "--yes")
    assert "the new NIC on old gets the name ens7 in the guest" in shown
    assert kept_names() == {"old": "ens7"}


@pytest.mark.slow
async def test_a_plan_tells_how_a_kept_name_passes_to_another_network(tmp_path):
    async with real_cluster(tmp_path) as cluster:
        await in_thread(change_the_network, cluster)
