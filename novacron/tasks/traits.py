"""The traits that each kind of task declares on its class, as ``TRAITS``.

No trait has a default, so a new task cannot forget one. Other modules ask for a trait, and keep no
lists of kinds. ``docs/reference/tasks.md`` prints what each task has declared.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal

from novacron.record import Record

if TYPE_CHECKING:
    from novacron import responses

DERIVED_ID: Final = "(derived)"
"""As :attr:`Resource.id_at`: the id of the new VM follows from the id of the task."""

ReportForm = Literal[
    "plain",
    "cluster test",
    "drain",
    "undrain",
    "rebalance",
    "shutdown",
    "import",
    "restore all",
    "site test",
    "site recovery",
]


class Resource(Record):
    """What a task makes or works on, as the API reports it."""

    kind: responses.ResourceKind | Literal["vm_or_trash_entry", "backup_or_target"]
    """For the last two, the task's subject or its result decides."""
    id_at: str
    """The path of the resource's id in the task's arguments. Empty if only the result has it."""
    makes: responses.ResourceKind | None
    """What the task creates: the resource itself, or a part of it."""


class Reading(Record):
    """How a task reads a VM's disks without holding the VM."""

    id_at: str
    """The argument that has the VM's id."""
    reader: Literal["backup", "export"]
    """The task's column in the table of disk claims."""


class Holding(Record):
    """What a task needs and does while it holds a VM, which no other task can then use."""

    effect: Literal[
        "none", "create", "start", "stop", "restart", "delete", "pause", "send", "settle", "receive"
    ]
    """What the task does to the VM's life. The properties below say what follows from that.

    ``create``: the VM is shown as being created, and may have its record before its files.
    ``pause``: the task may pause the guest for a while.
    ``send``, ``settle``, ``receive``: it migrates the VM away, decides an unfinished hand-over, or
    takes the VM in.
    """
    pools: Literal["all", "not given up", "not scrapped", "none"]
    """Which of the VM's pools must be available.

    ``not given up`` suits a task that only removes things. ``not scrapped`` is the same, but the
    task first gives up each pool that was taken out of the configuration and whose storage is gone.
    With ``none``, the task also runs after an I/O error and while the disks are being copied.
    """
    needs_whole_disks: bool | str
    """Whether the task is refused while a live restore or an import still copies the VM's disks.

    A task that is only a step of a request names that request for the refusal: ``"back up {}"``.
    """
    displaces_view: bool
    """Whether the task ends a view of the VM's disks. It must if it touches a disk's volumes or
    block nodes. Every task that holds a VM displaces a round to its replica."""
    failover: Literal["stays", "yields", "competes", "suspended"]
    """What becomes of the VM's fail-over meanwhile.

    ``stays``: the task changes only the process, so another node may take the VM at any time.
    ``yields``: it changes overlays, only through ``SharedVolumes``, and a takeover cancels it.
    ``competes``: it migrates the VM, which a takeover wins unless the destination is first.
    ``suspended``: no other node may take the VM until the task has ended.
    """
    is_brief: bool
    """Whether the task only creates or deletes the snapshot of a backup or a round. Nobody has
    asked for such a task, so an edit waits for it instead of being refused."""
    despite_rollback: bool
    """Whether the task runs even if the rollback of an earlier one fails again, as a stop must."""

    @property
    def starts_guest(self) -> bool:
        """Whether a forced stop has to cancel the task."""
        return self.effect in ("start", "restart")

    @property
    def ends_guest(self) -> bool:
        """Whether the task ends the present QEMU process."""
        return self.effect in ("stop", "restart", "delete")

    @property
    def leaves_vm_off(self) -> bool:
        return self.ends_guest and not self.starts_guest

    @property
    def changes_only_power(self) -> bool:
        return self.effect in ("start", "stop", "restart")

    @property
    def may_lack_files(self) -> bool:
        """Whether the VM may have a record, but no files, during the task."""
        return self.effect in ("create", "delete")

    @property
    def hands_over(self) -> bool:
        """Whether another node may begin to run the VM during the task."""
        return self.effect in ("send", "settle")

    @property
    def migrates(self) -> bool:
        """Whether the task is either side of a migration."""
        return self.hands_over or self.effect == "receive"

    @property
    def relies_on_pause(self) -> bool:
        """Whether a paused guest must stay paused until the task has ended."""
        return self.hands_over or self.effect == "pause"

    @property
    def runs_with_hung_qemu(self) -> bool:
        """Whether the task runs although QEMU does not let go of a view."""
        return self.failover == "stays" or self.ends_guest


class Traits(Record):
    """Everything that other modules need to know about one kind of task."""

    title: str
    """What the task does, in an operator's words: ``"Creating {}"``. "is done" or "failed" may follow.

    ``{}`` is the task's subject or, if it has none, its node.
    """
    report: ReportForm
    """How :mod:`novacron.tasks.reports` words the result. ``plain`` suits a task about one thing."""
    resource: Resource | None
    """None for a task about a node, a site or the cluster."""
    visible_to: Literal["project", "project except default", "no member"]
    """Which members of projects see the task. The project is the one that its subject names."""
    takes_slot: bool
    """Whether the task counts against ``orchestration.parallel_tasks``. One that waits for other
    tasks must not, or it could keep them from running."""
    delays_balancing: str
    """For a task that has planned with the hosts as they were: what automatic balancing says that
    it waits for. Empty for a task that holds up only its own VM."""
    cancelled_without: tuple[Literal["link", "pool"], ...]
    """The losses of its host after which the task is cancelled, so that its VM can leave.

    ``link`` suits a task that can take hours; its rollback still has the pools. ``pool`` is safe
    only if the VM's record leads to all of the guest's writes at each step of the task, because the
    VM leaves while the rollback waits for the pool.
    """
    reads: Reading | None
    holds: Holding | None
    """None for a task that holds no VM."""
