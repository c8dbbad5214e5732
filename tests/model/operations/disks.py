"""Adding, resizing and removing disks."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Self

from novacron.units import MIB
from tests.model.disk_bytes import Content
from tests.model.model import Disk, Displaced, Model
from tests.model.mounts import POOLS
from tests.model.nodes import Node
from tests.model.operations.operation import Choice, Operation, Target, require

DATA_DISKS = ["data", "logs"]


@dataclass
class AddDisk(Operation):
    disk: str
    pool: str

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        disk = choice.random.choice(DATA_DISKS)
        if disk in choice.vm.state.disks and not choice.rarely():
            return None
        return cls(*choice.subject, disk, choice.random.choice([*POOLS, *[choice.vm.pool] * 6]))

    def submit(self, node: Node) -> Any:
        request = {"name": self.disk, "size_bytes": MIB, "pool": self.pool}
        return node.call("POST", f"vms/{self.name}/disks", request)

    def apply(self, model: Model) -> None:
        vm = self.vm(model)
        require(self.disk not in vm.state.disks, "name taken")
        require(not model.is_unmounted(vm.node, {self.pool}), "unmounted")
        vm.state.disks[self.disk] = Disk(self.pool, Content(MIB))

    def may_replace(self, target: Target) -> bool:
        return target == ("disk", self.disk)

    def pools(self, model: Model) -> set[tuple[str, str]]:
        pools = super().pools(model)
        return pools | {(node, self.pool) for node, _ in pools}

    def excuse(self, model: Model) -> str:
        vm = model.vms.get(self.name)
        # A running QEMU is confined to the pools that it was started with.
        return "confined" if vm and vm.running and self.pool != vm.pool else super().excuse(model)


@dataclass
class Resize(Operation):
    disk: str
    mib: int
    relative: bool

    @classmethod
    def choose(cls, choice: Choice) -> Self:
        random, disks = choice.random, choice.vm.state.disks
        for ahead in reversed(choice.ahead):
            # Larger than the disk when it is submitted, but smaller when it runs.
            if isinstance(ahead, Resize) and not ahead.relative and not choice.rarely():
                return cls(*choice.subject, ahead.disk, max(1, ahead.mib - 1), False)
        disk = random.choice(sorted(disks))
        if random.random() < 0.25:
            return cls(*choice.subject, disk, 1, True)
        mib = disks[disk].content.size_bytes // MIB + random.choice([1, 2, 2, 3, 3, 4])
        return cls(*choice.subject, disk, 1 if choice.rarely() else mib, False)

    def submit(self, node: Node) -> Any:
        request = {"grow_bytes" if self.relative else "size_bytes": self.mib * MIB}
        return node.call("PATCH", f"vms/{self.name}/disks/{self.disk}", request)

    def apply(self, model: Model) -> None:
        disks = self.vm(model).state.disks
        require(self.disk in disks, "no such disk")
        pool, content = disks[self.disk]
        size_bytes = self.mib * MIB + (content.size_bytes if self.relative else 0)
        require(size_bytes >= content.size_bytes, "would shrink")
        disks[self.disk] = Disk(pool, content._replace(size_bytes=size_bytes))

    def target(self) -> Target:
        return Target("disk", self.disk)

    def excuse(self, model: Model) -> str:
        vm = model.vms.get(self.name)
        disk = vm.state.disks.get(self.disk) if vm else None
        same = disk and not self.relative and disk.content.size_bytes == self.mib * MIB
        return "that size already" if same else super().excuse(model)


@dataclass
class RemoveDisk(Operation):
    disk: str

    NEEDS_SPACE = False

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        names = [name for name in sorted(choice.vm.state.disks) if name != "root"]
        # A paused guest cannot let a disk go, and the node waits half a minute for it.
        if not names or choice.vm.paused:
            return cls(*choice.subject, "root") if choice.rarely() else None
        return cls(*choice.subject, choice.random.choice(names))

    def submit(self, node: Node) -> Any:
        return node.call("DELETE", f"vms/{self.name}/disks/{self.disk}")

    def apply(self, model: Model) -> None:
        vm = self.vm(model)
        require(self.disk in vm.state.disks and self.disk != "root", "no such data disk")
        require(not vm.protect, "protected")
        model.displaced.append(Displaced(self.name, {self.disk: vm.state.disks.pop(self.disk)}))

    def target(self) -> Target:
        return Target("disk", self.disk)
