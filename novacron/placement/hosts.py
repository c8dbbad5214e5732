"""The inputs of a placement: hosts and the needs of VMs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Set
from math import inf

from novacron.placement.load import Load, assumed_load
from novacron.placement.memory_use import MemoryUse
from novacron.record import Record

CPUS = "cpus"
MEMORY = "memory_bytes"
NETWORK = "network_bps"
PCI = "pci:"  # followed by the name of the devices
HOST = "host"
"""Used by every VM that runs; see :attr:`Host.faults`."""
QUORUM = "quorum"
"""Used by a VM with fail-over, which runs only under its node's lease."""


def disk(pool: str) -> str:
    """Return the resource name for free space in *pool*."""
    return f"disk:{pool}"


def bridge(name: str) -> str:
    """Return the name under which a VM uses a host's bridge."""
    return f"bridge:{name}"


def network(name: str) -> str:
    """Return the name under which a VM uses a guest network."""
    return f"network:{name}"


def pci_amounts(names: Iterable[str], *, runs: bool = True) -> dict[str, float]:
    """Return a VM's PCI devices as resources. For a stopped VM a host needs only their names."""
    return {PCI + name: count * runs for name, count in Counter(names).items()}


class Host(Record):
    """A node as it is before the decision."""

    id: str
    name: str
    cpus: float
    memory_bytes: float
    """Memory available to VMs without overcommit."""
    free: Mapping[str, float]
    """Available CPUs, memory, bandwidth and pool space, less the reserve. Omitted means none."""
    used_cpus: float = 0.0
    """The vCPUs of its running VMs, however busy they are."""
    used_memory: float = 0.0
    barred: str = ""  # why the host accepts no VMs; empty if it does
    features: Set[str] = frozenset()  # of the CPU
    labels: Mapping[str, str] = {}
    data: Set[str] = frozenset()
    """Keys of the data available there; see :attr:`Need.data`."""
    vms: Mapping[str, Set[str]] = {}
    """The anti-affinity names of each VM on the host, by VM name."""
    links: Mapping[str, float] = {}  # round-trip seconds to other hosts, by id
    link_bps: float = inf  # bits per second
    spec_version: int = 1  # the newest VM spec version that the node supports
    networks: Set[str] = frozenset()  # the guest networks to which it can attach a NIC
    packages: Set[str] = frozenset()  # installed for optional hardware, such as swtpm
    load: Load | None = None
    """The predicted load of its VMs and of all else on it; None if the node reports none."""
    usable_cpus: float = 0.0
    """The CPUs that carry this load, if not :attr:`cpus`, as under a cgroup's limit."""
    pressure: float | None = None
    """The share of time in which tasks waited for a CPU. It only explains: the load includes it."""
    memory_use: MemoryUse | None = None
    """Its measured memory; None if the node reports none."""
    has_qemu: bool = True
    bridges: Set[str] | None = None  # those that VMs may use; None if unknown
    address_bits: int = 0  # the physical address width that limits its guests; 0 if none is known
    faults: Mapping[str, Collection[str]] = {}
    """By the description of each fault, what it breaks: :data:`HOST`, :data:`QUORUM`, or a
    :func:`disk`, :func:`bridge` or :func:`network`."""
    detours: Set[str] = frozenset()
    """The ids of the hosts to which one of two networks is left, so that data joins the heartbeats."""
    reserve_bytes: float = 0.0
    """The memory beyond :attr:`free` that a VM with :attr:`Need.uses_reserve` may take."""
    per_vm_bytes: float = 0.0
    """What each further running VM moves from the free memory to that reserve."""

    def with_reserve_free(self) -> Host:
        """Return the host as it is for VMs that may all use its reserve."""
        free = {**self.free, MEMORY: self.free[MEMORY] + self.reserve_bytes}
        return self._replace(free=free, reserve_bytes=0.0, per_vm_bytes=0.0)

    def with_more_vms(self, vms: int, cpus: float, memory_bytes: float) -> Host:
        """Return the host with so many more running VMs of this total size; all may be negative."""
        qemu_bytes = vms * self.per_vm_bytes
        free = {CPUS: self.free[CPUS] - cpus, MEMORY: self.free[MEMORY] - memory_bytes - qemu_bytes}
        return self._replace(
            memory_use=self.memory_use and self.memory_use.with_more(memory_bytes),
            free={**self.free, **free},
            used_cpus=self.used_cpus + cpus,
            used_memory=self.used_memory + memory_bytes,
            reserve_bytes=self.reserve_bytes + qemu_bytes,
        )


