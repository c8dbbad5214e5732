"""The stored tasks and undo steps of migrations. ``id`` is the VM's."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from novacron.files.stored import OMITTED_IF_EMPTY, Stored
from novacron.tasks.record import TaskArguments, UndoStep
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.spec import Move


class Promise(Stored):
    """The estimate given to the operator for a migration with a deadline or minimum rate."""

    deadline_at: float | None = None
    floor_bps: int = 0
    promised: bool = False
    seconds_low: float | None = None
    seconds_high: float | None = None
    wire_bytes: int = 0


class SiteTarget(Stored):
    """The other site of a migration, and its pools and networks for this site's."""

    pairing: str
    pool_map: dict[str, str] = Field(default_factory=dict)
    network_map: dict[str, str] = Field(default_factory=dict)


class Terms(Stored):
    """Marks a migration that nobody has ordered; see :mod:`novacron.orchestration.migration.terms`."""

    limit_bytes_per_second: int = 0
    """0 follows the link's speed."""


class Migrate(TaskArguments):
    KIND = "vm.migrate"
    TRAITS = Traits(
        title="Migrating {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=("pool",),
        reads=None,
        holds=Holding(
            effect="send",
            pools="all",
            needs_whole_disks=True,
            displaces_view=True,
            failover="competes",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId
    node: str
    node_name: str
    drained: bool = False
    uses_reserve: Annotated[bool, OMITTED_IF_EMPTY] = False
    """See :attr:`Offer.uses_reserve`."""
    max_downtime: float
    limit_bps: int = 0
    offline: bool = False
    promise: Promise | None = None
    site: Annotated[SiteTarget | None, OMITTED_IF_EMPTY] = None
    ignore_faults: Annotated[bool, OMITTED_IF_EMPTY] = False
    terms: Annotated[Terms | None, OMITTED_IF_EMPTY] = None


class Stay(UndoStep):
    KIND = "stay"
    id: VmId
    move: Move
    stopped: bool
    """Whether the VM's QEMU, if any, was started only to serve its disks."""
    offline: bool = False
    """Whether the migration shuts the guest down."""


class Settle(TaskArguments):
    KIND = "vm.settle"
    TRAITS = Traits(
        title="Resolving the interrupted migration of {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=False,  # The guest is paused until this task has run.
        delays_balancing="",
        cancelled_without=("pool",),  # Only once it has taken the VM back.
        reads=None,
        holds=Holding(
            effect="settle",
            pools="none",
            needs_whole_disks=False,
            displaces_view=True,
            failover="competes",
            is_brief=False,
            despite_rollback=True,
        ),
    )
    id: VmId
    stopped: bool


class Arrive(TaskArguments):
    KIND = "vm.arrive"
    TRAITS = Traits(
        title="Receiving {} from another node",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=("pool",),  # Only once the VM has arrived.
        reads=None,
        holds=Holding(
            effect="receive",
            pools="all",
            needs_whole_disks=True,
            displaces_view=True,
            failover="competes",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: str
    move: str


class ArriveFromSite(Arrive):
    KIND = "site.arrive"
    TRAITS = Traits(
        title="Receiving {} from another site",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project except default",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="receive",
            pools="all",
            needs_whole_disks=True,
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )


class EndArrival(UndoStep):
    KIND = "end_arrival"
    id: VmId
    move: str
    running: bool
    claims: bool = False
    """Whether the arrival marks the directories that it creates. Earlier releases did not."""
