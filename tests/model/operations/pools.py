"""Repairing pools."""

from __future__ import annotations

from typing import Any, Self

from tests.model.model import Model
from tests.model.nodes import Node
from tests.model.operations.operation import Choice, Operation


class RepairPools(Operation):
    """Those of a VM's node. It must take nothing for an orphan that a VM of either node needs."""

    NEEDS_SPACE = False
    NEEDS_POOL = False
    QUEUES = False

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        # Files whose clean-up waits for a pool would rightly go to the trash.
        return None if choice.model.full or choice.model.unmounted else cls(*choice.subject)

    def submit(self, node: Node) -> Any:
        return node.call("POST", "pools/check", {"repair": True})

    def apply(self, model: Model) -> None:
        self.vm(model)
