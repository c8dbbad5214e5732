"""A protected VM runs again within 30 seconds of the last wait that the manual allows.

The waits are those of docs/reference/failover-waits.md. Their bounds are written out here, and their
causes are read from the world, so that neither a constant nor a decision of the product can excuse it.
"""

from __future__ import annotations

import itertools
import math
from dataclasses import dataclass
from typing import NamedTuple

from novacron.orchestration.fence.keys import OWNER_PREFIX
from tests.simulation import facts
from tests.simulation.bridges import BRIDGES
from tests.simulation.workload import LOCAL

LIMIT_SECONDS = 30.0
PROGRESS_SECONDS = 2.5
"""A guest writes about once a second. One that has confirmed no write for this long is down."""
LEASE_SECONDS = 12.0
PLANNED_STOP_SECONDS = 602.0
OVERLOAD_MEMORY_SECONDS = 120.0
HOST_FAULT_SECONDS = 35.0
COMMON_FAULT_SECONDS = 180.0
CANCELLATION_SECONDS = 20.0
UNCANCELLED_TASKS = {"vm.restore", "vm.recover"}
"""They decide which volumes hold the disks. So does a disk move on a host without the pool."""
START_ORDER_SECONDS = 120.0
RESTART_INTERVAL_SECONDS = 300.0
"""Between two restarts for I/O errors, by docs/reference/pools.md."""
NO_HOST = "no fit host"
SECOND_RESTART = "a second restart"
"""Neither is a wait of a fail-over, so only the VM's reason shows them."""
PASSING = {"lease", "returning_nodes", "locks"}
"""The world knows only a bound of these waits, so the VM may wait for its start order already."""
KEEP_FAILOVER = {"clone", "backup", "export", "snapshot", "delete_snapshot", "migrate"}
"""A running VM stays protected during these operations, whatever its node shows meanwhile."""


class Wait(NamedTuple):
    kind: str
    has_end: bool = True
    """Whether it ends soon without the end of a fault, and without an operator."""


CANCELLATION = Wait("task")


@dataclass
class _Watched:
    written: int = 0
    ran_at: float = 0.0
    host: object = None
    """Where its guest has last run."""
    is_protected: bool = False
    holder: str = ""
    """The node with its replica, when it was last shown as protected."""
    sender: object = None
    """The host that has shown that replica."""
    owner: object = None
    """The last host that the voters have named as its owner."""
    wait: Wait | None = None
    last_wait: str = ""
    waited_at: float = -math.inf
    held_at: float = -math.inf
    """The end of its last other wait, which that for the start order follows."""
    hindered_at: float = -math.inf
    """When it has last waited for anything but its start order, or the end of a cancelled task."""
    ordered: tuple[object, float] | None = None
    """The run of a node that shows a wait for the start order, and since when without a break."""


