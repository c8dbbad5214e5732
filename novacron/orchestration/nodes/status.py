"""The status of a host, which other nodes use to place and find VMs."""

from __future__ import annotations

import heapq
import math
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from novacron.component import JsonObject
from novacron.placement.memory_use import MemoryUse
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.qemu.address_space import host_bits
from novacron.vm.versions import FIRST_SPEC_VERSION

MAX_REPORTED_VM_LOADS: Final = 16
"""A fail-over places a lost host's VMs by these. It assumes a load for the others."""


class PoolSpace(Record):
    name: str
    shared: bool
    """Whether all nodes mount it."""
    size_bytes: int
    free_bytes: int


class HeldImage(Record):
    """An image that other nodes may fetch."""

    id: str
    """Valid only on that node."""
    name: str
    kind: str
    sha256: str
    file_bytes: int


class ReportedLoad(Record):
    """A host's predicted CPU load (see :class:`novacron.placement.load.Load`), and its memory."""

    usable_cpus: float
    cpus: float
    deviation: float
    seconds: float
    pressure: float | None = None
    """The share of the last interval in which tasks waited for a CPU; None without PSI."""
    memory: MemoryUse | None = None
    """None if it cannot be read. Release 290191266 neither sends nor reads it."""

    @property
    def coarse(self) -> tuple[object, ...]:
        """The load in steps that are coarse enough to stay the same on a steady host."""
        memory = self.memory and (self.memory.coarse_available_bytes, self.memory.needed_bytes)
        return int(10 * self.cpus / self.usable_cpus), memory

    def to_wire(self) -> JsonObject:
        return self._asdict() | {"memory": self.memory and self.memory._asdict()}

    @classmethod
    def from_wire(cls, fields: Mapping[str, Any]) -> ReportedLoad:
        """Raises TypeError. Invalid figures of memory are unknown, and leave those of the CPUs."""
        memory = None
        with suppress(KeyError, TypeError):
            use = MemoryUse._read(fields["memory"])
            amounts = use.size_bytes, use.available_bytes, use.needed_bytes, use.stalled or 0
            if all(0 <= amount < math.inf for amount in amounts) and use.size_bytes >= 1:
                memory = use if use.available_bytes <= use.size_bytes else None
        return cls._read({**fields, "memory": memory})


