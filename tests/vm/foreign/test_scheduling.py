"""The CPU shares and NUMA settings of other hypervisors are kept, or listed as lost."""

import pytest

from novacron.vm.foreign.descriptor import read_descriptor
from tests.vm.foreign.samples import descriptor


def libvirt(xml):
    return descriptor("libvirt.xml").replace("</domain>", f"{xml}</domain>"), "libvirt.xml"


def proxmox(line):
    return f"{line}\n" + descriptor("proxmox.conf").replace("numa: 0\n", ""), "proxmox.conf"


def vmx(line):
    return f"{descriptor('workstation.vmx')}\n{line}\n", "workstation.vmx"


def ovf(name, weight):
    kind = "<rasd:ResourceType>3</rasd:ResourceType>"
    return descriptor(name).replace(kind, f"{kind}<rasd:Weight>{weight}</rasd:Weight>"), name


VMX_CPUS = read_descriptor(descriptor("workstation.vmx")).cpus
OVF_CPUS = read_descriptor(descriptor("vsphere.ovf")).cpus


@pytest.mark.parametrize(
    ("source", "shares", "numa", "lost"),
    [
        (libvirt("<cputune><shares>512</shares></cputune>"), 512, "auto", ""),
        (libvirt("<cputune><shares>262144</shares></cputune>"), 10000, "auto", "above 10000"),
        (libvirt("<cputune><shares>many</shares></cputune>"), 100, "auto", "unknown value"),
        (libvirt("<cputune><quota>5000</quota></cputune>"), 100, "auto", "cputune"),
        (libvirt("<cputune><vcpupin vcpu='0' cpuset='1'/></cputune>"), 100, "auto", "pinning"),
        (libvirt("<numatune><memory mode='strict' placement='auto'/></numatune>"), 100, "auto", ""),
        (
            libvirt("<numatune><memory mode='strict' nodeset='1'/></numatune>"),
            100,
            "auto",
            "binding",
        ),
        (
            libvirt("<numatune><memory mode='interleave' nodeset='0-1'/></numatune>"),
            100,
            "off",
            "interleaving",
        ),
        (proxmox("cpuunits: 50"), 50, "auto", ""),
        (proxmox("affinity: 0-3"), 100, "auto", "pinning"),
        (proxmox("numa: 1"), 100, "auto", "guest's NUMA nodes"),
        (proxmox("numa0: cpus=0,hostnodes=1,memory=512,policy=bind"), 100, "auto", "binding"),
        (vmx('sched.cpu.shares = "high"'), 200, "auto", ""),
        (vmx(f'sched.cpu.shares = "{250 * VMX_CPUS}"'), 25, "auto", ""),
        (vmx('sched.cpu.affinity = "0,1"'), 100, "auto", "pinning"),
        (vmx('numa.nodeAffinity = "0"'), 100, "auto", "binding"),
        (vmx('numa.vcpu.maxPerVirtualNode = "4"'), 100, "auto", "numa.vcpu"),
        (ovf("vsphere.ovf", 2000 * OVF_CPUS), 200, "auto", ""),
        (ovf("virtualbox.ovf", 200), 100, "auto", "weight of the vCPUs"),
    ],
    ids=lambda value: value[1] if isinstance(value, tuple) else None,
)
def test_a_setting_is_kept_or_listed(source, shares, numa, lost):
    text, sample = source
    vm = read_descriptor(text)
    added = {*vm.omitted} - {*read_descriptor(descriptor(sample)).omitted}
    assert (vm.cpu_shares, vm.numa) == (shares, numa)
    assert any(lost in note for note in added) if lost else not added
