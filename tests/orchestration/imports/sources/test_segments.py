"""Port groups and VLANs are part of a network's name, and two segments never join unasked."""

import shlex

import pytest

from novacron.orchestration.imports.sources.losses import real_losses
from novacron.orchestration.imports.sources.networks import (
    Segments,
    choose_networks,
    mapping_option,
)
from novacron.orchestration.imports.sources.requests import NetworkMapping
from novacron.parsing.network_maps import split_pairs
from novacron.vm.errors import VmInvalidError
from novacron.vm.foreign.descriptor import read_descriptor
from novacron.vm.sources import host_networks
from novacron.vm.sources.model import SourceVm, Startup

NETWORKS = {
    "office": """<network><name>office</name><forward mode='bridge'/><bridge name='ovs0'/>
        <vlan><tag id='5'/></vlan>
        <portgroup name='sales' default='yes'><vlan><tag id='10'/></vlan></portgroup>
        <portgroup name='payroll'><vlan><tag id='20'/></vlan></portgroup>
        <portgroup name='slow'><bandwidth><inbound average='100'/></bandwidth></portgroup>
        <portgroup name='router'><vlan trunk='yes'><tag id='10'/></vlan></portgroup></network>""",
    "br0": "<network><name>br0</name><forward mode='bridge'/><bridge name='br0'/></network>",
    "br1": "<network><name>br1</name><bridge name='virbr1'/><port isolated='yes'/></network>",
}
SDN = """vlan: site\n\tbridge vmbr0\n\nvxlan: overlay\n\tpeers 192.0.2.1\n
vnet: shop\n\tzone site\n\ttag 30\n\nvnet: far\n\tzone overlay\n\ttag 900\n\tisolate-ports 1\n"""
PORT_GROUPS = """ActiveClients,Name,VLANID,VirtualSwitch,
1,LAN,0,vSwitch0,\n1,lan,0,vSwitch1,\n0,"Pay, roll",40,vSwitch0,\n0,All,4095,vSwitch0,
0,prod,50,vSwitch0,\n"""
VLAN = "<vlan><tag id='40'/></vlan>"


def listed(text):
    return SourceVm(str(hash(text)), "shop", "stopped", read_descriptor(text), Startup())


def libvirt(source, more=""):
    vm = listed(
        f"""<domain><name>shop</name><memory>65536</memory><devices>
        <disk><source file='/a.img'/><target dev='vda'/></disk>
        <interface><source {source}/>{more}</interface></devices></domain>"""
    )
    return host_networks.with_libvirt_networks([vm], NETWORKS)[0]


def proxmox(options):
    vm = listed(f"virtio0: a:b\nnet0: virtio,{options}")
    return host_networks.with_proxmox_vnets([vm], SDN)[0]


def esxi(*settings):
    nic = "".join(f"ethernet0.{one}\n" for one in ('present = "TRUE"', *settings))
    vm = listed(f'memsize = "64"\nscsi0:0.present = "TRUE"\nscsi0:0.fileName = "a.vmdk"\n{nic}')
    return host_networks.with_esxi_port_groups([vm], PORT_GROUPS)[0]


def standard(name):
    return esxi(f'networkName = "{name}"')


def distributed(number):
    return esxi(f'dvs.portgroupId = "dvportgroup-{number}"', 'dvs.portId = "7"', 'dvs.switchId="1"')


