"""Creating, editing, deleting and migrating VMs."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Self

from novacron.units import MIB
from tests.model.disk_bytes import Content
from tests.model.model import Disk, Model, Size, State, Vm
from tests.model.mounts import NODES, VARIABLES_BYTES
from tests.model.nodes import Node
from tests.model.operations.operation import MOST_VMS, Choice, Operation, require

MAXIMA = 4, 416 * MIB


@dataclass
class Create(Operation):
    pool: str
    image: str | None
    iso: str | None
    uefi: bool
    restart: str
    start: bool
    disk_bytes: int
    size: Size

    NEEDS_VM = False
    QUEUES = False
    CREATES = True

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        if len(choice.model.vms) >= MOST_VMS:
            return None
        random = choice.random
        images = sorted(choice.model.images.items())
        node = random.choice([*NODES, *(at for (at, _), _ in images)])

        def image(kind: str) -> str | None:
            names = [name for (at, name), one in images if (at, one.kind) == (node, kind)]
            return random.choice([None, *names, *names])

        return cls(
            node,
            f"vm{choice.number}",
            pool=random.choice([*choice.pools, "small"]),
            image=image("disk"),
            iso=image("iso"),
            uefi=random.random() < 0.3,
            restart=random.choice(["no", "on-failure"]),
            start=random.random() < 0.6,
            disk_bytes=choice.disk_size(),
            size=Size(1, 32 * MIB, *(MAXIMA if random.random() < 0.6 else ())),
        )

    def submit(self, node: Node) -> Any:
        request = {key: getattr(self, key) for key in ("name", "pool", "image", "iso", "restart")}
        request |= self.size._asdict() | {"disk_bytes": self.disk_bytes, "display": "none"}
        request |= {"firmware": "uefi" if self.uefi else "bios", "start": self.start}
        return node.call("POST", f"nodes/{node.name}/vms", request)

    def apply(self, model: Model) -> None:
        require(not model.is_unmounted(self.node, {self.pool}), "unmounted")
        blocks = model.images[self.node, self.image].content.blocks if self.image else ()
        state = State(
            {"root": Disk(self.pool, Content(self.disk_bytes, blocks))},
            variables=Content(VARIABLES_BYTES) if self.uefi else None,
            iso=model.images[self.node, self.iso].content if self.iso else None,
            size=self.size,
        )
        model.vms[self.name] = Vm(self.node, self.pool, state, self.restart)
        if self.start:
            model.vms[self.name].boot()

    def pools(self, model: Model) -> set[tuple[str, str]]:
        images = [model.images[self.node, name] for name in (self.image, self.iso) if name]
        return {(self.node, pool) for pool in (self.pool, *(image.pool for image in images))}


class Patch(Operation):
    NEEDS_SPACE = False
    NEEDS_POOL = False
    QUEUES = False

    def patch(self, node: Node, **settings: object) -> Any:
        return node.call("PATCH", f"vms/{self.name}", settings)


@dataclass
class Rename(Patch):
    to: str

    @classmethod
    def choose(cls, choice: Choice) -> Self:
        vms = choice.model.vms
        taken = [name for name in vms if name != choice.name and vms[name].node == choice.vm.node]
        return cls(*choice.subject, taken[0] if taken and choice.rarely() else f"vm{choice.number}")

    def submit(self, node: Node) -> Any:
        return self.patch(node, name=self.to)

    def apply(self, model: Model) -> None:
        require(self.to not in model.vms, "name taken")
        model.vms[self.to] = self.vm(model)
        del model.vms[self.name]


@dataclass
class Protect(Patch):
    protect: bool

    @classmethod
    def choose(cls, choice: Choice) -> Self:
        return cls(*choice.subject, not choice.vm.protect)

    def submit(self, node: Node) -> Any:
        return self.patch(node, protect=self.protect)

    def apply(self, model: Model) -> None:
        self.vm(model).protect = self.protect


class Eject(Patch):
    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        return cls(*choice.subject) if choice.vm.state.iso else None

    def submit(self, node: Node) -> Any:
        return self.patch(node, eject=True)

    def apply(self, model: Model) -> None:
        self.vm(model).state.iso = None


@dataclass
class Delete(Operation):
    force: bool

    NEEDS_SPACE = False
    REBOOTS = True

    @classmethod
    def choose(cls, choice: Choice) -> Self:
        return cls(*choice.subject, not choice.rarely())

    def submit(self, node: Node) -> Any:
        return node.call("DELETE", f"vms/{self.name}?force={str(self.force).lower()}")

    def apply(self, model: Model) -> None:
        vm = self.vm(model)
        require(not vm.protect, "protected")
        require(self.force or not vm.running, "running")
        model.discarded += [state.disks for state in (vm.state, *vm.snapshots.values())]
        model.deleted[self.name] = model.vms.pop(self.name).remains()


@dataclass
class Migrate(Operation):
    """Live if the VM runs."""

    to: str

    COMMUTES_WITH_WRITES = True
    OFFLINE = False

    @classmethod
    def choose(cls, choice: Choice) -> Self:
        return cls(*choice.subject, next(node for node in NODES if node != choice.vm.node))

    def submit(self, node: Node) -> Any:
        request = {"to": f"node-{self.to}", "offline": self.OFFLINE}
        return node.call("POST", f"vms/{self.name}/migrate", request)

    def apply(self, model: Model) -> None:
        vm = self.vm(model)
        require(vm.node != self.to, "there already")
        require(not model.is_unmounted(self.to, {vm.pool}), "unmounted")
        vm.node = self.to

    def pools(self, model: Model) -> set[tuple[str, str]]:
        here = super().pools(model)
        there = {pool for _, pool in here} | model.image_pools(self.to)
        return here | {(self.to, pool) for pool in there}


class MigrateOffline(Migrate):
    COMMUTES_WITH_WRITES = False
    REBOOTS = True
    OFFLINE = True

    def apply(self, model: Model) -> None:
        super().apply(model)
        if (vm := self.vm(model)).running:
            vm.boot()

    def asks_guest_to_shut_down(self) -> bool:
        return True


class PlanMigration(Migrate):
    """A dry run, which changes nothing."""

    COMMUTES_WITH_WRITES = False
    NEEDS_POOL = False
    QUEUES = False

    def submit(self, node: Node) -> Any:
        return node.call("POST", f"vms/{self.name}/migrate/plan", {"to": f"node-{self.to}"})

    def apply(self, model: Model) -> None:
        self.vm(model)
