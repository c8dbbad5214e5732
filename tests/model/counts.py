"""How often each operation has succeeded in a run, and under which conditions. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from tests.model.model import Model, Vm
from tests.model.operations import WEIGHTS
from tests.model.operations.operation import Operation
from tests.model.outcomes import Outcome

COLUMNS = ("done", "large", "+running", "+writing")
"""Each counts a part of the one before: with a large disk, of a VM that ran, whose guest wrote meanwhile."""


def _largest_bytes(operation: Operation, vm: Vm | None, before: Model) -> int:
    """Of the disks that it is about."""
    contents = {name: disk.content for name, disk in vm.state.disks.items()} if vm else {}
    if backup := before.backups.get(operation.name):
        contents = backup.disks
    if (target := operation.target()) and target.kind == "disk":
        contents = {name: one for name, one in contents.items() if name == target.name}
    return max((one.size_bytes for one in contents.values()), default=0)


class Counts:
    def __init__(self, large_bytes: int) -> None:
        self._large_bytes = large_bytes
        self._counts: Counter[tuple[type[Operation], str]] = Counter()

    def done(self, kind: type[Operation]) -> int:
        return self._counts[kind, "done"]

    def add(self, outcomes: Sequence[Outcome], before: Model, after: Model, wrote: bool) -> None:
        """The conditions are known only for the first of a queue."""
        for place, outcome in enumerate(outcomes):
            operation = outcome.operation
            vm = before.vms.get(operation.name) or after.vms.get(operation.name)
            is_large = not place and _largest_bytes(operation, vm, before) >= self._large_bytes
            conditions = (
                outcome.state == "done",
                is_large,
                vm and vm.running and not vm.paused,
                wrote,
            )
            for column, holds in zip(COLUMNS, conditions, strict=True):
                if not holds:
                    break
                self._counts[type(operation), column] += 1

    def __str__(self) -> str:
        """Every operation has a row, so that one that never happened shows."""
        rows = [("", *COLUMNS)]
        rows += [(kind.__name__, *(self._counts[kind, one] for one in COLUMNS)) for kind in WEIGHTS]
        return "\n".join(f"{name:20}" + "".join(f"{one:>10}" for one in row) for name, *row in rows)
