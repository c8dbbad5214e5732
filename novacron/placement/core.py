"""Chooses a host for a VM, among thousands if necessary.

Hard constraints exclude hosts, and :data:`TERMS` rank the rest: each term only breaks ties of the
earlier ones, and host order breaks the last tie. So the deciding term can always be named. This is
the only ranking: the planner and all other callers narrow the hosts down, and ask it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence

import numpy

from novacron.placement.host_loads import Column as Column
from novacron.placement.host_loads import HostLoads
from novacron.placement.host_memory import HostMemory
from novacron.placement.hosts import CPUS, MEMORY, Demands, Host, Need
from novacron.placement.lifetimes import HostEmptyForecast
from novacron.placement.rules import faults_breaking, find_shortage, why_unfit
from novacron.record import Record

Term = Callable[["Fleet", Need], Column | None]
"""Returns each host's non-negative cost for a VM, or None if the term does not apply."""

ORDER = "order"  # the reason given when all terms are equal
ONLY = "room"  # the reason given when no other host fits
FULLNESS_GROUPS = 5
"""Hosts are grouped by utilisation, and the first fit in the fullest group wins. That needs fewer
hosts than first-fit or best-fit alone; see ``python -m bench place``."""
FULLNESS_STEPS = 100
"""Resolution for comparing overfull hosts, so that negligible differences decide nothing."""
BUSY = 0.8
"""The peak load up to which a host is filled: below the balancer's limit, so that VMs can stay."""
LOAD_STEP = 0.2
"""Loads count in steps this wide, so that nodes agree although their reports differ in age."""
EPSILON = 1e-6
EXCHANGE_BITS = 8e6
"""Assumed size of one exchange between related VMs: bandwidth may matter more than latency."""
UNKNOWN_RTT_SECONDS = 1e6


class Candidate(Record):
    """A host that can run the VM."""

    host: Host
    costs: dict[str, float]  # by term; lower is better
    share: float
    """Utilisation with the VM; see :meth:`Fleet.share`."""
    load: float | None = None
    """The predicted CPU load with the VM, as a share; None if the host reports none."""
    memory_used: float | None = None
    """The share of its memory that would really be in use; None if the host reports none."""


class PlacementDecision(Record):
    """The ranked hosts for a VM, and why the others are excluded."""

    candidates: Sequence[Candidate]  # best first; empty if no host fits
    excluded: dict[str, str]  # the reason for each excluded host, by id

    @property
    def best_host(self) -> Host | None:
        return self.candidates[0].host if self.candidates else None

    @property
    def decided_by(self) -> str:
        """The term that ranks the best host above the next, or :data:`ORDER` or :data:`ONLY`."""
        if len(self.candidates) < 2:
            return ONLY
        best, second = self.candidates[:2]
        better = (name for name, cost in best.costs.items() if cost < second.costs[name])
        return next(better, ORDER)