class Demands(Record):
    """Constraints on a host that do not depend on its load. Equal ones are evaluated once."""

    on: str = ""  # id or name of the only eligible host
    features: frozenset[str] = frozenset()
    labels: frozenset[tuple[str, str]] = frozenset()
    spec_version: int = 1
    networks: frozenset[str] = frozenset()
    packages: frozenset[str] = frozenset()
    bridges: frozenset[str] = frozenset()
    address_bits: int = 0
    working: frozenset[str] = frozenset()
    """What none of :attr:`Host.faults` may break."""
    unreached: frozenset[str] = frozenset()
    """The ids of the hosts to which the VM's present host has no path."""


ANYWHERE = Demands()


class Need(Record):
    """The resources and constraints of a VM to place."""

    name: str
    amounts: Mapping[str, float]
    """Amounts of the resources in :attr:`Host.free`: at least CPUs and memory."""
    demands: Demands = ANYWHERE
    near: Set[str] = frozenset()
    """Affinity: names of the VMs that it communicates with."""
    away: Set[str] = frozenset()
    """Anti-affinity: names of the VMs that must not share its host."""
    apart: bool = True  # whether to enforce anti-affinity
    data: Mapping[str, int] = {}
    """Bytes to fetch for each required image and disk that a host lacks, by key."""
    life: tuple[int, float] | None = None
    """VM class (see :mod:`novacron.placement.lifetimes`) and age in seconds; None to ignore."""
    load: Load | None = None
    """Its predicted load; None without a history, as for a new VM."""
    uses_reserve: bool = False
    """Whether it may take what a host keeps back, as in a fail-over or a drain."""
    spares_reserve: bool = False
    """Whether a host on which it would do so ranks last, as in a drain."""
    tolerated: Set[str] = frozenset()
    """What it uses, but where a fault only ranks a host last; see :meth:`tolerating`."""
    resident_bytes: float | None = None
    """The host memory that it really has; None if that is not measured."""
    cpu_flags: frozenset[str] = frozenset()
    """Those of the default CPU. Unless they are demanded, a host that lacks some only ranks last."""
    slow_links: Set[str] = frozenset()
    """The ids of the hosts to which its migration would take far longer than to others."""

    @property
    def expected_resident_bytes(self) -> float:
        """The memory that it takes of a host: all that it was given, unless it is measured."""
        return self.amounts[MEMORY] if self.resident_bytes is None else self.resident_bytes

    def tolerating(self, broken: Iterable[str] | None = None) -> Need:
        """Return the need of a VM that may go where *broken*, or else anything, does not work.

        That is for a VM that is no worse off there: it does not run, or lacks the same now.
        """
        working = self.demands.working
        tolerated = working if broken is None else working.intersection(broken)
        if not tolerated:
            return self
        demands = self.demands._replace(working=working - tolerated)
        return self._replace(demands=demands, tolerated=tolerated.union(self.tolerated))

    def while_stopped(self) -> Need:
        """Return the need of the same VM if it is only stored."""
        return self._replace(amounts=dict.fromkeys(self.amounts, 0), life=None).tolerating()

    @property
    def expected_load(self) -> Load:
        """The load that it adds to a host: none if it is stopped, an assumed one if unknown."""
        vcpus = self.amounts.get(CPUS, 0)
        return self.load if self.load is not None and vcpus else assumed_load(vcpus)
