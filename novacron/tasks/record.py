"""The stored record of a task."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Literal, cast

from pydantic import Field

from novacron.errors import VmConflictError, VmError
from novacron.files.stored import OMITTED_IF_EMPTY, Stored, new_id
from novacron.pacing import clock
from novacron.tasks.kinds import declare, holding_of, traits_of
from novacron.tasks.progress import Progress
from novacron.tasks.requesters import Requester, describe_requester
from novacron.tasks.resources import resource_of_task
from novacron.tasks.steps import Steps
from novacron.tasks.titles import title_of
from novacron.tasks.traits import Holding, Traits

if TYPE_CHECKING:
    from novacron import responses

TaskState = Literal["waiting", "running", "done", "failed", "cancelled"]
ENDED = frozenset({"done", "failed", "cancelled"})
NO_PROGRESS = Progress()


class TaskArguments(Stored):
    """The stored arguments of one kind of task. Never rename a field; new ones need a default.

    A class that names a ``KIND`` also declares its ``TRAITS``, and may not inherit them.
    """

    KIND: ClassVar[str]
    TRAITS: ClassVar[Traits]

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        if "KIND" in vars(cls):
            if "TRAITS" not in vars(cls):
                raise TypeError(f"{cls.__name__} has no TRAITS; see novacron/tasks/traits.py")
            declare(cls.KIND, cls.TRAITS)

    @classmethod
    def kinds(cls) -> set[str]:
        """Return the kinds of this class and of its subclasses."""
        own = {cls.KIND} if "KIND" in vars(cls) else set()
        return own.union(*(subclass.kinds() for subclass in cls.__subclasses__()))

    @classmethod
    def audit_facts(cls, task: Task) -> Mapping[str, str | list[str]]:
        """Return the ids of the VMs that *task* brings to this node, for the audit log."""
        return {}

    @classmethod
    def audited_task(cls, task: Task) -> str:
        """Return the id of the task whose facts the audit log records for *task*."""
        return task.id


class UndoStep(Stored):
    """How to roll back one effect; stored under the same rules as :class:`TaskArguments`."""

    KIND: ClassVar[str]


def without_passwords(arguments: dict[str, Any]) -> dict[str, Any]:
    """Return stored *arguments* without the sealed password of a guest, at any depth.

    The history of tasks outlasts the first boot, after which no record may have the password.
    """
    return {
        name: without_passwords(value) if isinstance(value, dict) else value
        for name, value in arguments.items()
        if not (name == "password" and isinstance(value, dict) and "sealed" in value)
    }


class Undo(Stored):
    """The stored form of an :class:`UndoStep`."""

    kind: str
    arguments: dict[str, Any] = Field(default_factory=dict)


class LastingEffect(Stored):
    """What a task has done that no rollback undoes. Its error says so, however the task ends."""

    what: str
    remedy: str


class Task(Stored):
    id: str = Field(default_factory=new_id)
    kind: str
    subject: str = ""
    """Display name of the VM or image."""
    arguments: dict[str, Any] = Field(default_factory=dict)
    holds: tuple[str, ...] = ()
    """Ids of the VMs and images to which the task has exclusive access."""
    caller: str = ""
    requester: Annotated[Requester, OMITTED_IF_EMPTY] = Field(default_factory=dict)
    """The person behind the caller."""
    state: TaskState = "waiting"
    created_at: float = Field(default_factory=clock.wall)
    started_at: float | None = None
    finished_at: float | None = None
    deadline: float | None = None
    """Seconds that all attempts together may take."""
    attempts: int = 0
    most_attempts: int = 1
    resumes: bool = False
    """Whether the task runs again, instead of failing, after a node stop interrupted it."""
    overtakes: bool = False
    """Whether the task runs at once, without waiting for the task that holds its resources."""
    if_match: Annotated[tuple[str, ...], OMITTED_IF_EMPTY] = ()
    """The ETags of which its VM must have one when its turn comes; empty once that has held."""
    undo: tuple[Undo, ...] = ()
    lasting_effect: Annotated[LastingEffect | None, OMITTED_IF_EMPTY] = None
    rollback_error: str = ""
    """Why the last undo step failed; it is retried before the next task on the same resources."""
    error: dict[str, str] | None = None
    result: dict[str, Any] = Field(default_factory=dict)
    steps: Annotated[Steps, OMITTED_IF_EMPTY] = ()
    """Stored here once the task has ended; until then its entry has them."""

    @property
    def title(self) -> str:
        """What the task does, to begin a message."""
        return title_of(self.kind, self.subject)

    @property
    def traits(self) -> Traits:
        return traits_of(self.kind)

    @property
    def holding(self) -> Holding:
        """What the task needs and does while it holds a VM."""
        return holding_of(self.kind)

    def reads(self, id: str) -> bool:
        """Return whether the task reads the disks of the VM *id* without holding it."""
        reading = self.traits.reads
        return reading is not None and self.arguments.get(reading.id_at) == id

    def resource(self) -> responses.TaskResource | None:
        """Return what the task makes or works on."""
        return resource_of_task(
            self.id, self.kind, self.subject, self.arguments, self.holds, self.result
        )

    def view(
        self, version: int = 0, progress: Progress = NO_PROGRESS, node: str = "", steps: Steps = ()
    ) -> responses.Task:
        """Return the task as the API shows it; :mod:`novacron.api.typed_tasks` adds the rest."""
        return {
            "id": self.id,
            "kind": self.kind,
            "subject": self.subject,
            "state": self.state,
            "version": version,
            "progress": {
                "done": progress.done,
                "total": progress.total,
                "unit": progress.unit,
                "text": progress.text,
                "per_second": progress.per_second,
                "seconds_left": progress.seconds_left,
            },
            "created_at": self.created_at,
            "started_at": self.started_at,
            "finished_at": self.finished_at,
            "attempts": self.attempts,
            "caller": self.caller,
            "error": cast("responses.TaskError | None", self.error),  # as stored
            "result": self.result,
            "resource": self.resource(),
            "node": node,
            "title": title_of(self.kind, self.subject, node),
            "started_by": describe_requester(self.caller, self.requester),
            "steps": [step.view() for step in self.steps or steps],
        }


def check_done(task: Task) -> None:
    """Raise the task's error, with its original class, if the task failed or was cancelled."""
    if task.state != "done":
        error = task.error or {}
        code = error.get("code")
        kinds = (kind for kind in VmError.__subclasses__() if kind.code == code)
        kind = next(kinds, VmError if code == "task.unexpected" else VmConflictError)
        # A class with its own constructor, such as QEMU's refusal, needs more than a record has.
        raise (VmError if "__init__" in vars(kind) else kind)(
            error.get("what") or f"{task.title} was {task.state}",
            why=error.get("why", ""),
            remedy=error.get("remedy", ""),
            missing=error.get("missing"),
        ).on_node(error.get("node"))
