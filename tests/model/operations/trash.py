"""Restoring and purging trash entries."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Self

from tests.model.model import Displaced, Model
from tests.model.nodes import Node
from tests.model.operations.operation import MOST_VMS, Choice, Operation, require


@dataclass
class _OfEntry(Operation):
    entry: str

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        entries = list(choice.vm.trash)
        return cls(*choice.subject, choice.random.choice(entries)) if entries else None


class RestoreTrash(_OfEntry):
    REBOOTS = True

    def submit(self, node: Node) -> Any:
        return node.call("POST", f"trash/{self.entry}/restore", {})

    def apply(self, model: Model) -> None:
        vm = self.vm(model)
        require(self.entry in vm.trash, "no such entry")
        kept = vm.trash.pop(self.entry)
        model.discarded.append(kept.disks)
        if "root" not in kept.disks:
            require(not kept.disks.keys() & vm.state.disks.keys(), "name taken")
            vm.state.disks |= kept.disks
            return
        model.displaced.append(Displaced(self.name, vm.state.disks))
        was_running, vm.state = vm.running, kept.cold()
        if was_running:
            vm.boot()

    def excuse(self, model: Model) -> str:
        vm = model.vms.get(self.name)
        kept = vm.trash.get(self.entry) if vm else None
        plugged = kept and vm.running and "root" not in kept.disks
        if plugged and any(disk.pool != vm.pool for disk in kept.disks.values()):
            return "confined"
        return super().excuse(model)


class PurgeTrash(_OfEntry):
    NEEDS_SPACE = False

    def submit(self, node: Node) -> Any:
        return node.call("DELETE", f"trash/{self.entry}")

    def apply(self, model: Model) -> None:
        vm = self.vm(model)
        require(self.entry in vm.trash, "no such entry")
        model.discarded.append(vm.trash.pop(self.entry).disks)


@dataclass
class ReviveVm(Operation):
    """An entry whose VM was deleted comes back as a new VM."""

    entry: str

    NEEDS_VM = False
    QUEUES = False

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        entries = [id for id, vm in choice.model.deleted.items() if "root" in vm.state.disks]
        if not entries or len(choice.model.vms) >= MOST_VMS:
            return None
        entry = choice.random.choice(entries)
        return cls(choice.model.deleted[entry].node, f"vm{choice.number}", entry)

    def submit(self, node: Node) -> Any:
        return node.call("POST", f"trash/{self.entry}/restore", {"name": self.name})

    def apply(self, model: Model) -> None:
        model.vms[self.name] = model.deleted.pop(self.entry)
        self.vm(model)

    def pools(self, model: Model) -> set[tuple[str, str]]:
        pools = model.deleted[self.entry].pools() | model.image_pools(self.node)
        return {(self.node, pool) for pool in pools}
