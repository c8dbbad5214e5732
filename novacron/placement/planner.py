"""Chooses the migrations that relieve overloaded hosts, and those that even out allocations.

Each step lowers the higher share of its two hosts, so a plan ends, and no later plan undoes it
while the loads stay as predicted. See docs/internals/balancing.md.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

import numpy

from novacron.placement.core import Fleet
from novacron.placement.failover_room import FailoverRoom
from novacron.placement.host_loads import Column
from novacron.placement.hosts import CPUS, MEMORY
from novacron.placement.moves import AUTOMATIC, RETURN_SECONDS, HostLoad, Placed, Policy, Step

MIN_GAIN: Final = 0.05
"""The least share of a host that a migration must gain, unless :data:`MIN_RELIEF` applies."""
CROWDING_GAIN: Final = 0.25
"""One that overloads its destination must also gain this part of the load that it moves."""
MIN_RELIEF: Final = 0.01
"""The least that it must gain by moving load to a host with room for it."""
AVERAGE_VM_RELIEF: Final = 0.5
"""On a host with many small VMs none gains that much. There, this part of the average suffices."""
EQUAL_GAIN: Final = 0.9
"""Among the migrations with this share of the best one's gain, the cheapest is chosen."""
EVEN_GAP: Final = 0.3
"""How much busier than the calmest host another may be when VMs are to be spread evenly."""
FARTHER: Final = 1.25
"""The factor by which the delay to a VM's related VMs may grow: round trips vary."""
ANTI_AFFINITY_GAIN: Final = 1.0
NOTABLE_PRESSURE: Final = 0.1

_Refused = Mapping[str, Collection[str]]


