"""Follows each VM from host to host, and has the checks of placement and size judge its journeys."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

from novacron.orchestration.fence.keys import OWNER_PREFIX
from tests.simulation import facts
from tests.simulation.fitness import Fitness
from tests.simulation.loads import INTERVAL_SECONDS

PAUSE_SECONDS = 12 * INTERVAL_SECONDS
RETURN_SECONDS = 72 * INTERVAL_SECONDS
"""The hour and the six hours of docs/reference/balancing.md, which are for an interval of five minutes."""
SKEW_SECONDS = 2.0
JUMP_SECONDS = 25.0
"""The nodes count those times on their wall clocks, and no clock stays wrong for longer."""
COUNTED = ("automatic_migrations", "placements", "sent_beside_unfit_host", "growths", "ejections")


@dataclass
class Journey:
    """A QEMU has started for a VM that was not on its host before."""

    vm: object
    cause: str
    decided_at: float
    source: object = None
    """The host that the VM leaves."""
    sender: object = None
    """The QEMU from which it migrates."""


class Journeys:
    def __init__(self, world, workload, report):
        self._world, self._workload, self._report = world, workload, report
        self.fitness = Fitness(world, workload)
        self.counts = Counter()
        self._under_way = {}
        """By the QEMU that has started for it."""
        self._claims = {}
        """By VM id, its owner by the voters, since when, and the owner before."""
        self._taken_at, self._ejected_at = {}, {}
        self._left_at = {vm: {} for vm in workload.vms}
        """When it was decided that a VM leaves each host."""
        self._places = {vm: vm.host for vm in workload.vms}
        world.trace.listeners.append(self._on_event)

    def _on_event(self, event):
        if event.kind == "commit":
            self._note_claims(event.facts["changes"])
        elif event.kind == "qemu" and (note := getattr(self, f"_on_{event.facts['step']}", None)):
            qemu = facts.qemu_of(self._world, event)
            if vm := self._workload.find(qemu.name):
                note(vm, qemu, event.text)

    def _note_claims(self, changes):
        for change in changes:
            if change.key.startswith(OWNER_PREFIX) and change.value:
                id = change.key.removeprefix(OWNER_PREFIX)
                before = self._claims.get(id, (None,))[0]
                if (owner := self._world.find_host(change.value.decode())) not in (None, before):
                    self._claims[id] = owner, self._world.now, before

    def _on_starts(self, vm, qemu, text):
        if (journey := self._find_journey(vm, qemu)) is None:
            return
        self._under_way[qemu] = journey
        if journey.cause != "operator":
            self._check_fit(journey, qemu.host)
        if journey.cause == "balancer":
            self._check_stay(journey, qemu.host)

    def _find_journey(self, vm, qemu):
        now, host = self._world.now, qemu.host
        if qemu.status == "inmigrate":
            for source, sender in facts.qemus_of(self._world, qemu.vm_id):
                if source is not host and (task := facts.migration_of(source, qemu.vm_id)):
                    is_ordered = self._workload.ordered == (vm, host)
                    cause = "operator" if is_ordered else "drain, rebalance or evacuation"
                    cause = "balancer" if task.caller == facts.BALANCER else cause
                    age = max(0.0, source.clock.wall() - task.created_at)
                    return Journey(vm, cause, now - age, source, sender)
            return None
        if vm not in self._places:
            self._places[vm] = host
            self.counts["placements"] += 1
            return Journey(vm, "placement", self._workload.placed_at)
        taken_at, claim = facts.taken_at(host, vm.id), self._claims.get(vm.id)
        if taken_at and taken_at != self._taken_at.get(vm) and claim and claim[0] is host:
            self._taken_at[vm] = taken_at
            return Journey(vm, "fail-over", *claim[1:])
        return None

    def _check_fit(self, journey, host):
        vm, at = journey.vm, journey.decided_at
        others = [one for one in self._world.hosts if one is not journey.source]
        unfit = {one: why for one in others if (why := self.fitness.why_unfit(one, vm, at))}
        self.counts["sent_beside_unfit_host"] += bool(unfit)
        if host not in unfit:
            return
        # By the manual, the host only ranks last for a VM that is down, or no better off where it is.
        is_failover, source = journey.cause == "fail-over", journey.source
        is_stricken = is_failover or (
            source and not all(facts.has(source, one) for one in vm.needs)
        )
        has_choice = any(self.fitness.is_sound(one, at) for one in others)
        if (is_stricken and not has_choice) or (is_failover and vm.has_replica):
            return
        what = f"the {journey.cause} has sent {vm.name} to {host}"
        self._report("unfit host", f"{what}, which {unfit[host]}")

    def _check_stay(self, journey, host):
        vm, now = journey.vm, self._world.now
        since = max(one.clock.jumped_at for one in self._world.hosts) + JUMP_SECONDS
        ages = {one: now - at for one, at in self._left_at.get(vm, {}).items() if at > since}
        what = f"the balancer sends {vm.name} from {journey.source} to {host}"
        if (age := ages.get(host, RETURN_SECONDS)) < RETURN_SECONDS - SKEW_SECONDS:
            self._report("back and forth", f"{what}, which it has left {age:.0f} s ago")
        if (age := min(ages.values(), default=PAUSE_SECONDS)) < PAUSE_SECONDS - SKEW_SECONDS:
            self._report("back and forth", f"{what}, {age:.0f} s after its last move")

    def _on_runs(self, vm, qemu, text):
        journey, former = self._under_way.pop(qemu, None), self._places.get(vm)
        self._places[vm] = qemu.host
        if vm not in self._left_at or (journey is None and former is qemu.host):
            return
        if journey is None or journey.sender is None:
            # The list of former hosts travels only with a migration of a running VM.
            self._left_at[vm] = {}
            self._check_size(vm, qemu)
        if journey is not None:
            # A VM has not left a host that only claimed it, and failed to start it.
            if journey.cause != "fail-over" or journey.source is former:
                self._left_at[vm][journey.source] = journey.decided_at
            self.counts["automatic_migrations"] += journey.cause == "balancer"

    def _check_size(self, vm, qemu):
        """A guest that boots has all that was confirmed, and also what it had ejected."""
        if not (size := facts.size_of(qemu)).covers(vm.size):
            self._report("size", f"{vm.name} had grown to {vm.size}, but has {size} on {qemu.host}")

    def _on_differs(self, vm, qemu, text):
        journey = self._under_way.get(qemu)
        if journey and self._ejected_at.get(vm, 0.0) < journey.decided_at:
            self._report("size", text)

    def _on_grows(self, vm, qemu, text):
        self.counts["growths"] += 1

    def _on_ejects(self, vm, qemu, text):
        self.counts["ejections"] += 1
        self._ejected_at[vm] = self._world.now

    def _on_throttles(self, vm, qemu, text):
        if facts.is_balanced_away(qemu):
            self._report("balancer's terms", f"{text}, for the balancer")

    def _on_active(self, vm, qemu, text):
        """The memory begins to flow."""
        if not facts.is_balanced_away(qemu):
            return
        if qemu.status == "paused":
            self._report("balancer's terms", f"the balancer pauses {vm.name} throughout")
        if not vm.is_balanced:
            self._report("balancer's terms", f"the balancer migrates {vm.name}, which must stay")
