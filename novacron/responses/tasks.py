"""Responses about tasks and events."""

from typing import Annotated, Literal, NotRequired, TypedDict

from novacron.responses.fields import Object
from novacron.responses.plans import Planned
from novacron.responses.task_results import TypedResult

EventKind = Literal["vm", "image", "task", "node"]
ResourceKind = Literal[
    "vm",
    "disk",
    "nic",
    "snapshot",
    "image",
    "backup",
    "backup_target",
    "backup_schedule",
    "trash_entry",
    "model",
]
TaskOutcome = Literal["waiting", "running", "done", "done with warnings", "failed", "cancelled"]
ReportStatus = Literal["ok", "left out", "warning", "failed"]


class TaskResource(TypedDict):
    """Something that a task makes or works on."""

    kind: ResourceKind
    id: str | None
    """Its id, or its name if it has none; null while unknown. A new VM's is known before the VM exists."""
    name: str
    """Its full name; for a backup or a trash entry, that of the VM. Until a file is read, it may be a label."""


class TaskProgress(TypedDict):
    """The progress of a task."""

    done: int
    total: Annotated[int, "The task's total units of work; 0 if unknown."]
    unit: Annotated[str, "Unit of the task's progress: bytes, steps, VMs or empty."]
    text: Annotated[str, "The task's current step."]
    per_second: Annotated[float, "The task's progress in units per second; 0 if unknown."]
    seconds_left: Annotated[float | None, "Estimated task time left; null if unknown."]


class TaskError(TypedDict):
    """Why a task failed."""

    what: str
    why: str
    remedy: str
    code: Annotated[str, "Stable error code, for use by programs."]
    node: NotRequired[Annotated[str, "The node on which the error happened, in a cluster."]]
    missing: NotRequired[Annotated[str, "In a not-found error, the kind of thing that is missing."]]


class TaskStep(TypedDict):
    """A step that a task has begun."""

    text: str
    started_at: float
    finished_at: Annotated[float | None, "Null while it lasts, or if the node has stopped in it."]
    omitted_before: Annotated[int, "How many steps before this one were dropped, to keep 40."]


class ReportItem(TypedDict):
    """A line of a report: one check, VM or trash entry."""

    status: ReportStatus
    name: str
    state: Annotated[str, "What has become of it, in a word or two; empty if `status` says all."]
    text: str
    remedy: str
    vm_id: Annotated[str | None, "The id of the VM that it has made here, for a link."]
    time_label: Annotated[str, "The words that precede `time`, such as `copy as of`."]
    time: float | None


class ReportRemark(TypedDict):
    """A list at the end of a report, such as what a test has not proved."""

    title: str
    lines: list[str]


class TaskReport(TypedDict):
    """A task's result for people. Its words may change; programs read `typed_result`."""

    summary: Annotated[str, "The result in a sentence or two; empty if the title says all."]
    failures: Annotated[list[str], "The parts that have failed although the task is done."]
    warnings: list[str]
    items: list[ReportItem]
    remarks: list[ReportRemark]


class TaskWords(TypedDict):
    """These members of the task that an event is about."""

    title: str
    outcome: Annotated[TaskOutcome | None, "Null if a node of an earlier release has finished it."]
    routine: bool


class Task(TypedDict):
    """An asynchronous operation that continues after the request has returned."""

    id: str
    kind: Annotated[str, "The kind of task: vm.create, image.import, …"]
    subject: Annotated[str, "Name of the VM or image that the task acts on."]
    state: Literal["waiting", "running", "done", "failed", "cancelled"]
    version: Annotated[int, "Increases with each change; used to wait for the next."]
    progress: TaskProgress
    created_at: Annotated[float, "Task creation time; epoch seconds, like all task times."]
    started_at: float | None
    finished_at: float | None
    attempts: int
    caller: Annotated[str, "Who submitted the task, as named in the audit log."]
    error: TaskError | None
    result: Annotated[Object, "The task's result, once it is done; see `typed_result`."]
    resource: NotRequired[TaskResource | None]
    """What the task makes or, failing that, works on: for a disk, NIC or snapshot, its VM. Null for a task about a node, a site or the cluster."""
    created: NotRequired[list[TaskResource]]
    """What the task has made. A task that is not done has made at most trash entries."""
    typed_result: NotRequired[Annotated[TypedResult | None, "Null unless the task is done."]]
    node: Annotated[str, "Name of the node that runs the task."]
    title: Annotated[str, "What the task does, for people: `Creating web`."]
    started_by: Annotated[str, "The person, token, schedule or node behind `caller`, for people."]
    steps: Annotated[list[TaskStep], "Oldest first. Earlier releases have recorded none."]
    routine: NotRequired[Annotated[bool, "Whether it recurs with each backup or copy round."]]
    outcome: NotRequired[TaskOutcome | None]
    """Like `state`, but a task that is done has `failed` if a part of it has, or may have warnings."""
    report: NotRequired[TaskReport | None]
    """Null unless the task is done, or has moved something to the trash."""


class TaskStarted(Planned):
    """A submitted task; poll `GET /tasks/{task}` for its progress."""

    task: Task
    cost: NotRequired[str]
    """The space that the task takes, if it uses a pool whose disks and snapshots are not thin."""


class TaskList(TypedDict):
    """Tasks, newest first."""

    tasks: list[Task]


class EventView(TypedDict):
    """An event: a change to a VM, image, task or node."""

    number: int
    time: Annotated[float, "Time of the event, in seconds since the epoch."]
    kind: EventKind
    subject: Annotated[str, "Id of the VM, image, task or node that changed."]
    name: str
    data: Annotated[Object, "New state of the VM, image, task or node."]
    resource: NotRequired[Annotated[TaskResource | None, "In a task's event, its `resource`."]]
    task: NotRequired[Annotated[TaskWords | None, "In a task's event, its words for people."]]


class EventList(TypedDict):
    """Events, oldest first."""

    events: list[EventView]
    next: Annotated[int, "Event number to pass as `after` in the next request."]
    lost: Annotated[bool, "Whether events after the requested number were discarded."]
