"""Keeps this node's VMs from starting while the cluster shuts down."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from novacron.orchestration.host import run_state
from novacron.orchestration.host.run_table import RunTable
from novacron.units import VmId
from novacron.vm.errors import VmConflictError

HOLD_REASON: Final = "the cluster is shutting down"


class ShutdownHold:
    """Refuses starts during a cluster shutdown, and marks the VMs that are to start again.

    The hold is not stored: a node that starts again has left the shutdown.
    """

    def __init__(self, states: RunTable) -> None:
        self.is_active = False
        self._states = states

    def add_vms(self, ids: Iterable[VmId]) -> set[VmId]:
        """Keep the desired state of these VMs at their exit; return those not held before."""
        added = {id for id in ids if not self._states.get(id).is_held}
        for id in added:
            self._states.apply(id, run_state.held, True)
        return added

    def release_vms(self) -> set[VmId]:
        """End the hold on every VM, and return their ids."""
        released = {id for id, state in self._states.all().items() if state.is_held}
        for id in released:
            self._states.apply(id, run_state.held, False)
        return released

    def check_start(self, name: str) -> None:
        if self.is_active:
            raise VmConflictError(
                f"cannot start {name}",
                why=HOLD_REASON,
                remedy="to keep the cluster running: novacron cluster shutdown --cancel",
            )
