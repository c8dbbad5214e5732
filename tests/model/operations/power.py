"""Starting, stopping and pausing."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Self

from tests.model.model import Model
from tests.model.nodes import Node
from tests.model.operations.operation import Choice, Operation, require


class Start(Operation):
    NEEDS_SPACE = False
    NEEDS_POOL = False

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        return cls(*choice.subject) if not choice.vm.running or choice.rarely() else None

    def submit(self, node: Node) -> Any:
        return node.call("POST", f"vms/{self.name}/start", {})

    def apply(self, model: Model) -> None:
        vm = self.vm(model)
        if not vm.running:
            require(not model.is_unmounted(vm.node, {vm.pool}), "unmounted")
            vm.boot()

    def excuse(self, model: Model) -> str:
        vm = model.vms.get(self.name)
        return "running already" if vm and vm.running else super().excuse(model)


class Stop(Operation):
    NEEDS_POOL = False
    FORCE = False

    def submit(self, node: Node) -> Any:
        return node.call("POST", f"vms/{self.name}/stop", {"force": self.FORCE})

    def apply(self, model: Model) -> None:
        self.vm(model).stop()

    def asks_guest_to_shut_down(self) -> bool:
        return not self.FORCE

    def excuse(self, model: Model) -> str:
        vm = model.vms.get(self.name)
        return "stopped already" if vm and not vm.running else ""


class ForceStop(Stop):
    """It overtakes the queue, so it is tried against tasks as an interruption."""

    QUEUES = False
    FORCE = True


@dataclass
class Restart(Operation):
    force: bool

    NEEDS_SPACE = False
    REBOOTS = True

    @classmethod
    def choose(cls, choice: Choice) -> Self:
        return cls(*choice.subject, choice.random.random() < 0.5)

    def submit(self, node: Node) -> Any:
        return node.call("POST", f"vms/{self.name}/restart", {"force": self.force})

    def apply(self, model: Model) -> None:
        self.vm(model).boot()

    def asks_guest_to_shut_down(self) -> bool:
        return not self.force


class Pause(Operation):
    NEEDS_POOL = False
    QUEUES = False
    PAUSED = True

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        changes = choice.vm.running and choice.vm.paused != cls.PAUSED
        return cls(*choice.subject) if changes or choice.rarely() else None

    def submit(self, node: Node) -> Any:
        return node.call("POST", f"vms/{self.name}/{'pause' if self.PAUSED else 'resume'}", {})

    def apply(self, model: Model) -> None:
        vm = self.vm(model)
        require(vm.running, "not running")
        vm.paused = self.PAUSED

    def excuse(self, model: Model) -> str:
        return ""


class Resume(Pause):
    PAUSED = False
