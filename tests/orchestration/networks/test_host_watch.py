"""What other programs do to a host becomes an alert, and claims are checked on every node."""

import socket
from types import SimpleNamespace

import pytest
import trio

from novacron.monitoring.alerts.core import AlertEvaluator
from novacron.monitoring.alerts.rules import load
from novacron.orchestration.networks import host_watch, listeners
from novacron.orchestration.networks.host_conflicts import find_conflicts
from novacron.orchestration.networks.local_nics import LocalNics
from novacron.orchestration.networks.records import NicRecord
from novacron.orchestration.networks.requests import EditNetwork
from novacron.vm.errors import VmConflictError
from novacron.vm.networks.messages import HostReport, Obstacle, PathReport
from novacron.vm.spec import Nic, Vm
from tests.orchestration.networks.reserving import add_network, add_vm, nodes
from tests.orchestration.networks.simulation import private_network, simulate
from tests.orchestration.networks.watching import BLOCKED, watch_of, without_conflicts
from tests.vm.networks.conftest import own_network  # noqa: F401
from tests.vm.networks.links import ip

PUBLISHED = {"host_address": "0.0.0.0", "host_port": 8443, "guest_port": 80}


class Tunnels:
    failure = None

    def peers_of(self, network):
        return {}

    async def obstacle(self, network):
        return self.failure


def alerts():
    """Return what the shipped rules make of the watch's metric, if it stays as it is."""
    gauge, evaluator = host_watch.OBSTACLE, AlertEvaluator(load().rules, 0.0)
    samples = [
        (gauge.name, frozenset([*zip(gauge.label_names, key, strict=True), ("instance", "n")]), 1.0)
        for key in gauge.values
    ]
    evaluator.step(0.0, samples)
    return evaluator.step(120.0, samples)


def test_a_changed_firewall_is_probed_once_and_raises_an_alert_until_it_is_opened(monkeypatch):
    without_conflicts(monkeypatch)

    @simulate
    async def story(world):
        node, tunnels = await world.create(), Tunnels()
        service, other = node.service, next(one for one in world.nodes if one is not node)
        world.nursery.start_soon(watch_of(node, tunnels).run)
        await trio.sleep(60)
        assert (service.probes, alerts()) == (0, [])

        service.host_report, service.path = HostReport("closed", False, {}), BLOCKED
        await trio.sleep(60)
        [alert] = alerts()
        assert (service.probes, alert.name) == (1, "NovaCronGuestsCutOff")
        assert alert.summary == "network net1 on n: ufw drops DHCP"
        assert "ufw allow" in alert.annotations["description"]
        assert "ufw drops DHCP" in other.topology.nodes[node.id].obstacles["net1"]

        service.host_report, service.path = HostReport("half open", False, {}), PathReport()
        tunnels.failure = Obstacle("network.tunnel", "frames are lost", "open the port")
        await trio.sleep(20)
        assert [one.labels["code"] for one in alerts()] == ["network.tunnel"]
        tunnels.failure = None  # by a change on the other host
        await trio.sleep(60)
        assert (alerts(), other.topology.nodes[node.id].obstacles) == ([], {})


@pytest.mark.parametrize("hindered", [0, 1])
def test_a_lost_gateway_goes_to_a_host_without_obstacles(hindered):
    @simulate
    async def story(world):
        owner = await world.create()
        others = [one for one in world.nodes if one is not owner]
        others.pop(hindered).host.set_obstacles({"net1": "a program listens on port 8443"})
        await trio.sleep(2)
        owner.power_off()
        assert [await world.wait_for_gateway(other_than=owner, within=30)] == others


