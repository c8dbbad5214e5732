"""What the firewall's operations do to published ports, also for firewalls of earlier releases."""

from types import SimpleNamespace

import pytest

from novacron.api.operations.response_models import VmFirewall
from novacron.orchestration.frame.requests import EditVm, OfVm
from novacron.orchestration.host.hooks import PeerRelease
from novacron.orchestration.networks.host import HostNetworks
from novacron.orchestration.networks.records import GATEWAYS, GatewayRecord
from novacron.orchestration.networks.requests import (
    AddFirewallRule,
    EditFirewall,
    RemoveFirewallRule,
)
from novacron.orchestration.networks.vm_filters import VmFilters
from novacron.vm.errors import VmNotFoundError, VmUnavailableError
from novacron.vm.spec import Firewall, FirewallRule, Nic, Publish, Vm
from novacron.vm.versions import check_receiver, required_version
from tests.orchestration.networks.reserving import add_network, add_vm, nodes
from tests.orchestration.qemu_host import until
from tests.vm_names import vm_named

HTTP = {"host_address": "0.0.0.0", "host_port": 18080, "guest_port": 80}
FOR_ONE_CLIENT = {"traffic": "tcp:80", "peer": "192.0.2.1"}
STORED = Firewall.model_validate(
    {
        "inbound": "deny",
        "rules": [{"protocol": "tcp", "ports": [80, 80], "peer_cidr": "192.0.2.1/32"}],
    }
)
"""FOR_ONE_CLIENT as earlier releases stored it."""


@pytest.fixture(autouse=True)
def no_kernel(monkeypatch):
    async def sync(self):
        pass

    monkeypatch.setattr(HostNetworks, "sync", sync)


def published(view):
    VmFirewall.model_validate(view)
    lines = (one for one in view["effective"] if one["origin"] == "published")
    return [(one["number"], one["action"], one["traffic"]) for one in lines]


OPEN, CLOSED = [(2, "allow", "tcp:80")], [(None, "deny", "tcp:80")]


async def test_a_new_rule_governs_a_published_port_and_a_stored_one_keeps_its_effect(
    new_data_directory, tmp_path
):
    async with nodes("a", new_data_directory, tmp_path) as [a]:
        firewalls, db = a.parts.firewalls, OfVm(vm="db")

        async def add(**rule):
            return await firewalls.add_rule(AddFirewallRule(vm="db", **rule))

        async def edit(**changes):
            return await firewalls.edit(EditFirewall(vm="db", **changes))

        async def remove(number):
            return await firewalls.remove_rule(RemoveFirewallRule(vm="db", rule=number))

        await add_network(a)
        vm = await add_vm(a, "db")
        assert published(await add(**FOR_ONE_CLIENT)) == []
        await a.parts.vms.edit(EditVm(vm="db", publish=[HTTP]))
        assert published(await firewalls.read(db)) == CLOSED
        assert published(await remove(1)) == CLOSED

        for traffic in "tcp:22", "udp:80", "tcp", "any", "tcp:18080":
            await edit(reset=True)
            assert published(view := await add(traffic=traffic, peer="192.0.2.1")) == OPEN
        assert any("the guest's port, tcp:80" in note for note in view["notes"])

        await a.parts.inventory.update(vm.id, firewall=STORED)
        view = await firewalls.read(db)
        assert (published(view), len(view["rules"])) == (OPEN, 1)
        # As `apply` sends a file that has changed elsewhere.
        view = await edit(rules=[FOR_ONE_CLIENT, {"traffic": "icmp"}])
        assert published(view) == [(3, "allow", "tcp:80")]
        with pytest.raises(VmNotFoundError):
            await remove(4)
        view = await remove(3)
        assert (published(view), len(view["rules"])) == (CLOSED, 2)
        assert published(await edit(rules=[FOR_ONE_CLIENT])) == CLOSED

        await a.parts.inventory.update(vm.id, firewall=STORED)
        assert published(await add(**FOR_ONE_CLIENT)) == CLOSED
        assert published(await edit(reset=True, inbound="deny", rules=[FOR_ONE_CLIENT])) == CLOSED


async def test_another_nodes_gateway_learns_the_firewall_and_an_older_one_is_named(
    new_data_directory, tmp_path, monkeypatch
):
    async with nodes("ab", new_data_directory, tmp_path) as [a, b]:
        await add_network(a)
        vm = await add_vm(a, "db", publish=[HTTP])
        owner = GatewayRecord(node="b", node_name="b", since=0)
        await a.service.collections.update(GATEWAYS, "backend", lambda _: owner)
        on_b = VmFilters(b.records, b.parts.inventory)
        await until(lambda: vm.id in on_b.all(), "the VM's record")
        assert not on_b.has_changed(vm.id)

        await a.parts.firewalls.add_rule(AddFirewallRule(vm="db", **FOR_ONE_CLIENT))
        await until(lambda: on_b.has_changed(vm.id), "the VM's new record")
        assert on_b.all()[vm.id].firewall == vm_named(a.parts.inventory, "db").firewall

        for version, is_named in (5, True), (6, False):
            peers = [PeerRelease("b", "b", version, protects_vms=True)]
            hooks = SimpleNamespace(peer_releases=SimpleNamespace(loaded=peers.copy))
            monkeypatch.setattr(a.parts.firewalls, "_hooks", hooks)
            notes = (await a.parts.firewalls.read(OfVm(vm="db")))["notes"]
            assert any("until b is upgraded" in note for note in notes) == is_named


def test_only_a_vm_whose_published_port_is_limited_needs_this_release():
    def vm(firewall, *ports):
        nic = Nic(kind="private", network="backend", mac="52:54:00:00:00:01", publish=ports)
        return Vm(name="db", memory_bytes=1 << 26, nics=(nic,), firewall=firewall)

    http = Publish(**HTTP)
    governing = STORED.rules[0].model_copy(update={"governs": True})
    limited = Firewall(inbound="deny", rules=(governing,))
    for_anyone = FirewallRule(protocol="tcp", ports=(80, 80), governs=True)
    for same_effect in (
        vm(STORED, http),
        vm(limited),
        vm(Firewall(rules=(governing,)), http),
        vm(Firewall(inbound="deny", rules=(for_anyone,)), http),
    ):
        assert required_version(same_effect) == 3
    for firewall in limited, Firewall(inbound="deny", closed_ports=("tcp:80",)):
        # Backups, replicas and the catalog hold this JSON.
        stored = vm(firewall, http).model_dump(mode="json")
        assert (stored["spec_version"], Vm.model_validate(stored).firewall) == (6, firewall)
        with pytest.raises(VmUnavailableError, match="limits a published port"):
            check_receiver(vm(firewall, http), 5, "cannot migrate db", "b")