class HostStatus(Record):
    """The status of one host. Fields that another release omits take their defaults."""

    id: str
    name: str
    version: str
    cordoned: bool = False
    reason: str = ""
    until: float | None = None
    """When the cordon expires, in seconds since the epoch."""
    memory_bytes: int = 0
    memory_limit_bytes: int = 0
    """The limit for all running VMs and one more together."""
    memory_start_limit_bytes: int = 0
    """Read :attr:`start_limit_bytes`. Release 290191266 reports neither this nor the reserve."""
    memory_reserved_bytes: int | None = None
    memory_reserved_per_vm_bytes: int = 0
    memory_committed_bytes: int = 0
    cpus: int = 0
    cpus_limit: int = 0
    cpus_committed: int = 0
    pools: Sequence[PoolSpace] = ()
    architecture: str = ""
    cpu_model: str = ""
    cpu_features: Sequence[str] = ()
    """As the kernel names them."""
    accelerator: str = ""
    """kvm or tcg; empty until the node has probed its QEMU."""
    network_bps: int = 0
    """Bits per second of the fastest link; 0 if unknown, as on most virtual hosts."""
    labels: Mapping[str, str] = {}
    mode: str = ""
    images: Sequence[HeldImage] = ()
    sees: Mapping[str, float | None] = {}
    """Round-trip seconds to each node with a session, by id; None if not measured."""
    kvm_features: Sequence[str] = ()
    """The CPU features that KVM can give a guest, as QEMU names them; empty: not known."""
    cpu_vendor: str = ""
    """As CPUID names it; empty without :attr:`kvm_features`, and from release 290191266."""
    machine_types: Sequence[str] = ()
    """The machine types of the host's QEMU; empty if unknown."""
    has_qemu: bool = True
    """If false, the host runs no VMs and does not constrain their hardware."""
    packages: Sequence[str] = ()
    """Those installed for optional hardware: swtpm, and ovmf with Secure Boot."""
    spec_version: int = FIRST_SPEC_VERSION
    reserves_names: bool = False
    """Whether its VMs are in the collection ``vm-names``."""
    networks: Sequence[str] = ()
    """The guest networks to which it can attach a NIC."""
    pci_free: Mapping[str, int] = {}
    """For each name in ``vm.pci_devices``, the usable devices that no VM has."""
    load: ReportedLoad | None = None
    """None if the node has no recent measurement."""
    vm_loads: Mapping[VmId, Sequence[float]] = {}
    """The fields of each running VM's predicted load, by id. Other nodes get only the busiest."""
    vm_resident_bytes: Mapping[VmId, int] = {}
    """The host memory that each running VM really has, by id. Other nodes do not get it."""
    bridges: Sequence[str] | None = None
    """Those that VMs may use, and that exist. None from release 290191266."""
    address_bits: int = 0
    """The physical address width of the CPU; 0 if unknown."""
    faults: Mapping[str, Sequence[str]] = {}
    """See :attr:`novacron.placement.hosts.Host.faults`."""
    detours: Sequence[str] = ()
    """The ids of the nodes to which only one of two networks is left."""

    @property
    def start_limit_bytes(self) -> int:
        """The limit for a start, a fail-over or a drain, which may use the host's reserve."""
        return max(self.memory_start_limit_bytes, self.memory_limit_bytes)

    @property
    def is_probed(self) -> bool:
        """Whether the host knows what its QEMU offers, which it finds out after its boot."""
        return not self.has_qemu or self.accelerator == "tcg" or bool(self.kvm_features)

    def to_wire(self) -> JsonObject:
        fields = self._asdict()
        for name in ("faults", "detours"):  # Empty in nearly every report.
            if not fields[name]:
                del fields[name]
        return fields | {
            "pools": [pool._asdict() for pool in self.pools],
            "images": [image._asdict() for image in self.images],
            "load": self.load and self.load.to_wire(),
            "vm_resident_bytes": {},
            "vm_loads": {
                id: [round(amount, 3) for amount in self.vm_loads[id]]
                for id in heapq.nlargest(
                    MAX_REPORTED_VM_LOADS, self.vm_loads, key=lambda id: self.vm_loads[id][0]
                )
            },
        }


def _read_loads(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Parse the loads of a host report. Unless all are valid they are unknown, which bars no host."""
    with suppress(AttributeError, KeyError, TypeError, ValueError):
        load = ReportedLoad.from_wire(fields["load"])
        vms = {id: (one[0], one[1], one[2]) for id, one in fields["vm_loads"].items() if one[2:]}
        amounts = (*load[:4], load.pressure or 0, *(each for one in vms.values() for each in one))
        if load.usable_cpus > 0 and all(0 <= amount < math.inf for amount in amounts):
            return {"load": load, "vm_loads": vms}
    return {"load": None, "vm_loads": {}}


def read_host(fields: Mapping[str, Any]) -> HostStatus:
    """Parse a peer's host status. Raises TypeError, ValueError or KeyError if it is invalid."""
    pools = [PoolSpace._read(pool) for pool in fields["pools"]]
    images = [HeldImage._read(image) for image in fields.get("images", ())]
    host = HostStatus._read({**fields, "pools": pools, "images": images, **_read_loads(fields)})
    for field, default in HostStatus._defaults.items():
        expected = (list, tuple) if isinstance(default, tuple) else type(default)
        if default is not None and not isinstance(getattr(host, field), expected):
            raise ValueError(f"{field} is not of type {type(default).__name__}")
    for names in (host.bridges or (), host.detours, *host.faults.values()):
        if not (isinstance(names, list | tuple) and all(isinstance(one, str) for one in names)):
            raise ValueError(f"{names!r} is not a list of names")
    return host


class CpuInfo(Record):
    architecture: str
    model: str
    features: Sequence[str]
    address_bits: int = 0


def parse_cpuinfo(cpuinfo: str) -> CpuInfo:
    """Parse the first CPU in ``/proc/cpuinfo``; all CPUs of a host are alike."""
    found: dict[str, str] = {}
    for line in cpuinfo.splitlines():
        name, colon, value = line.partition(":")
        if colon:
            found.setdefault(name.strip().lower(), value.strip())
    features = found.get("flags") or found.get("features") or ""
    model = found.get("model name", "")
    return CpuInfo(os.uname().machine, model, sorted(features.split()), host_bits(cpuinfo))
