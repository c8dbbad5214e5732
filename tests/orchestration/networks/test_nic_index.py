"""A firewall that is resolved from its peers' records alone equals one resolved from all."""

from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.networks.effective_firewall import Directory
from novacron.orchestration.networks.firewall_view import firewall_view
from novacron.orchestration.networks.host import HostNetworks
from novacron.orchestration.networks.ledger import NicLedger
from novacron.orchestration.networks.requests import EditFirewall
from novacron.orchestration.networks.vm_filters import VmFilters
from tests.orchestration.networks.reserving import add_network, add_vm, delete_vm, nodes, reserved
from tests.orchestration.qemu_host import until
from tests.vm_names import vm_named

RULES = [
    {"action": action, "direction": direction, "traffic": "tcp:80", "peer": peer}
    for action in ("deny", "allow")
    for direction in ("in", "out")
    for peer in ("network:backend", "network:lan", "vm:db")
]


async def test_the_index_follows_the_nics_that_come_and_go(
    new_data_directory, tmp_path, monkeypatch
):
    async def sync(self):
        pass

    monkeypatch.setattr(HostNetworks, "sync", sync)
    async with nodes("a", new_data_directory, tmp_path) as [a]:
        firewalls, inventory, topology = a.parts.firewalls, a.parts.inventory, a.records

        async def effective(*names):
            await until(lambda: reserved(a).keys() == {"web", "db", *names}, "the reservations")
            shown = (await firewalls.read(OfVm(vm="web")))["effective"]
            nics, vms = NicLedger(topology).in_force(), VmFilters(topology, inventory).all()
            directory = Directory(topology.networks, nics, topology.nodes.values(), vms)
            by_id = {id: vm.name for id, vm in inventory.vms.items()}
            assert shown == firewall_view(vm_named(inventory, "web"), directory, by_id)["effective"]
            return shown

        await add_network(a)
        await add_network(a, "lan", "192.0.2.0/24", bridge="br0")
        await add_vm(a, "web")
        await add_vm(a, "db")
        await firewalls.edit(EditFirewall(vm="web", rules=RULES))
        before = await effective()
        port = {"host_address": "0.0.0.0", "host_port": 18080, "guest_port": 80}
        await add_vm(a, "shop", publish=[port])
        with_publisher = await effective("shop")
        await add_vm(a, "desk", "192.0.2.7", network="lan")
        assert before != with_publisher != await effective("shop", "desk")
        await delete_vm(a, "shop")
        await delete_vm(a, "desk")
        assert await effective() == before