class Fleet:
    """Hosts in fill order, and their free capacity as VMs are added and removed.

    Args:
      full: Utilisation to which a host is filled before the next; 0 spreads VMs evenly.
      terms: Cost terms by name, in order of priority.
    """

    def __init__(
        self, hosts: Iterable[Host], *, full: float = 1.0, terms: dict[str, Term] | None = None
    ) -> None:
        self.hosts = list(hosts)
        self.full = full
        self.outlook: HostEmptyForecast | None = None
        """Updated by :meth:`add_vm`. Replace it after time has passed or VMs have left."""
        self._terms = TERMS if terms is None else terms
        names = {name for host in self.hosts for name in host.free}
        self.free = {
            name: self._per_host_array(host.free.get(name, -1.0) for host in self.hosts)
            for name in names
        }
        self._steps_per_unit = {
            CPUS: self._per_host_array(
                FULLNESS_STEPS / max(host.cpus, 1e-9) for host in self.hosts
            ),
            MEMORY: self._per_host_array(
                FULLNESS_STEPS / max(host.memory_bytes, 1e-9) for host in self.hosts
            ),
        }
        self.used = {
            CPUS: self._per_host_array(host.used_cpus for host in self.hosts),
            MEMORY: self._per_host_array(host.used_memory for host in self.hosts),
        }
        self._reserve_bytes = self._per_host_array(host.reserve_bytes for host in self.hosts)
        self.loads = HostLoads(self.hosts)
        self._has_faults = any(host.faults for host in self.hosts)
        self.real_memory = HostMemory(self.hosts)
        self._memory_ranks = self.real_memory.any_measured or any(
            host.free.get(MEMORY, 0) + host.reserve_bytes + host.used_memory > host.memory_bytes
            for host in self.hosts
        )
        self._fit: dict[Demands, Column] = {}
        self._lacking_flags: dict[frozenset[str], Column | None] = {}
        self._hosts_by_vm: dict[str, set[int]] = defaultdict(set)
        self._avoided_by: dict[str, set[tuple[int, str]]] = defaultdict(set)
        """By VM name: the host and name of each VM with an anti-affinity rule against it."""
        for index, host in enumerate(self.hosts):
            for name, away in host.vms.items():
                self._record_affinity_rules(name, away, index)

    def _per_host_array(self, values: Iterable[float]) -> Column:
        """Build a numpy array with one value per host."""
        return numpy.fromiter(values, float, len(self.hosts))

    def choose(self, need: Need, among: Column | None = None) -> int | None:
        """Return the index of the best host for a VM, of the mask *among*; None if none fits."""
        left = self.fitting_hosts(need)
        if among is not None:
            left = left & among
        if not len(left) or not left[left.argmax()]:
            return None
        if self._has_lifetime_prediction(need):
            # Fullness takes half of the time, and changes nothing if the best host is not too full.
            terms = (term for term in self._terms.values() if term is not Fleet.fullness)
            best = self._cheapest_host(need, left, terms)
            if all(
                (self.used[name][best] + need.amounts[name]) * part[best]
                <= self.full * FULLNESS_STEPS + EPSILON
                for name, part in self._steps_per_unit.items()
            ):
                return best
        return self._cheapest_host(need, left, self._terms.values())

    def _cheapest_host(self, need: Need, left: Column, terms: Iterable[Term]) -> int:
        """Return the index of the host among *left* with the lowest placement costs."""
        for term in terms:
            costs = term(self, need)
            if costs is not None:
                # If the first host costs nothing, no other can be better.
                least = costs[left.argmax()] and costs[left].min()
                left = left & (costs == least)
        return int(left.argmax())

    def decide(self, need: Need) -> PlacementDecision:
        """Rank the hosts for a VM, and give the reason for each excluded host."""
        fitting, costs, shares = self.fitting_hosts(need), self._costs(need), self._shares(need)
        loads = self.loads.shares(need.expected_load.cpus)
        return PlacementDecision(
            [
                Candidate(
                    self.hosts[index],
                    {name: float(column[index]) for name, column in costs.items()},
                    float(shares[index]) / FULLNESS_STEPS,
                    float(loads[index]) if self.loads.measured[index] else None,
                    self.real_memory.share(index, need.expected_resident_bytes),
                )
                for index in _best_first(fitting, costs)
            ],
            {
                host.id: self.exclusion_reason(index, need)
                for index, host in enumerate(self.hosts)
                if not fitting[index]
            },
        )

    def rank(self, need: Need) -> list[int]:
        """Return the indexes of the hosts that fit a VM, best first, without :meth:`decide`'s reasons."""
        return _best_first(self.fitting_hosts(need), self._costs(need))

    def _costs(self, need: Need) -> dict[str, Column]:
        judged = {name: term(self, need) for name, term in self._terms.items()}
        return {name: column for name, column in judged.items() if column is not None}

    def suitable_hosts(self, demands: Demands) -> Column:
        """Return a mask of the hosts that meet *demands*, however full they are."""
        suitable = self._fit.get(demands)
        if suitable is None:
            suitable = numpy.array([not why_unfit(host, demands) for host in self.hosts], bool)
            self._fit[demands] = suitable
        return suitable

    def free_with_reserve(self) -> dict[str, Column]:
        """Return :attr:`free` as it is for a VM that may use the hosts' reserves."""
        if MEMORY not in self.free:
            return self.free
        return {**self.free, MEMORY: self.free[MEMORY] + self._reserve_bytes}

    def free_for(self, need: Need) -> dict[str, Column]:
        """Return what each host has free for this VM."""
        # A stopped VM takes nothing from a reserve that is short already.
        is_exempt = need.uses_reserve or not need.amounts.get(MEMORY)
        return self.free_with_reserve() if is_exempt else self.free

    def shortage(self, need: Need, index: int) -> str:
        """Return which of the VM's amounts the host with this index lacks, whatever the rules."""
        free = {name: column[index] for name, column in self.free_for(need).items()}
        why = find_shortage(free, need.amounts)
        if why and not need.uses_reserve and self.has_room(need._replace(uses_reserve=True), index):
            return f"{why} beside what the host keeps back (vm.reserved_memory_bytes)"
        return why

    def has_room(self, need: Need, index: int) -> bool:
        """Return whether the host with this index has the VM's amounts free, whatever the rules."""
        return not self.shortage(need, index)

    def fitting_hosts(self, need: Need) -> Column:
        """Return a mask of the hosts that can run the VM."""
        fitting, free = self.suitable_hosts(need.demands), self.free_for(need)
        for name, amount in need.amounts.items():
            if name not in self.free:
                return numpy.zeros(len(self.hosts), bool)
            fitting = fitting & (free[name] >= amount)
        if shunned := self._anti_affinity_conflicts(need):
            fitting = fitting.copy()
            fitting[list(shunned)] = False
        return fitting

    def exclusion_reason(self, index: int, need: Need) -> str:
        """Return why the host with this index cannot run the VM."""
        return (
            why_unfit(self.hosts[index], need.demands)
            or self._anti_affinity_conflicts(need).get(index)
            or self.shortage(need, index)
        )

    def _anti_affinity_conflicts(self, need: Need) -> dict[int, str]:
        """Return the hosts that anti-affinity rules exclude, each with the reason."""
        found: dict[int, str] = {}
        if not need.apart:
            return found
        for name in need.away:
            for index in self._hosts_by_vm.get(name, ()):
                found[index] = f"{need.name} has an anti-affinity rule against {name} on this node"
        for index, name in self._avoided_by.get(need.name, ()):
            found[index] = f"{name} on this node has an anti-affinity rule against {need.name}"
        return found

    def faults(self, need: Need) -> Column | None:
        """Return how many faults each host has that the VM tolerates."""
        if not (need.tolerated and self._has_faults):
            return None
        found = self._per_host_array(
            len(faults_breaking(host.faults, need.tolerated)) for host in self.hosts
        )
        return found if found.any() else None

    def lacking_flags(self, need: Need) -> Column | None:
        """Return how many of the VM's CPU flags it would boot without on each host."""
        if not (flags := need.cpu_flags):
            return None
        if flags not in self._lacking_flags:
            found = self._per_host_array(len(flags - host.features) for host in self.hosts)
            self._lacking_flags[flags] = found if found.any() else None
        return self._lacking_flags[flags]

    def reserve(self, need: Need) -> Column | None:
        """Return 1 for each host on which the VM would take memory that the host keeps back."""
        if not (need.spares_reserve and need.amounts[MEMORY] and MEMORY in self.free):
            return None
        return (self.free[MEMORY] < need.amounts[MEMORY]).astype(float)

    def distance(self, need: Need) -> Column | None:
        """Return each host's network delay, in seconds, to the VMs that this one should be near."""
        places = [index for name in need.near for index in self._hosts_by_vm.get(name, ())]
        if not places:
            return None
        found = numpy.zeros(len(self.hosts))
        for place in places:
            there = self.hosts[place]
            for index, host in enumerate(self.hosts):
                if index != place:
                    found[index] += host.links.get(
                        there.id, there.links.get(host.id, UNKNOWN_RTT_SECONDS)
                    )
                    found[index] += EXCHANGE_BITS / min(host.link_bps, there.link_bps)
        return found

    def memory(self, need: Need) -> Column | None:
        """Return how short of memory the VM would leave each host.

        That is 1 if its VMs were given more than its physical memory, plus 2 if little would really
        be available, or 4 if it would be under memory pressure.
        """
        if not self._memory_ranks or not need.amounts[MEMORY]:
            return None
        scarcity = self.real_memory.scarcity(need.expected_resident_bytes)
        if scarcity.any():
            # A host that reports no memory is neither sought nor avoided for it.
            known = scarcity[self.real_memory.measured & self.fitting_hosts(need)]
            scarcity[~self.real_memory.measured] = known.min() if len(known) else 0
        costs: Column = 2 * scarcity + (self.memory_shares(need.amounts[MEMORY]) > 1 + EPSILON)
        return costs if costs.any() else None

    def memory_shares(self, more_bytes: float) -> Column:
        """Return what each host's VMs were given with *more_bytes*, as a share of its memory."""
        steps: Column = (self.used[MEMORY] + more_bytes) * self._steps_per_unit[MEMORY]
        return steps / FULLNESS_STEPS

    def link(self, need: Need) -> Column | None:
        """Return 1 for each host to which the VM would migrate over a slow link."""
        if not need.slow_links:
            return None
        return self._per_host_array(host.id in need.slow_links for host in self.hosts)

    def load(self, need: Need) -> Column | None:
        """Return by how many steps each host would be too busy, compared with the calmest one.

        While hosts are being filled, none is too busy below :data:`BUSY`.
        """
        if not self.loads.any_measured or not need.amounts[CPUS]:
            return None
        roomy = self.fitting_hosts(need)
        # A host that loses by its memory sets no standard, however idle its CPUs are.
        if (memory := self.memory(need)) is not None and roomy.any():
            roomy = roomy & (memory == memory[roomy].min())
        known = roomy & self.loads.measured
        if not known.any():
            return None
        peaks = self.loads.peaks_with(need)
        # A host that reports no load is neither sought nor avoided for it.
        peaks[~self.loads.measured] = peaks[known].mean()
        bearable = peaks[known].min() + LOAD_STEP
        if (self._shares(need)[roomy] <= self.full * FULLNESS_STEPS + EPSILON).any():
            bearable = max(bearable, BUSY)
        costs: Column = numpy.ceil(numpy.maximum(peaks - bearable - EPSILON, 0) / LOAD_STEP)
        return costs if costs.any() else None

    def fullness(self, need: Need) -> Column:
        """Return each host's utilisation cost: fuller is better up to the limit, worse beyond it.

        Where :meth:`lifetime` applies, it replaces the ranking below the limit.
        """
        share = self._shares(need)
        # In place: allocating a column per step would take half of a decision's time.
        share -= self.full * FULLNESS_STEPS + EPSILON
        room = (
            numpy.zeros_like(share)
            if self._has_lifetime_prediction(need)
            else share * (-FULLNESS_GROUPS / FULLNESS_STEPS)
        )
        numpy.floor(room, out=room)
        numpy.ceil(share, out=share)
        share *= FULLNESS_GROUPS + 1
        return numpy.maximum(share, room, out=share)

    def _shares(self, need: Need) -> Column:
        """Return each host's utilisation with the VM, in steps."""
        return self._steps(need.amounts[CPUS], need.amounts[MEMORY])

    def _steps(self, cpus: Column | float, memory_bytes: Column | float) -> Column:
        share: Column = (self.used[CPUS] + cpus) * self._steps_per_unit[CPUS]
        memory = (self.used[MEMORY] + memory_bytes) * self._steps_per_unit[MEMORY]
        numpy.maximum(share, memory, out=share)
        return share

    def shares(self, cpus: Column | float, memory_bytes: Column | float) -> Column:
        """Return each host's :meth:`share` with more vCPUs and memory, which may be a row per VM."""
        return self._steps(cpus, memory_bytes) / FULLNESS_STEPS

    def lifetime(self, need: Need) -> Column | None:
        """Return how likely the VM alone is to keep each host in use; see :meth:`HostEmptyForecast.costs`."""
        return self.outlook.costs(*need.life) if self.outlook and need.life else None

    def _has_lifetime_prediction(self, need: Need) -> bool:
        return self.outlook is not None and need.life is not None

    def fetching(self, need: Need) -> Column | None:
        """Return the bytes of images and disks that each host would have to fetch."""
        if not need.data:
            return None
        return self._per_host_array(
            sum(size for key, size in need.data.items() if key not in host.data)
            for host in self.hosts
        )

    def host_index(self, id: str) -> int:
        """Return the position of the host *id* in :attr:`hosts`."""
        return next(index for index, host in enumerate(self.hosts) if host.id == id)

    def share(self, index: int) -> float:
        """Return a host's CPU or memory utilisation, whichever is higher."""
        return float(
            max(self.used[name][index] * part[index] for name, part in self._steps_per_unit.items())
            / FULLNESS_STEPS
        )

    def violates_anti_affinity(self, need: Need, index: int) -> bool:
        return index in self._anti_affinity_conflicts(need)

    def rival_on(self, need: Need, index: int) -> str:
        """Return the name of a VM on this host with which the VM must not share it, if any."""
        avoided = (name for name in need.away if index in self._hosts_by_vm.get(name, ()))
        avoiding = (name for host, name in self._avoided_by.get(need.name, ()) if host == index)
        return min((*avoided, *avoiding), default="")

    def count_rivals(self, need: Need) -> int:
        """Return how many VMs must not share a host with the VM, or more."""
        avoided = sum(len(self._hosts_by_vm.get(name, ())) for name in need.away)
        return avoided + len(self._avoided_by.get(need.name, ()))

    def add_vm(self, need: Need, index: int) -> None:
        """Account for a VM on the host with this index."""
        self._adjust_host_usage(need, index, 1)
        self._record_affinity_rules(need.name, need.away, index)
        if self.outlook and need.life:
            self.outlook.add_vm(*need.life, index)

    def remove_vm(self, need: Need, index: int) -> None:
        """Release a VM's resources on the host with this index."""
        self._adjust_host_usage(need, index, -1)
        self._hosts_by_vm[need.name].discard(index)
        for name in need.away:
            self._avoided_by[name].discard((index, need.name))

    def _adjust_host_usage(self, need: Need, index: int, sign: int) -> None:
        """Add (*sign* 1) or remove (-1) a VM's resources in a host's placement totals."""
        self.loads.adjust(need, index, sign)
        if (qemu_bytes := self.hosts[index].per_vm_bytes) and need.amounts.get(MEMORY):
            self.free[MEMORY][index] -= sign * qemu_bytes
            self._reserve_bytes[index] += sign * qemu_bytes
        if self.real_memory.any_measured:
            self.real_memory.adjust(need, index, sign)
        for name, amount in need.amounts.items():
            if name in self.free:
                self.free[name][index] -= sign * amount
            if name in self.used:
                self.used[name][index] += sign * amount

    def _record_affinity_rules(self, vm: str, away: Iterable[str], index: int) -> None:
        """Note which host runs *vm* and which VMs it must not share that host with."""
        self._hosts_by_vm[vm].add(index)
        for name in away:
            self._avoided_by[name].add((index, vm))


def _best_first(fitting: Column, costs: dict[str, Column]) -> list[int]:
    order = numpy.lexsort((numpy.arange(len(fitting)), *reversed(costs.values())))
    indexes: list[int] = order[fitting[order]].tolist()
    return indexes


TERMS: dict[str, Term] = {
    "faults": Fleet.faults,
    "cpu_flags": Fleet.lacking_flags,
    "reserve": Fleet.reserve,
    "distance": Fleet.distance,
    "memory": Fleet.memory,
    "link": Fleet.link,
    "load": Fleet.load,
    "fullness": Fleet.fullness,
    "lifetime": Fleet.lifetime,
    "fetching": Fleet.fetching,
}