class Liveness:
    """:meth:`observe` must be called twice a second, and right before each fault."""

    def __init__(self, world, workload, report):
        self._world, self._workload, self._report = world, workload, report
        self._watched = {vm: _Watched(ran_at=world.now) for vm in workload.vms}
        self.faults = []
        """Those that have begun and not ended."""
        self.operation = None
        """The one that is under way."""
        self.delays = []
        """For each VM that has run again elsewhere, the seconds after its last wait."""
        self._in_touch = set(world.hosts)
        self._silent_at = self._returned_at = self._outage_at = self._overload_at = -math.inf
        self._stopped_at = {}
        """When each host's node was stopped cleanly, until it shows a VM as protected again."""
        self._lacked_at = {}
        """By host and pool or bridge, the beginning and the end of the last time without that."""
        self._booted_at = dict.fromkeys(world.hosts, world.now)
        """When each node was last seen starting."""
        world.trace.listeners.append(self._note_owners)
        self._restarted_at = {}
        """By host and VM name, the last restart for an I/O error."""
        world.trace.listeners.append(self._note_restart)

    def _note_restart(self, event):
        if event.kind == "log" and event.text.startswith("VM is restarted after: "):
            self._restarted_at[event.process.split()[0], event.facts["vm"]] = event.time

    def is_down(self, vm):
        return self._world.now - self._watched[vm].ran_at > PROGRESS_SECONDS

    def ran_at(self, vm):
        return self._watched[vm].ran_at

    def last_host(self, vm):
        return self._watched[vm].host

    def is_due(self, vm):
        """Return whether the VM is down, and must run again without anybody's help."""
        seen = self._watched[vm]
        is_owed = vm.should_run and seen.is_protected and self.is_down(vm)
        return is_owed and (seen.wait is None or seen.wait.has_end)

    def long_wait(self, vm):
        """Return the kind of wait that has kept the VM down for longer than a lease and a start."""
        seen = self._watched[vm]
        is_long = self._world.now - seen.ran_at > 2 * LEASE_SECONDS and seen.is_protected
        kind = seen.wait.kind if is_long and seen.wait else ""
        return "" if kind in (NO_HOST, SECOND_RESTART) else kind

    def note_clean_stop(self, host):
        self._stopped_at[host] = self._world.now, host.boot

    def observe(self):
        self._observe_hosts()
        for vm, seen in self._watched.items():
            self._observe_vm(vm, seen)

    def _note_owners(self, event):
        for change in event.facts["changes"] if event.kind == "commit" else ():
            for vm, seen in self._watched.items():
                if change.key == f"{OWNER_PREFIX}{vm.id}" and change.value:
                    seen.owner = self._world.host(change.value.decode())

    def _observe_hosts(self):
        world, now = self._world, self._world.now
        in_touch = {host for host in world.hosts if facts.is_in_touch(host)}
        if self._in_touch - in_touch:
            self._silent_at = now
        if in_touch - self._in_touch:
            self._returned_at = now
        self._in_touch = in_touch
        if 2 * len(in_touch) <= len(world.hosts):
            self._outage_at = now
        if any(fault.upsets_state or fault.slows_state for fault in self.faults):
            self._overload_at = now
        for host in world.hosts:
            if host.boot is None or not host.boot.is_ready:
                self._booted_at[host] = now
            for need in facts.shared_needs(world):
                if host.is_on and not facts.has(host, need):
                    since, until = self._lacked_at.get((host, need), (now, now))
                    self._lacked_at[host, need] = since if now - until < 1 else now, now

    def _observe_vm(self, vm, seen):
        now, written = self._world.now, self._world.storage.ledger.confirmed(vm.id)
        hosts = facts.guest_hosts(self._world, vm.id)
        if written != seen.written and hosts and (not vm.bridge or hosts[0].has_uplink):
            if self.is_down(vm) and seen.is_protected and vm.should_run and seen.host not in hosts:
                self.delays.append(now - max(seen.ran_at, seen.waited_at))
            if vm.has_replica and seen.host is not hosts[0]:
                seen.is_protected = False  # Until its new node shows a replica of its own.
            seen.written, seen.ran_at, seen.host, seen.wait = written, now, hosts[0], None
            seen.ordered = None
        if not self.is_down(vm):
            self._read_protection(vm, seen)
        elif not vm.should_run:
            seen.is_protected = False
        elif seen.is_protected:
            self._judge(vm, seen)

    def _read_protection(self, vm, seen):
        """Only a node that is in touch counts. The others show what that node has last told them."""
        if not vm.fails_over or seen.host not in self._in_touch:
            return
        if (shown := facts.shown_on(seen.host, vm.id)) is None:
            return
        operation = self.operation
        is_kept = operation and operation.vm is vm and operation.kind in KEEP_FAILOVER
        if not shown["exposed"]:
            seen.is_protected = True
            seen.holder, seen.sender = (shown["replica"] or {}).get("node"), seen.host
            if self._stopped_at.get(seen.host, (0, None))[1] is not seen.host.boot:
                self._stopped_at.pop(seen.host, None)
        elif not is_kept or (vm.has_replica and operation.kind == "migrate"):
            seen.is_protected = False

    def _judge(self, vm, seen):
        now = self._world.now
        if wait := self._find_wait(vm, seen):
            seen.held_at = now
            if wait != CANCELLATION:
                seen.hindered_at = now
        self._observe_start_order(vm, seen)
        if (wait is None or wait.kind in PASSING) and self._awaits(vm.after, seen):
            wait = Wait("start_order")
        if wait:
            seen.waited_at, seen.last_wait = now, wait.kind
        seen.wait = wait
        if now - max(seen.ran_at, seen.waited_at) > LIMIT_SECONDS:
            since = f"{vm.name} was shown as protected, but is down for {now - seen.ran_at:.0f} s"
            waited = f"its last wait ({seen.last_wait}) ended {now - seen.waited_at:.0f} s ago"
            why = waited if seen.waited_at > seen.ran_at else "it has nothing to wait for"
            self._report("liveness", f"{since}, and {why}", vm)

    def _find_wait(self, vm, seen):
        """Those without an end come first."""
        world, now = self._world, self._world.now
        if not world.voters.has_quorum():
            return Wait("quorum", has_end=False)
        if any(fault.upsets_state for fault in self.faults):
            return Wait("quorum")
        if self._outage_at == now:
            return Wait("silent_nodes", has_end=False)
        if not any(self._is_fit(host, vm, seen) for host in self._in_touch):
            return Wait(NO_HOST, has_end=False)
        if any(now < at + PLANNED_STOP_SECONDS for at, _ in self._stops_of_holders(vm, seen)):
            return Wait("planned_stop", has_end=False)
        if self._awaits_lost_destination(vm):
            return Wait("task", has_end=False)
        if (at_fault := self._wait_for_host_fault(vm, seen)) not in (None, CANCELLATION):
            return at_fault
        if self._awaits_second_restart(vm):
            return Wait(SECOND_RESTART, has_end=False)
        if now < self._silent_at + LEASE_SECONDS:
            return Wait("lease")
        if self._awaits_returning_nodes(seen):
            return Wait("returning_nodes")
        if any(now < facts.locks_end(host, vm) for host in world.hosts):
            return Wait("locks")
        return at_fault

    def _is_fit(self, host, vm, seen):
        if not all(facts.has(host, need) for need in (*vm.needs, LOCAL)):
            return False
        if vm.has_replica:
            # Only a round from its current node counts, and a former node gives its copy up.
            owner = seen.owner or seen.host
            return host is owner or (seen.sender is owner and host.name == seen.holder)
        return host is seen.host or host not in self._workload.cordoned

    def _awaits_lost_destination(self, vm):
        """A migration has copied the disks, and its destination has committed. It may run the VM."""
        world = self._world
        if not vm.has_replica or world.voters.entries(f"{OWNER_PREFIX}{vm.id}"):
            return False
        destinations = (facts.handed_to(host, vm.id) for host in self._in_touch)
        return any(one and one not in self._in_touch for one in destinations)

    def _stops_of_holders(self, vm, seen):
        """A node may have stopped with the VM before its guest has run there."""
        found = self._stopped_at.items()
        return [stop for host, stop in found if host is seen.host or host not in self._in_touch]

    def _wait_for_host_fault(self, vm, seen):
        """The node that has the VM keeps its heartbeat, but lacks its pool or its link."""
        now = self._world.now
        for host, need in itertools.product(self._world.hosts, vm.needs):
            is_its_node = host in self._in_touch and facts.has_record(host, vm.id)
            # The source keeps a VM that cannot arrive.
            if not is_its_node or facts.has(host, need) or facts.is_arriving(host, vm.id):
                continue
            if need == LOCAL:
                return Wait(NO_HOST, has_end=False)
            since, _ = self._lacked_at[host, need]
            lacks = self._lacked_at.items()
            others = (end for (one, what), (_, end) in lacks if one is not host and what == need)
            # A node that finds the fault right after its start cannot tell who else has had it.
            is_new = self._booted_at[host] > since - HOST_FAULT_SECONDS
            doubt_at = max([self._booted_at[host] if is_new else -math.inf, *others])
            if now < doubt_at + COMMON_FAULT_SECONDS + HOST_FAULT_SECONDS:
                return Wait("host_fault", has_end=False)
            if now < max(since, self._returned_at) + HOST_FAULT_SECONDS:
                return Wait("host_fault")
            if (task := host.boot.parts.tasks.holder(vm.id)) is None:
                continue
            is_stuck_move = task.kind == "vm.disk.move" and need not in BRIDGES
            if (
                task.kind in UNCANCELLED_TASKS
                or is_stuck_move
                or facts.is_held_by_kernel(host, task)
            ):
                return Wait("task", has_end=False)
            if now < max(seen.ran_at, seen.hindered_at) + CANCELLATION_SECONDS:
                return CANCELLATION
        return None

    def _awaits_second_restart(self, vm):
        since = self._world.now - RESTART_INTERVAL_SECONDS
        return any(
            qemu.status == "io-error"
            and self._restarted_at.get((host.name, vm.name), since) > since
            for host, qemu in facts.qemus_of(self._world, vm.id)
            if host in self._in_touch
        )

    def _observe_start_order(self, vm, seen):
        before, seen.ordered = seen.ordered, None
        for host in self._world.hosts if vm.after else ():
            shown = facts.shown_on(host, vm.id) if host in self._in_touch else None
            if shown and shown.get("failover_wait", {}).get("kind") == "start_order":
                is_same = before and before[0] is host.boot
                seen.ordered = before if is_same else (host.boot, self._world.now)

    def _awaits(self, other, seen):
        is_coming = other is not None and other.should_run is not False and self.is_down(other)
        since = max(seen.ran_at + LEASE_SECONDS, seen.held_at)
        if seen.ordered:  # Once it has begun, only a restart of that node begins it anew.
            since = min(since, seen.ordered[1])
        return is_coming and self._world.now < since + START_ORDER_SECONDS

    def _awaits_returning_nodes(self, seen):
        now, nodes = self._world.now, len(self._world.hosts)
        if now > max(seen.ran_at, self._outage_at) + min(max(nodes**2, 20), 600):
            return False
        is_overloaded = now < self._overload_at + OVERLOAD_MEMORY_SECONDS
        return is_overloaded or now < self._returned_at + min(nodes, 60)
