"""Reads a VM's CPU shares and NUMA settings. Bindings name the former host's CPUs and nodes."""

from __future__ import annotations

import re
from typing import Final

from novacron.vm.foreign.elements import Element
from novacron.vm.foreign.model import ForeignVm
from novacron.vm.settings import DEFAULT_CPU_SHARES, MAX_CPU_SHARES

_BINDING: Final = "the binding to NUMA nodes of the former host: a node is chosen at each start"
_PINNING: Final = "the pinning to CPUs of the former host"
_LAYOUT: Final = "the guest's NUMA nodes: it sees one"
_VMWARE_LEVELS: Final = {"low": 50, "normal": DEFAULT_CPU_SHARES, "high": 200}
_VMWARE_SHARES_PER_VCPU: Final = 1000  # at the level normal


def of_libvirt(vm: ForeignVm, domain: Element) -> ForeignVm:
    for path in ("vcpu/@cpuset", "cputune/vcpupin", "cputune/emulatorpin", "cputune/iothreadpin"):
        for one in domain.look(path):
            one.lose(_PINNING)
    domain.one("cpu/numa").lose(_LAYOUT)
    is_spread = False
    for one in (*domain.look("numatune/memory"), *domain.look("numatune/memnode")):
        is_spread |= one.text("@mode").lower() == "interleave"
        one.text("@placement")
        if one.peek("@mode") == "interleave":
            one.lose("the interleaving of memory across NUMA nodes: the VM prefers none")
        elif one.look("@nodeset"):
            one.lose(_BINDING)
    shares = _weight(domain.one("cputune/shares"))
    return vm._replace(cpu_shares=shares, numa="off" if is_spread else "auto")


def of_proxmox(vm: ForeignVm, config: Element) -> ForeignVm:
    config.one("affinity").lose(_PINNING)
    if config.peek("numa") == "1":
        config.one("numa").lose(_LAYOUT)
    for key in [key for key in config.children if re.fullmatch("numa[0-9]+", key)]:
        config.one(key).lose(_BINDING if "hostnodes=" in config.peek(key) else _LAYOUT)
    return vm._replace(cpu_shares=_weight(config.one("cpuunits")))


def of_vmware(vm: ForeignVm, settings: Element, weight: Element | None = None) -> ForeignVm:
    """*weight* is that of an OVF's vCPUs, which counts unless the *settings* have shares."""
    settings.one("numa/nodeAffinity").lose(_BINDING)
    if settings.peek("sched/cpu/affinity") not in ("", "all"):
        settings.one("sched/cpu/affinity").lose(_PINNING)
    given = settings.one("sched/cpu/shares") or weight or Element("")
    if (text := given.text().strip().lower()) in _VMWARE_LEVELS:
        return vm._replace(cpu_shares=_VMWARE_LEVELS[text])
    normal = _VMWARE_SHARES_PER_VCPU * max(1, vm.cpus)
    return vm._replace(cpu_shares=_weight(given, DEFAULT_CPU_SHARES / normal))


def of_ovf(vm: ForeignVm, settings: Element, weight: Element, *, is_vmware: bool) -> ForeignVm:
    """OVF gives the *weight* of the vCPUs no unit."""
    if not is_vmware and weight.value.strip("0 "):
        weight.lose("the weight of the vCPUs: set it with --cpu-shares")
    return of_vmware(vm, settings, weight if is_vmware else None)


def _weight(element: Element, factor: float = 1.0) -> int:
    """Under cgroup v2, libvirt and Proxmox give the kernel their number as it is."""
    if not re.fullmatch("[0-9]{0,9}", text := element.text().strip()):
        element.reject()
        return DEFAULT_CPU_SHARES
    if not int(text or 0):
        return DEFAULT_CPU_SHARES
    if (shares := max(1, round(int(text) * factor))) > MAX_CPU_SHARES:
        element.note(f"the CPU shares above {MAX_CPU_SHARES}")
    return min(shares, MAX_CPU_SHARES)
