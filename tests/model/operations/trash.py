"""Restoring and purging trash entries."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Self

from tests.model.model import Displaced, Model
from tests.model.mounts import POOLS, SAN
from tests.model.nodes import Node
from tests.model.operations.disks import DATA_DISKS
from tests.model.operations.operation import MOST_VMS, Choice, Operation, Target, require


@dataclass
class _OfEntry(Operation):
    entry: str

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        entries = list(choice.vm.trash)
        return cls(*choice.subject, choice.random.choice(entries)) if entries else None


@dataclass
class RestoreTrash(_OfEntry):
    disk: str | None = None
    """Another name for a disk that was removed."""

    REBOOTS = True

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        chosen = super().choose(choice)
        if chosen and choice.vm.trash[chosen.entry].is_one_disk:
            chosen.disk = choice.random.choice([None, None, *DATA_DISKS])
        return chosen

    def submit(self, node: Node) -> Any:
        return node.call("POST", f"trash/{self.entry}/restore", {"name": self.disk})

    def apply(self, model: Model) -> None:
        vm = self.vm(model)
        require(self.entry in vm.trash, "no such entry")
        kept = vm.trash.pop(self.entry)
        model.discarded.append(kept.disks)
        if kept.is_one_disk:
            [(name, disk)] = kept.disks.items()
            require((self.disk or name) not in vm.state.disks, "name taken")
            vm.state.disks[self.disk or name] = vm.returning(disk)
            return
        require(not (vm.protect and vm.state.disks.keys() - kept.disks.keys()), "protected")
        model.displaced.append(Displaced(self.name, vm.state.disks))
        was_running, variables = vm.running, vm.state.variables
        vm.return_to(kept)
        # A rollback in a full pool keeps the disks without a copy of the variables.
        vm.state.variables = kept.variables or variables
        if was_running:
            vm.boot()

    def may_replace(self, target: Target) -> bool:
        return target.is_data_disk


class PurgeTrash(_OfEntry):
    NEEDS_SPACE = False

    def submit(self, node: Node) -> Any:
        return node.call("DELETE", f"trash/{self.entry}")

    def apply(self, model: Model) -> None:
        vm = self.vm(model)
        require(self.entry in vm.trash, "no such entry")
        model.discarded.append(vm.trash.pop(self.entry).disks)


@dataclass
class PurgeDeleted(Operation):
    """An entry whose VM is gone. Its other entries may stand on the same files."""

    entry: str

    NEEDS_VM = False
    NEEDS_SPACE = False
    QUEUES = False

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        deleted = sorted(choice.model.deleted.items())
        entries = [(vm.node, name, id) for name, vm in deleted for id in vm.trash]
        return cls(*choice.random.choice(entries)) if entries else None

    def submit(self, node: Node) -> Any:
        return node.call("DELETE", f"trash/{self.entry}")

    def apply(self, model: Model) -> None:
        del model.deleted[self.name].trash[self.entry]

    def pools(self, model: Model) -> set[tuple[str, str]]:
        return {(self.node, pool) for pool in POOLS}


@dataclass
class ReviveVm(Operation):
    """An entry whose VM is gone comes back as a new VM, whose trash the other entries then are."""

    deleted_vm: str
    entry: str

    NEEDS_VM = False
    QUEUES = False

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        entries = [
            (vm.node, f"vm{choice.number}", name, id)
            for name, vm in sorted(choice.model.deleted.items())
            for id, kept in vm.trash.items()
            if "root" in kept.disks
        ]
        if not entries or len(choice.model.vms) >= MOST_VMS:
            return None
        return cls(*choice.random.choice(entries))

    def submit(self, node: Node) -> Any:
        return node.call("POST", f"trash/{self.entry}/restore", {"name": self.name})

    def apply(self, model: Model) -> None:
        model.vms[self.name] = model.deleted.pop(self.deleted_vm)
        vm = self.vm(model)
        last_variables = vm.state.variables
        vm.return_to(vm.trash.pop(self.entry))
        if vm.state.variables is None:
            vm.state.variables = last_variables
            return
        # Entries without a copy of the variables get one before the original is overwritten.
        for kept in vm.trash.values():
            if "root" in kept.disks:
                kept.variables = kept.variables or last_variables

    def pools(self, model: Model) -> set[tuple[str, str]]:
        # The VM's remains have a directory in every pool where it had a disk when it was deleted.
        return {(self.node, pool) for pool in (*POOLS, SAN)}
