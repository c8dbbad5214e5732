"""Keeps this node's VMs from starting while the cluster shuts down."""

from __future__ import annotations

from typing import Final

from novacron.vm.errors import VmConflictError

HOLD_REASON: Final = "the cluster is shutting down"


class ShutdownHold:
    """It is not stored: a node that starts again has left the shutdown."""

    def __init__(self) -> None:
        self.is_active = False
        self.vms: set[str] = set()
        """Ids of the VMs whose exit leaves their desired state alone, so that they start again."""

    def check_start(self, name: str) -> None:
        if self.is_active:
            raise VmConflictError(
                f"cannot start {name}",
                why=HOLD_REASON,
                remedy="to keep the cluster running: novacron cluster shutdown --cancel",
            )
