"""Connects VMs to the ML engine: lifetime records, placement predictions and training tasks."""

from __future__ import annotations

import contextlib
import json
import math
import re
import zlib
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

import trio

from novacron.component import JsonObject
from novacron.database.host_records import Put
from novacron.ml.errors import ModelUnavailableError
from novacron.orchestration.host import Host
from novacron.pacing import clock
from novacron.record import Record
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments
from novacron.tasks.traits import Resource, Traits
from novacron.vm.spec import Vm

if TYPE_CHECKING:
    from novacron import responses
    from novacron.ml.component import Ml
    from novacron.ml.engine import MlEngine
    from novacron.placement.core import Fleet
    from novacron.placement.lifetimes import SurvivalCurves

MAX_LIFETIME_RECORDS: Final = 10_000
"""Each deleted VM takes the slot that its id hashes to, so old records are gradually replaced."""
SERIES_SECONDS: Final = 300.0
"""VMs form a series if their names differ only in digits and they are created within this time."""


class VmLifetime(Record):
    """The attributes of a VM from which its lifetime is predicted."""

    name: str
    cpus: int
    memory_bytes: int
    created_at: float
    deleted_at: float | None = None


def lifetime_of(vm: Vm) -> VmLifetime:
    """Return the attributes of *vm* from which its lifetime is predicted."""
    return VmLifetime(vm.name, vm.cpus, vm.memory_bytes, vm.created_at)


def lifetime_record(vm: Vm) -> Put:
    """Return the database change that records the lifetime of a VM being deleted now."""
    life = lifetime_of(vm)._replace(deleted_at=clock.wall())
    slot = zlib.crc32(vm.id.encode()) % MAX_LIFETIME_RECORDS
    return Put("life", str(slot), None, json.dumps(life._asdict()))


def _parse_lifetimes(bodies: Iterable[str]) -> Iterator[VmLifetime]:
    """Parse stored lifetime records, skipping corrupt ones: they are only statistics."""
    for body in bodies:
        with contextlib.suppress(ValueError, TypeError):
            life = VmLifetime._read(json.loads(body))
            numbers = (life.cpus, life.memory_bytes, life.created_at, life.deleted_at or 0.0)
            if isinstance(life.name, str) and all(map(math.isfinite, numbers)):
                yield life


def classify_lifetimes(lives: Iterable[VmLifetime]) -> dict[VmLifetime, tuple[int, float]]:
    """Return each VM's class and age in seconds, oldest first. Imports numpy."""
    from novacron.placement.lifetimes import kind_of

    series: dict[str, deque[float]] = defaultdict(deque)
    found, now = {}, clock.wall()
    for life in sorted(lives, key=lambda life: life.created_at):
        before = series[re.sub(r"\d", "", life.name.lower())]
        while before and before[0] < life.created_at - SERIES_SECONDS:
            before.popleft()
        kind = kind_of(life.cpus, life.memory_bytes, len(before))
        found[life] = kind, (life.deleted_at or now) - life.created_at
        before.append(life.created_at)
    return found


class Train(TaskArguments):
    KIND = "ml.train"
    TRAITS = Traits(
        title="Training model {}",
        report="plain",
        resource=Resource("model", id_at="", makes=None),
        visible_to="no member",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    model: str
    traces: str | None = None
    seed: int = 0
    promote: bool = False


class LifetimePredictor:
    """Predicts VM lifetimes for placement and runs model training tasks."""

    def __init__(self, host: Host, use_in_placement: bool, ml: Ml | None) -> None:
        self._records = host.records
        self._inventory = host.inventory
        self._tasks = host.tasks
        self._use_in_placement = use_in_placement
        self.ml = ml
        host.tasks.register(Train, self._run_training_task)

    async def engine(self) -> MlEngine:
        """Return the ML engine. Raises ModelUnavailableError."""
        if self.ml is None or not self.ml.available:
            raise ModelUnavailableError(
                "ML models are unavailable on this node",
                why="the ml component is not running",
                remedy="run `novacron components` to see why",
            )
        return await self.ml.engine()

    async def lifetimes(self) -> list[tuple[int, float, bool]]:
        """Return (class, age in seconds, deleted) for this node's current and deleted VMs."""
        ended = await self._records.load("life")
        present = list(map(lifetime_of, self._inventory.vms.values()))

        def classify_all_lifetimes() -> list[tuple[int, float, bool]]:
            found = classify_lifetimes([*present, *_parse_lifetimes(ended)])
            return [(*seen, life.deleted_at is not None) for life, seen in found.items()]

        return await trio.to_thread.run_sync(classify_all_lifetimes)

    def class_and_age(self, vm: Vm) -> tuple[int, float]:
        """Return the lifetime class and age in seconds of a local VM, as placement needs them."""
        return classify_lifetimes(
            {lifetime_of(one) for one in (vm, *self._inventory.vms.values())}
        )[lifetime_of(vm)]

    async def predict(
        self,
        fleet: Fleet,
        listed: Mapping[str, Iterable[responses.VmSummary]],
        new_vms: Sequence[VmLifetime] = (),
    ) -> dict[str, tuple[int, float]]:
        """Add to *fleet* a prediction of when each host will be empty.

        *listed*: VMs by host id. Returns class and age of *new_vms* by name; empty without a model.
        """
        if not self._use_in_placement or self.ml is None or not self.ml.available:
            return {}
        curves = await (await self.ml.engine()).lifetimes(self.lifetimes)
        if curves is None:
            return {}
        return await trio.to_thread.run_sync(
            _predict_when_hosts_empty, fleet, curves, listed, new_vms
        )

    async def train(self, request: JsonObject, caller: str) -> Task:
        """Queue a model training task; they run one at a time. Raises ModelError."""
        arguments = Train.model_validate(request)
        name = (await self.engine()).model_named(arguments.model).name
        return await self._tasks.enqueue(arguments, name, caller=caller, holds=["ml"])

    async def _run_training_task(self, context: TaskContext, arguments: Train) -> None:
        name = context.task.subject
        engine = await self.engine()
        result = await engine.train(
            name,
            arguments.seed,
            arguments.traces,
            self.lifetimes,
            lambda done: context.progress("training", round(100 * done), 100, "steps"),
        )
        if arguments.promote and result["better"]:
            await engine.model_named(name).promote(result["version"])
            result["promoted"] = True
        await context.commit(result=result)


def _predict_when_hosts_empty(
    fleet: Fleet,
    curves: SurvivalCurves,
    listed: Mapping[str, Iterable[responses.VmSummary]],
    new_vms: Sequence[VmLifetime],
) -> dict[str, tuple[int, float]]:
    """Set the fleet's forecast of when hosts empty; return each new VM's class and age."""
    import numpy

    from novacron.placement.lifetimes import HostEmptyForecast

    places = {
        VmLifetime(vm["name"], vm["cpus"], vm["memory_bytes"], vm["created_at"]): index
        for index, host in enumerate(fleet.hosts)
        for vm in listed[host.id]
        if vm["state"] in ("running", "paused") and "created_at" in vm
    }
    found = classify_lifetimes([*places, *new_vms])
    kinds, ages = numpy.array([found[life] for life in places]).reshape(-1, 2).T
    at = numpy.fromiter(places.values(), int)
    fleet.outlook = HostEmptyForecast(curves, len(fleet.hosts), kinds.astype(int), ages, at)
    return {life.name: found[life] for life in new_vms}
