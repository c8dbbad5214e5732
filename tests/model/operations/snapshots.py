"""Creating, restoring and deleting snapshots."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, Self

from tests.model.model import Displaced, Model, Vm
from tests.model.nodes import Node
from tests.model.operations.operation import Choice, Operation, Target, require

NAMES = [f"s{number}" for number in range(6)]
"""Few, so that they are used again."""


@dataclass
class Snapshot(Operation):
    snapshot: str
    memory: bool

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        names = [name for name in NAMES if name not in choice.vm.snapshots or choice.rarely()]
        if not names:
            return None
        return cls(*choice.subject, choice.random.choice(names), choice.random.random() < 0.4)

    def submit(self, node: Node) -> Any:
        request = {"name": self.snapshot, "memory": self.memory}
        return node.call("POST", f"vms/{self.name}/snapshots", request)

    def apply(self, model: Model) -> None:
        vm = self.vm(model)
        require(self.snapshot not in vm.snapshots, "name taken")
        vm.snapshots[self.snapshot] = vm.state.cold()
        if self.memory and vm.running:
            vm.snapshots[self.snapshot].ram = 0
            vm.saved_marks[self.snapshot] = vm.state.ram, vm.state.running
            vm.snapshots[self.snapshot].size = vm.state.running.size

    def copies_one_moment(self) -> bool:
        # Unlike a guest, the monitor could write while the memory is saved, and QEMU would abort.
        return not self.memory

    def may_replace(self, target: Target) -> bool:
        return target == ("snapshot", self.snapshot)


class MemorySnapshot(Snapshot):
    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        chosen = super().choose(choice)
        return chosen and replace(chosen, memory=True)


@dataclass
class _OfSnapshot(Operation):
    snapshot: str

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        names = sorted(choice.vm.snapshots)
        return cls(*choice.subject, choice.random.choice(names)) if names else None

    def target(self) -> Target:
        return Target("snapshot", self.snapshot)


class Restore(_OfSnapshot):
    REBOOTS = True

    def submit(self, node: Node) -> Any:
        return node.call("POST", f"vms/{self.name}/restore", {"snapshot": self.snapshot})

    def apply(self, model: Model) -> None:
        vm = self.vm(model)
        require(self.snapshot in vm.snapshots, "no such snapshot")
        kept, was_running = vm.snapshots[self.snapshot], vm.running
        require(not (vm.protect and vm.state.disks.keys() - kept.disks.keys()), "protected")
        self._give_up(model, vm)
        vm.return_to(kept)
        if was_running or kept.ram is not None:
            vm.boot()
        if kept.ram is not None:
            vm.state.ram, vm.state.running = vm.saved_marks[self.snapshot]

    def _give_up(self, model: Model, vm: Vm) -> None:
        model.displaced.append(Displaced(self.name, vm.state.disks))

    def may_replace(self, target: Target) -> bool:
        return target.is_data_disk


class Revert(Restore):
    """A restore that discards the present state."""

    def submit(self, node: Node) -> Any:
        return node.call("POST", f"vms/{self.name}/revert", {"snapshot": self.snapshot})

    def _give_up(self, model: Model, vm: Vm) -> None:
        model.discarded.append(vm.state.disks)


class DeleteSnapshot(_OfSnapshot):
    NEEDS_SPACE = False
    COMMUTES_WITH_WRITES = True

    def submit(self, node: Node) -> Any:
        return node.call("DELETE", f"vms/{self.name}/snapshots/{self.snapshot}")

    def apply(self, model: Model) -> None:
        vm = self.vm(model)
        require(self.snapshot in vm.snapshots, "no such snapshot")
        model.discarded.append(vm.snapshots.pop(self.snapshot).disks)
