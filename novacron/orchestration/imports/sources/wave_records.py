"""The stored arguments of the task that imports one or many VMs of a source."""

from __future__ import annotations

from typing import Annotated

from novacron.files.stored import OMITTED_IF_EMPTY, Stored
from novacron.orchestration.imports.sources.requests import ImportFromSource
from novacron.tasks.record import Task, TaskArguments
from novacron.tasks.traits import Traits
from novacron.units import VmId


class WaveVm(Stored):
    id: VmId
    """The id that it gets here."""
    name: str
    source_id: str
    source_name: str
    start_order: int | None = None
    is_skipped: bool = False
    """Whether an earlier import has made it the VM :attr:`name`."""
    needs: Annotated[tuple[str, ...], OMITTED_IF_EMPTY] = ()
    """Why it is left at its source."""
    node: Annotated[str, OMITTED_IF_EMPTY] = ""
    """The id of the node that imports it; empty for the one that has the task."""
    node_name: Annotated[str, OMITTED_IF_EMPTY] = ""

    @property
    def is_taken(self) -> bool:
        return not self.is_skipped and not self.needs


class WaveTask(TaskArguments):
    KIND = "source.import"
    TRAITS = Traits(
        title="Importing VMs from source {}",
        report="import",
        resource=None,
        visible_to="project except default",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    request: ImportFromSource
    vms: tuple[WaveVm, ...]

    @classmethod
    def audit_facts(cls, task: Task) -> dict[str, list[str]]:
        vms = map(WaveVm.model_validate, task.arguments["vms"])
        return {"ids": [vm.id for vm in vms if vm.is_taken]}
