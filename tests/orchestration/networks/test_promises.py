"""Who can reach a published port, and what becomes of the rules that name another VM."""

from types import SimpleNamespace

import pytest

from novacron.orchestration.host.promises import Change, PlacedVm
from novacron.orchestration.networks.network_changes import endings_of_edit
from novacron.orchestration.networks.promises import port_promises
from novacron.orchestration.networks.records import GuestNetwork
from novacron.orchestration.promises.effects import of_promises
from novacron.orchestration.promises.scenes import ChangedScene
from novacron.vm.networks.trunks import parse_trunk
from novacron.vm.spec import Firewall, FirewallRule, Nic, Publish, Vm

PORT = Publish(host_address="0.0.0.0", host_port=8080, guest_port=80)
FROM_APP = FirewallRule(protocol="tcp", ports=(80, 80), peer_vm="app", governs=True)
FROM_OFFICE = FirewallRule(protocol="tcp", peer_cidr="10.1.0.0/24")


def vm(id, *ports, name="", network="inner", firewall=None):
    nic = Nic.model_construct(network=network, publish=ports)
    spec = Vm.model_construct(id=id, name=name or id, nics=(nic,), firewall=firewall)
    return PlacedVm(spec, "a", "a")


async def promises(web, changed=None, peer=None, without_gateway=()):
    vms = {"web": web, "app": peer or vm("app")}
    cluster = SimpleNamespace(view=lambda collection: {"inner": object()})
    scene = ChangedScene(vms, cluster, Change(vms=changed or {}), {})
    return await port_promises(lambda name: name in without_gateway, scene, web)


def denying(*rules, **more):
    return Firewall(inbound="deny", rules=rules, **more)


@pytest.mark.parametrize(
    ("firewall", "terms"),
    [
        (None, "open to anyone"),
        (denying(), "open to anyone"),
        (denying(closed_ports=("tcp:80",)), "closed"),
        (denying(FROM_APP), "open to app"),
        (denying(FROM_APP, FROM_OFFICE), "open to 10.1.0.0/24, app"),
        (denying(FROM_OFFICE), "open to anyone"),
        (denying(FROM_APP.model_copy(update={"ports": (8080, 8080)})), "open to anyone"),
        (denying(FirewallRule(action="deny"), FROM_APP), "closed"),
        (denying(FROM_APP, FirewallRule()), "open to anyone"),
        (
            Firewall(rules=(FROM_APP.model_copy(update={"action": "deny"}),)),
            "open to anyone except app",
        ),
    ],
)
async def test_who_can_reach_a_port(firewall, terms):
    port, *_ = await promises(vm("web", PORT, firewall=firewall))
    assert (port.subject, port.terms, port.holds) == ("tcp:8080", terms, True)


async def test_no_firewall_filters_a_user_nic():
    local = Publish(host_port=2222, guest_port=22)
    web = vm("web", PORT, local, network=None, firewall=denying(closed_ports=("tcp:80",)))
    assert [one.terms for one in await promises(web)] == ["open to anyone", "open to its host"]


async def test_a_port_of_a_missing_network_does_not_hold():
    [port] = await promises(vm("web", PORT, network="outer"))
    assert port.why == "network outer does not exist"


@pytest.mark.parametrize("app", [None, vm("app", network=None)])
async def test_a_rule_ends_with_its_peer_and_closes_the_port(app):
    web = vm("web", PORT, firewall=denying(FROM_APP))
    effects = of_promises(web.spec, await promises(web), await promises(web, {"app": app}))
    assert [(one["outcome"], one["subject"]) for one in effects] == [
        ("changes", "tcp:8080"),
        ("ends", "app"),
    ]


async def test_a_rule_follows_its_peer_into_another_project_and_then_hides_its_name():
    web, moved = vm("web", PORT, firewall=denying(FROM_APP)), vm("app", name="shop_secret")
    assert await promises(web, {"app": moved}) == await promises(web)
    assert "secret" not in str(await promises(web, peer=moved))


@pytest.mark.parametrize(
    ("old", "new", "titles"),
    [
        (
            {"kind": "private", "nat": True},
            {"nat": False},
            ["its way out of network inner through NAT"],
        ),
        ({"kind": "private", "nat": False}, {"nat": True}, []),
        ({"kind": "lan", "trunk": "10-20"}, {"trunk": "10"}, ["VLAN 20 in network inner"]),
        ({"kind": "lan", "trunk": "10"}, {"trunk": "10-12"}, []),
    ],
)
def test_what_a_nic_loses_with_its_networks_settings(old, new, titles):
    network = GuestNetwork.model_construct(name="inner", **old)
    web = SimpleNamespace(nics=[Nic.model_construct(network="inner", trunk=parse_trunk("10,20"))])
    filters = SimpleNamespace(of=lambda ids: dict.fromkeys(ids, web))
    nics = [SimpleNamespace(vm_id="1", vm_name="web")]
    endings = endings_of_edit(network, network.model_copy(update=new), nics, filters)
    assert [one.title for one in endings] == titles


async def test_a_port_holds_only_while_its_network_has_a_working_gateway():
    async def why(network, *without_gateway):
        [port] = await promises(vm("web", PORT, network=network), without_gateway=without_gateway)
        return port.why

    assert await why("inner", "inner") == "network inner has no working gateway"
    assert await why("inner", "other") == await why(None, "inner") == ""
