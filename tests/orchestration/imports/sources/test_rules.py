"""Which network a NIC gets, and which losses of a descriptor an import from a source avoids."""

import pytest

from novacron.orchestration.imports.sources.losses import real_losses
from novacron.orchestration.imports.sources.networks import choose_networks
from novacron.orchestration.imports.sources.requests import NetworkMapping
from novacron.vm.foreign.descriptor import LOST_TPM_STATE, read_descriptor
from novacron.vm.sources.model import SourceVm, Startup

PROXMOX = """name: wiki
memory: 512
bios: ovmf
onboot: 1
tags: web;Old One
protection: 1
tpmstate0: local:vm-100-disk-2,version=v2.0
virtio0: local:vm-100-disk-0,size=1G
net0: virtio=BC:24:11:00:00:01,bridge=vmbr0
net1: virtio=BC:24:11:00:00:02,bridge=vmbr0,tag=40,rate=10
"""
LIBVIRT = """<domain><name>wiki</name><memory>65536</memory><devices>
<disk device='disk'><source file='/a.img'/><target dev='vda' bus='virtio'/></disk>
<interface type='bridge'><source bridge='br0'/><vlan><tag id='40'/></vlan></interface>
</devices></domain>"""


@pytest.mark.parametrize(
    ("mapped", "existing", "chosen", "unmapped"),
    [
        ({"vmbr0": "lan"}, (), {"net0": "lan"}, ["net1"]),
        ({"VMBR0": "lan", "vmbr0.40": "dmz"}, (), {"net0": "lan", "net1": "dmz"}, []),
        ({"net0": None, "vmbr0": "lan", "net1": "dmz"}, (), {"net1": "dmz"}, []),
        ({}, ("team_vmbr0", "vmbr0.40"), {"net0": "team_vmbr0"}, ["net1"]),
    ],
)
def test_a_nic_gets_only_a_network_that_is_meant_for_it(mapped, existing, chosen, unmapped):
    mappings = [NetworkMapping(source=source, network=to) for source, to in mapped.items()]
    found, left = choose_networks(
        read_descriptor(PROXMOX).nics, mappings, "team", dict.fromkeys(existing, 0)
    )
    assert {nic.label: network for nic, network in found.items()} == chosen
    assert [nic.label for nic in left] == unmapped


def losses(text, kept, tags=()):
    foreign = read_descriptor(text)
    vm = SourceVm("100", "wiki", "stopped", foreign, Startup(), tags)
    return real_losses(vm, foreign.omitted, kept, foreign.nics)


def test_only_what_is_lost_is_listed():
    assert sorted(losses(PROXMOX, {"uefi"}, ("web", "Old One"))) == sorted(
        [LOST_TPM_STATE, "rate=10 of net1", "setting protection", "tag Old One"]
    )
    assert read_descriptor(LIBVIRT).omitted
    assert losses(LIBVIRT, ()) == []