@pytest.mark.parametrize(
    ("vm", "name", "lost"),
    [
        (libvirt("network='office'"), "office.10", ""),
        (libvirt("network='office' portgroup='payroll'"), "office/payroll.20", ""),
        (libvirt("network='office' portgroup='payroll'", VLAN), "office/payroll.40", ""),
        (libvirt("network='office' portgroup='slow'"), "office/slow.5", "bandwidth limit"),
        (libvirt("network='office' portgroup='router'"), "office/router.trunk-10", "trunk"),
        (libvirt("network='office' portgroup='gone'"), "office/gone.5", "does not describe"),
        (libvirt("network='gone'"), "gone", "does not describe"),
        (libvirt("network='br1'"), "br1", "isolation"),
        (libvirt("bridge='ovs0'", f"<virtualport type='openvswitch'/>{VLAN}"), "ovs0.40", ""),
        (
            libvirt("bridge='ovs0'", "<vlan><tag id='100'/><tag id='20'/></vlan>"),
            "ovs0.trunk-20+100",
            "trunk of NIC 1 (20, 100)",
        ),
        (
            libvirt("bridge='b'", "<vlan><tag id='1'/><tag id='2' nativeMode='untagged'/></vlan>"),
            "b.2.trunk-1+2",
            "trunk",
        ),
        (libvirt("dev='eno1.7' mode='bridge'"), "eno1.7", ""),
        (libvirt("dev='eno1' mode='private'"), "eno1", "source/mode=private"),
        (proxmox("bridge=vmbr0,tag=5,trunks=30-39;7"), "vmbr0.5.trunk-7+30-39", "trunk of net0"),
        (proxmox("bridge=shop"), "shop.30", ""),
        (proxmox("bridge=shop,tag=8"), "shop.30.8", ""),
        (proxmox("bridge=far"), "far", "isolation"),
        (distributed(10), "dvportgroup-10", ""),
        (esxi('opaqueNetwork.id = "a1"', 'opaqueNetwork.type = "nsx.LogicalSwitch"'), "a1", ""),
        (standard("Pay, roll"), "Pay, roll.40", ""),
        (standard("All"), "All.trunk-all", "trunk of ethernet0 (all)"),
        (standard("gone"), "gone", "does not describe"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_network_is_named_with_its_port_group_and_vlans(vm, name, lost):
    assert Segments([vm]).names_of(vm) == [name]
    losses = real_losses(vm, vm.foreign.omitted, (), vm.foreign.nics)
    assert [lost in line for line in losses] == [True] * bool(lost), losses


def outcome(wave, mapped, here=None, others=()):
    """Return the network of each VM's NIC: "unmapped", or "refused" if it would join another."""
    mappings = [NetworkMapping(source=source, network=to) for source, to in mapped.items()]
    chosen = [
        (vm, choose_networks(vm.foreign.nics, mappings, "default", here or {})[0]) for vm in wave
    ]
    refused = [vm for vm, _ in Segments([*wave, *others]).unasked_joins(chosen, mappings)]
    return " ".join(
        "refused" if vm in refused else next(iter(networks.values()), "unmapped")
        for vm, networks in chosen
    )


SALES, PAYROLL = libvirt("network='office'"), libvirt("network='office' portgroup='payroll'")
TRUNK = libvirt("bridge='br0'", "<vlan><tag id='40'/><tag id='41'/></vlan>")
UNNAMED = [esxi('virtualDev = "e1000"'), esxi('virtualDev = "e1000e"')]
LONG = [proxmox(f"bridge={'x' * 250}{end}") for end in "ab"]
ALIKE = [
    [libvirt("bridge='br0.40'"), libvirt("bridge='br0'", VLAN)],
    [libvirt("bridge='br1'"), libvirt("network='br1'")],
    [standard("a b"), standard("a  b")],
    LONG,
]


@pytest.mark.parametrize(
    ("wave", "mapped", "here", "expected"),
    [
        ([SALES, PAYROLL], {}, {"office": 0}, "unmapped unmapped"),
        ([SALES, PAYROLL], {}, {"office": 10}, "office unmapped"),
        ([SALES, PAYROLL], {"office": "lan"}, {}, "lan unmapped"),
        ([SALES, PAYROLL], {"office.10": "lan", "office/payroll": "lan"}, {}, "lan lan"),
        ([TRUNK], {"br0": "lan", "br0.40": "lan"}, {"br0.40": 40}, "unmapped"),
        ([standard("prod")], {}, {"prod": 60}, "unmapped"),
        ([standard("Pay, roll")], {"pay, roll": "lan"}, {}, "lan"),
        ([distributed(1)], {"ethernet0": "lan"}, {}, "lan"),
        ([distributed(1), distributed(2)], {"ethernet0": "lan"}, {}, "refused refused"),
        ([distributed(1), distributed(2)], {"ethernet0": "user"}, {}, "user user"),
        (UNNAMED, {"ethernet0": "lan"}, {}, "refused refused"),
        (UNNAMED, {}, {"ethernet0": 0}, "unmapped unmapped"),
        ([standard("LAN"), standard("lan")], {}, {"lan": 0}, "refused refused"),
        ([standard("LAN"), standard("lan")], {"lan": "a"}, {}, "refused refused"),
        ([standard("LAN"), standard("lan")], {"lan": "a", "LAN": "b"}, {}, "b a"),
        ([proxmox("bridge=a"), proxmox("bridge=b")], {"a": "b"}, {"b": 0}, "b refused"),
        ([libvirt("bridge='br0'"), libvirt("network='br0'")], {"br0": "lan"}, {}, "lan lan"),
    ],
)
def test_two_segments_join_only_if_each_is_mapped(wave, mapped, here, expected):
    assert outcome(wave, mapped, here) == expected


def test_a_network_of_a_later_wave_is_kept_apart_too():
    wave, later = [standard("LAN")], [standard("lan")]
    assert outcome(wave, {}, {"lan": 0}) == "lan"
    assert outcome(wave, {}, {"lan": 0}, later) == "refused"
    assert outcome(wave, {"lan": "a"}, {}, later) == "refused"
    assert outcome(wave, {"LAN": "a"}, {}, later) == "a"
    assert outcome(wave, {"prod": "lan"}, {"lan": 0}, [standard("prod")]) == "refused"


@pytest.mark.parametrize("wave", ALIKE)
def test_segments_whose_names_are_alike_get_names_that_tell_them_apart(wave):
    [first], [second] = map(Segments(wave).names_of, wave)
    assert outcome(wave, {first.partition("#")[0]: "lan"}) == "refused refused"
    assert outcome(wave, {first: "a", second: "b"}) == "a b"


def test_an_unreadable_tag_does_not_pass_for_none():
    with pytest.raises(VmInvalidError, match="VLAN tag '4O'"):
        proxmox("bridge=vmbr0,tag=4O")


@pytest.mark.parametrize("name", ["br0", "Pay, roll", "a=b", "vlan=10,prod", "a=b ,c=d,e", "a\\,b"])
def test_the_suggested_option_maps_a_name_with_commas(name):
    _, value = shlex.split(mapping_option(name, "lan"))
    assert split_pairs(f"{value}, br1=none") == [f"{name}=lan", " br1=none"]
