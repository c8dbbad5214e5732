"""Changing the vCPUs and memory of a VM, and the maxima within which it grows while it runs."""

from __future__ import annotations

from collections.abc import Iterator
from copy import deepcopy
from dataclasses import dataclass
from typing import Any, Self

from novacron.units import MIB
from tests.model.model import Model, Running
from tests.model.nodes import Node
from tests.model.operations.operation import Choice, require
from tests.model.operations.vms import MAXIMA, Patch

STEP_BYTES = 128 * MIB


@dataclass
class Edit(Patch):
    """A running VM gets what fits its maxima. Otherwise its hardware then differs from its record."""

    cpus: int
    memory_bytes: int
    restart: str

    MAY_SUCCEED_IN_PART = True

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        pick = choice.random.choice
        memory_bytes = pick([32, 32, 40, 160, 544]) * MIB
        return cls(*choice.subject, pick([1, 2, 5]), memory_bytes, pick(["no", "on-failure"]))

    def submit(self, node: Node) -> Any:
        view = self.patch(
            node, cpus=self.cpus, memory_bytes=self.memory_bytes, restart=self.restart
        )
        assert (view["cpus"], view["memory_bytes"]) == (self.cpus, self.memory_bytes)
        return view

    def apply(self, model: Model) -> None:
        self._save(model)
        self._plug_vcpus(model)
        self._plug_dimm(model)

    def partly_applied(self, model: Model) -> Iterator[Model]:
        for step in self._save, self._plug_vcpus:
            model = deepcopy(model)
            step(model)
            yield model

    def aspects(self, model: Model) -> Iterator[str]:
        if (vm := model.vms.get(self.name)) and (running := vm.state.running):
            if self._adds_vcpus(running):
                yield "with new vCPUs"
            if self._adds_dimm(running):
                yield "with a new DIMM"

    def _save(self, model: Model) -> None:
        vm = self.vm(model)
        vm.restart = self.restart
        vm.state.size = vm.state.size._replace(cpus=self.cpus, memory_bytes=self.memory_bytes)

    def _adds_vcpus(self, running: Running) -> bool:
        return running.size.cpus < self.cpus <= running.size.max_cpus

    def _adds_dimm(self, running: Running) -> bool:
        size = running.size
        fits = size.memory_bytes < self.memory_bytes <= size.max_memory_bytes
        return fits and (self.memory_bytes - size.memory_bytes) % STEP_BYTES == 0

    def _plug_vcpus(self, model: Model) -> None:
        state = self.vm(model).state
        if (running := state.running) and self._adds_vcpus(running):
            state.running = running._replace(size=running.size._replace(cpus=self.cpus))

    def _plug_dimm(self, model: Model) -> None:
        state = self.vm(model).state
        if (running := state.running) and self._adds_dimm(running):
            size = running.size._replace(memory_bytes=self.memory_bytes)
            state.running = Running(size, (*running.dimm_marks, 0))


class Grow(Edit):
    """An edit that takes effect at once."""

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        if choice.vm.state.running is None:
            return None
        size, pick = choice.vm.state.running.size, choice.random.choice
        cpus = range(size.cpus + 1, size.max_cpus + 1)[:2]
        memory = range(size.memory_bytes + STEP_BYTES, size.max_memory_bytes + 1, STEP_BYTES)[:2]
        if not (cpus or memory):
            return None
        sizes = pick([size.cpus, *cpus]), pick(memory or [size.memory_bytes])
        return cls(*choice.subject, *sizes, choice.vm.restart)


@dataclass
class SetMaxima(Patch):
    """They count from the next start."""

    max_cpus: int
    max_memory_bytes: int

    @classmethod
    def choose(cls, choice: Choice) -> Self:
        return cls(*choice.subject, *((0, 0) if choice.rarely() else MAXIMA))

    def submit(self, node: Node) -> Any:
        return self.patch(node, max_cpus=self.max_cpus, max_memory_bytes=self.max_memory_bytes)

    def apply(self, model: Model) -> None:
        state = self.vm(model).state
        was = state.size
        state.size = was._replace(max_cpus=self.max_cpus, max_memory_bytes=self.max_memory_bytes)
        require(self.max_cpus in (0, was.max_cpus) or self.max_cpus >= was.cpus, "too few")
        is_kept = self.max_memory_bytes in (0, was.max_memory_bytes)
        require(is_kept or self.max_memory_bytes >= was.memory_bytes, "too little")
