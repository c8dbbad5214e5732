"""What fail-over must not do: freeze or restart a VM without need, or start it out of order."""

from __future__ import annotations

from tests.simulation import facts
from tests.simulation.liveness import PROGRESS_SECONDS, START_ORDER_SECONDS

FROZEN_SECONDS = 15.0
"""More than a lease: a node that is in touch for this long has renewed it, or has ended the QEMU."""


class Restraint:
    def __init__(self, world, workload, liveness, report):
        self._world, self._liveness, self._report = world, liveness, report
        self._vms = {vm.id: vm for vm in workload.vms}
        self._frozen_since = {}
        self._taken_at = {}
        """The time of each VM's last fail-over, as its node has stored it."""
        self._began_at = {}
        """When a QEMU last began to run each VM's guest."""
        self.may_restart = False
        """Whether a fault of this round is a reason for a fail-over."""
        world.trace.listeners.append(self._on_event)

    def observe(self):
        world, before = self._world, self._frozen_since
        is_calm = not any(one.upsets_state or one.slows_state for one in self._liveness.faults)
        self._frozen_since = {
            qemu: before.get(qemu, world.now)
            for host in (world.hosts if is_calm else ())
            for qemu in host.qemu.qemus()
            if qemu.is_stopped and facts.is_in_touch(host)
            if all(facts.has(host, pool) for pool in world.storage.servers)
        }
        for qemu, since in self._frozen_since.items():
            if world.now - since > FROZEN_SECONDS:
                what = f"the QEMU of {qemu.name} on {qemu.host} stays frozen"
                self._report("needless freeze", f"{what}, although its node has quorum and pools")

    def _on_event(self, event):
        if event.kind != "qemu" or not event.text.endswith("runs its guest"):
            return
        vm, host = self._vms.get(event.facts["vm"]), self._world.host(event.facts["host"])
        if vm is None:
            return
        self._began_at[vm] = event.time
        taken_at = facts.taken_at(host, vm.id)
        if taken_at and taken_at != self._taken_at.get(vm):
            self._taken_at[vm] = taken_at
            self._check_failover(vm, host)

    def _check_failover(self, vm, host):
        if not vm.should_run or not self._liveness.is_down(vm):
            return
        if not self.may_restart:
            what = f"{vm.name} has restarted on {host}"
            self._report("needless restart", f"{what}, although no fault was that host's alone")
        other, ran_at = vm.after, self._liveness.ran_at(vm)
        if other is None or not other.should_run or not self._liveness.is_down(other):
            return
        if self._stays(other, ran_at):
            return
        has_begun = self._began_at.get(other, 0.0) > ran_at
        is_lost_with_it = self._liveness.last_host(other) is self._liveness.last_host(vm)
        if is_lost_with_it and not has_begun and self._world.now < ran_at + START_ORDER_SECONDS:
            self._report("start order", f"{vm.name} runs on {host} before {other.name} has started")

    def _stays(self, vm, since):
        """Return whether its guest is up with a node that can renew its lease, and stays there.

        It may have written after *since*, or have just been thawed, or wait for a pool that no host has.
        """
        in_touch = [host for host in self._world.hosts if facts.is_in_touch(host)]
        hosts = [host for host in facts.guest_hosts(self._world, vm.id) if facts.can_renew(host)]
        if not hosts:
            return False
        lacks = [need for need in vm.needs if not facts.has(hosts[0], need)]
        is_fitter = any(all(facts.has(host, need) for need in vm.needs) for host in in_touch)
        return not (lacks and is_fitter) or self._liveness.ran_at(vm) > since + PROGRESS_SECONDS