class Planner:
    """Plans migrations one at a time, so that the hosts can refuse each. It changes *fleet*.

    *vms* are all running VMs, which the fleet's hosts already account for. Each moves at most once.
    """

    def __init__(self, fleet: Fleet, vms: Iterable[Placed], policy: Policy = AUTOMATIC) -> None:
        self._fleet = fleet
        self._policy = policy
        self._indexes = {host.id: index for index, host in enumerate(fleet.hosts)}
        self._vms: list[list[Placed]] = [[] for _ in fleet.hosts]
        self._followers: dict[str, set[str]] = defaultdict(set)
        """By VM name: the VMs that are to be near it."""
        # Among equals the name decides, so that a rebalance moves what its dry run has shown.
        ordered = sorted(vms, key=lambda vm: vm.need.name)
        for vm in ordered:
            self._vms[vm.host].append(vm)
            for name in vm.need.near:
                self._followers[name].add(vm.need.name)
        self._room = FailoverRoom(fleet, ordered)
        self._stranded: int | None = None
        self._cramped: dict[tuple[int, int], list[Placed]] = defaultdict(list)
        """By source and destination: the VMs whose migration would take the room for fail-over."""

    def loads(self) -> list[HostLoad]:
        """Return the state of each host of the fleet after the steps applied so far."""
        fleet, limit = self._fleet, self._policy.limit
        shares, peaks = fleet.loads.shares().tolist(), fleet.loads.peaks().tolist()
        return [
            HostLoad(fleet.share(index), shares[index], peaks[index], peaks[index] > limit)
            if measured
            else HostLoad(fleet.share(index), None, None, False)
            for index, measured in enumerate(fleet.loads.measured)
        ]

    def next_step(self, without: Collection[tuple[str, str]] = ()) -> Step | None:
        """Return the most urgent migration, if any; *without* excludes (VM name, host id) pairs."""
        refused: dict[str, set[str]] = defaultdict(set)
        for name, host in without:
            refused[name].add(host)
        if self._policy.only_overload:
            return self._relieve(refused)
        return self._separate(refused) or self._relieve(refused) or self._even_out(refused)

    def apply(self, step: Step) -> None:
        """Account for a step as if it had been carried out."""
        moved = self._after_move(step.placed, step.to)
        self._move(step.placed, moved)
        self._vms[step.placed.host].remove(step.placed)
        self._vms[step.to].append(moved)
        self._stranded = None
        self._cramped.clear()

    def _relieve(self, refused: _Refused) -> Step | None:
        """Return the best migration off the most overloaded host that any migration helps."""
        loads = self._fleet.loads
        if not loads.any_measured:
            return None
        peaks, limit = loads.peaks(), self._load_limit()
        overloaded = numpy.flatnonzero(loads.measured & (peaks > limit))
        for source in overloaded[numpy.argsort(-peaks[overloaded], kind="stable")].tolist():
            for step in self._reliefs(source, limit, refused):
                if self._keeps_failover_room(step):
                    return step
        return None

    def _load_limit(self) -> float:
        """Return the peak above which a host is to lose load."""
        fleet, limit = self._fleet, self._policy.limit
        if self._policy.only_overload or fleet.full:
            return limit
        accepting = fleet.loads.measured & [not host.barred for host in fleet.hosts]
        return min(limit, float(fleet.loads.peaks()[accepting].min(initial=limit)) + EVEN_GAP)

    def _reliefs(self, source: int, limit: float, refused: _Refused) -> Iterator[Step]:
        """Yield the worthwhile migrations off an overloaded host, best first."""
        loads, here = self._fleet.loads, slice(source, source + 1)
        known = [vm for vm in self._vms[source] if self._has_history(vm)]
        vms = [vm for vm in known if self._may_move(vm)]
        # A VM that has just started, or of which nothing is known, drives no other away.
        new = [vm for vm in self._vms[source] if not self._has_history(vm)]
        new_cpus, new_variance = (-float(part.sum()) for part in _loads_of(new))
        peak = float(loads.peaks(new_cpus, new_variance, here)[0])
        if not vms or peak <= limit:
            return
        cpus, variance = _loads_of(vms)
        left = loads.peaks(new_cpus - cpus, new_variance - variance, here)
        reached = loads.peaks(cpus, variance)
        gains = peak - numpy.maximum(left, reached)  # a row per VM, a column per destination
        average = float(loads.shares(new_cpus)[source]) / len(known)
        least = min(MIN_RELIEF, AVERAGE_VM_RELIEF * average)
        crowding = numpy.maximum(MIN_GAIN, CROWDING_GAIN * cpus / loads.cpus)
        allowed = loads.measured & (gains > numpy.where(reached > limit, crowding, least))
        for row in numpy.flatnonzero(allowed.any(axis=1)).tolist():
            allowed[row] &= self._fleet.fitting_hosts(vms[row].need)
            allowed[row] &= self._open_hosts(vms[row], refused) & self._near_hosts(vms[row])
        costs = [vm.need.amounts[MEMORY] + vm.disk_bytes for vm in vms]
        while allowed.any():
            best = numpy.where(allowed, gains, 0).max(axis=1)
            equal = numpy.flatnonzero(best >= EQUAL_GAIN * best.max()).tolist()
            row = min(equal, key=lambda row: (costs[row], -round(float(best[row]), 6)))
            to = int(numpy.where(allowed[row], reached[row], math.inf).argmin())
            allowed[row, to] = False
            yield self._relief(vms[row], to, float(gains[row, to]))

    def _relief(self, vm: Placed, to: int, gain: float) -> Step:
        loads, cpus = self._fleet.loads, vm.need.expected_load.cpus
        before = float(loads.shares()[vm.host]), float(loads.shares()[to])
        after = float(loads.shares(-cpus)[vm.host]), float(loads.shares(cpus)[to])
        source, target = self._fleet.hosts[vm.host], self._fleet.hosts[to]
        reason = f"the predicted CPU load of {source.name} is {before[0]:.0%}"
        if (peak := f"{loads.peaks()[vm.host]:.0%}") != f"{before[0]:.0%}":
            reason += f", with peaks of {peak}"
        if source.pressure is not None and source.pressure >= NOTABLE_PRESSURE:
            reason += f", and tasks there wait for a CPU {source.pressure:.0%} of the time"
        reason += f"; {vm.need.name} needs {cpus:.2f} CPUs, and {target.name} is at {before[1]:.0%}"
        return Step(vm, to, gain, before, after, "load", reason)

    def _separate(self, refused: _Refused) -> Step | None:
        """Return the best migration that parts two VMs with an anti-affinity rule."""
        steps = (
            self._reallocate(vm, refused, breaks_rule=True)
            for vms in self._vms
            for vm in vms
            if self._fleet.violates_anti_affinity(vm.need, vm.host) and self._may_move(vm)
        )
        return min(
            filter(None, steps), key=lambda step: _rank(step.placed, step.gain), default=None
        )

    def _even_out(self, refused: _Refused) -> Step | None:
        """Return the best migration off a host whose VMs were given more than the fill limit."""
        best: Step | None = None
        for most, vm in sorted(self._gain_bounds(), key=lambda one: _rank(one[1], one[0])):
            if best is not None and _rank(vm, most) > _rank(best.placed, best.gain):
                break
            step = self._reallocate(vm, refused)
            if step and (best is None or _rank(vm, step.gain) < _rank(best.placed, best.gain)):
                best = step
        return best

    def _gain_bounds(self) -> Iterator[tuple[float, Placed]]:
        """Yield the VMs whose migration might even out allocations, with the most it could gain."""
        fleet = self._fleet
        for source, placed in enumerate(self._vms):
            share = fleet.share(source)
            if share <= fleet.full or not (vms := [vm for vm in placed if self._may_move(vm)]):
                continue
            cpus, memory = (
                numpy.array([[vm.need.amounts[name]] for vm in vms], float)
                for name in (CPUS, MEMORY)
            )
            left = fleet.shares(-cpus, -memory)[:, source]
            reached = fleet.shares(cpus, memory).min(axis=1)
            bounds = share - numpy.maximum(numpy.maximum(left, reached), fleet.full) + 1e-9
            for row in numpy.flatnonzero(bounds >= MIN_GAIN).tolist():
                yield float(bounds[row]), vms[row]

    def _reallocate(
        self, vm: Placed, refused: _Refused, *, breaks_rule: bool = False
    ) -> Step | None:
        """Return the migration of a VM to the host on which it would be placed, if that gains."""
        fleet, need, here = self._fleet, vm.need, vm.host
        among = self._open_hosts(vm, refused)
        if not breaks_rule:
            among &= self._near_hosts(vm) & self._calm_hosts(vm)
            among[here] = True
        while True:
            full = fleet.share(here)
            fleet.remove_vm(need, here)
            left, there = fleet.share(here), fleet.choose(need, among=among)
            fleet.add_vm(need, here)
            if there is None or there == here:
                return None
            before = full, fleet.share(there)
            after = left, float(fleet.shares(need.amounts[CPUS], need.amounts[MEMORY])[there])
            gain = max(*before, fleet.full) - max(*after, fleet.full)
            gain += ANTI_AFFINITY_GAIN * breaks_rule
            if gain < MIN_GAIN:
                return None
            source, target = fleet.hosts[here].name, fleet.hosts[there].name
            if breaks_rule:
                rival = fleet.rival_on(need, here)
                reason = f"an anti-affinity rule forbids {need.name} and {rival} to share {source}"
                step = Step(vm, there, gain, before, after, "anti-affinity", reason)
            else:
                reason = (
                    f"the VMs of {source} were given {full:.0%} of its CPUs or memory,"
                    f" and those of {target} {before[1]:.0%}"
                )
                step = Step(vm, there, gain, before, after, "allocation", reason)
            if self._keeps_failover_room(step):
                return step
            among[there] = False

    def _has_history(self, vm: Placed) -> bool:
        return vm.need.load is not None and vm.need.load.seconds >= self._policy.history_seconds

    def _may_move(self, vm: Placed) -> bool:
        return vm.movable and min(vm.left.values(), default=math.inf) >= self._policy.pause_seconds

    def _open_hosts(self, vm: Placed, refused: _Refused) -> Column:
        """Return a mask of the other hosts, less those that refused the VM or that it has left."""
        among = numpy.ones(len(self._indexes), bool)
        among[vm.host] = False
        left = (id for id, seconds in vm.left.items() if seconds < RETURN_SECONDS)
        # On its replica's holder a VM is unprotected until a new copy is complete.
        holder = [vm.replica_on] if self._policy.only_overload else []
        for id in (*left, *holder, *refused.get(vm.need.name, ())):
            if id in self._indexes:
                among[self._indexes[id]] = False
        return among

    def _near_hosts(self, vm: Placed) -> Column | bool:
        """Return a mask of the hosts that are no farther from related VMs, whichever has the rule."""
        related = {*vm.need.near, *self._followers.get(vm.need.name, ())} - {vm.need.name}
        if not related or (delays := self._fleet.distance(vm.need._replace(near=related))) is None:
            return True
        near: Column = delays <= FARTHER * delays[vm.host]
        return near

    def _calm_hosts(self, vm: Placed) -> Column | bool:
        """Return a mask of the hosts from which the VM's load would not drive it away again."""
        loads = self._fleet.loads
        if not loads.any_measured:
            return True
        peaks, reached = loads.peaks(), loads.peaks_with(vm.need)
        bearable = max(self._load_limit(), peaks[vm.host] if loads.measured[vm.host] else 0)
        calm: Column = ~loads.measured | (reached <= bearable) | (reached - peaks < MIN_RELIEF)
        return calm

    def _keeps_failover_room(self, step: Step) -> bool:
        """Return whether the loss of a host would strand no more VMs after the step than before."""
        vm, cramped = step.placed, self._cramped[step.placed.host, step.to]
        if any(_takes_more(vm, other) for other in cramped):
            return False
        if self._stranded is None:
            self._stranded = self._room.count_stranded()
        moved = self._after_move(vm, step.to)
        self._move(vm, moved)
        keeps = self._room.count_stranded(self._stranded) <= self._stranded
        self._move(moved, vm)
        if not keeps:
            cramped.append(vm)
        return keeps

    def _after_move(self, vm: Placed, to: int) -> Placed:
        # After a migration to the replica's holder, any other host may get the next replica.
        holder = "" if vm.replica_on == self._fleet.hosts[to].id else vm.replica_on
        return vm._replace(host=to, movable=False, replica_on=holder)

    def _move(self, before: Placed, after: Placed) -> None:
        self._fleet.remove_vm(before.need, before.host)
        self._fleet.add_vm(after.need, after.host)
        self._room.move(before, after)


def _loads_of(vms: Sequence[Placed]) -> tuple[Column, Column]:
    """Return the VMs' mean loads and variances, each with a row per VM."""
    loads = numpy.array([vm.need.expected_load[:2] for vm in vms], float).reshape(-1, 2)
    return loads[:, :1], loads[:, 1:] ** 2


def _rank(vm: Placed, gain: float) -> tuple[float, float, str]:
    """Order migrations: the highest gain first, then the smallest VM."""
    return -round(gain, 3), sum(vm.need.amounts.values()) + vm.disk_bytes, vm.need.name


def _takes_more(vm: Placed, other: Placed) -> bool:
    """Return whether *vm* takes at least the room of *other*, with no difference in their rules."""
    mine, theirs = vm.need, other.need
    return (
        (vm.fails_over, vm.replica_on) == (other.fails_over, other.replica_on)
        and (mine.demands, mine.away) == (theirs.demands, theirs.away)
        and all(mine.amounts.get(name, -1) >= amount for name, amount in theirs.amounts.items())
    )