@pytest.mark.usefixtures("own_network")
async def test_ports_routes_and_addresses_that_a_host_gets_later_are_found():
    network = private_network(outside_addresses=("192.0.2.50",))
    ports = [PUBLISHED, PUBLISHED | {"host_address": "192.0.2.50", "host_port": 443}]
    nic = NicRecord(vm_id="1", vm_name="web", network=network.name, publish=ports)

    topology, no_vms = SimpleNamespace(nics={"": nic}), SimpleNamespace(vms={})

    async def codes():
        found = await find_conflicts(
            network, topology, LocalNics(no_vms, None, None), is_gateway=True
        )
        return [one.code for one in found]

    ip("link set lo up")
    ip("link add br0 up type bridge")
    assert await codes() == ["network.outside_unreachable"]
    ip("address add 192.0.2.10/24 dev br0")
    ip("address add 192.0.2.50/32 dev br0")  # as the gateway holds it
    with socket.create_server(("127.0.0.1", 8443)), socket.create_server(("0.0.0.0", 443)):
        assert await codes() == []
    ip("address add 192.0.2.50/24 dev br0")
    ip("address add 10.1.0.1/16 dev br0")
    with socket.create_server(("192.0.2.10", 8443)):
        assert await codes() == ["network.port_in_use", "network.overlap", "network.address_in_use"]


@pytest.mark.usefixtures("own_network")
@pytest.mark.parametrize(
    ("forwarded_at", "runs", "conflicts"),
    [("0.0.0.0", True, False), ("0.0.0.0", False, True), ("127.0.0.1", True, True)],
)
async def test_the_port_on_which_a_vms_own_qemu_still_listens_is_no_conflict(
    forwarded_at, runs, conflicts
):
    network = private_network()
    private = Nic(
        kind="private", network=network.name, mac="52:54:00:00:00:02", publish=[PUBLISHED]
    )
    user = Nic(mac="52:54:00:00:00:01", publish=[PUBLISHED | {"host_address": forwarded_at}])
    vm = Vm(name="web", memory_bytes=2**26, nics=(user.model_copy(update={"publish": ()}), private))

    async def as_launched(vm):
        return SimpleNamespace(nics=(user,))

    nics = LocalNics(
        SimpleNamespace(vms={vm.id: vm}),
        SimpleNamespace(hardware=as_launched),
        SimpleNamespace(state=lambda id: SimpleNamespace(has_qemu=runs)),
    )
    record = NicRecord(vm_id=vm.id, vm_name="web", network=network.name, publish=[PUBLISHED])
    topology = SimpleNamespace(nics={private.mac: record})
    with socket.create_server(("0.0.0.0", 8443)):
        found = await find_conflicts(network, topology, nics, is_gateway=True)
    assert [one.code for one in found] == ["network.port_in_use"] * conflicts


async def test_a_port_or_address_in_use_on_another_node_is_refused(
    new_data_directory, tmp_path, monkeypatch
):
    served = {"a": set(), "b": {("tcp", 8443)}}

    async def examine(self, caller, request):
        return request.model_copy(
            update={"ports": tuple(served[self._own.name] & {*request.ports})}
        )

    async def anywhere(addresses, what):
        pass

    monkeypatch.setattr(listeners.Listeners, "_examine_host", examine)
    async with nodes("ab", new_data_directory, tmp_path) as (a, _):
        await add_network(a)
        with pytest.raises(VmConflictError, match=r"\bb\b"):
            await add_vm(a, "web", publish=[PUBLISHED])
        served["b"] = {("udp", 8443)}
        await add_vm(a, "web", publish=[PUBLISHED])
        served["b"] = {("tcp", 8443)}
        with pytest.raises(VmConflictError, match="8443"):
            await a.networks.edit(EditNetwork(network="backend", gateway_node="b"))

        monkeypatch.setattr(a.networks, "_check_outside_addresses", anywhere)
        a.hosts.findings = {"b": {"own_addresses": ("192.0.2.50",)}}
        with pytest.raises(VmConflictError, match=r"\bb\b"):
            await a.networks.edit(EditNetwork(network="backend", outside_addresses=["192.0.2.50"]))
        with pytest.raises(VmConflictError, match=r"\bb\b"):
            await add_network(a, "front", "10.30.0.0/24", outside_addresses=["192.0.2.50"])
