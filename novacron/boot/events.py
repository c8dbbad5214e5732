"""The events that the engine publishes while a node boots, runs and stops.

Listeners are called synchronously from the Trio thread, in order, between two steps of the engine:
they must neither block nor raise.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, ClassVar

from novacron.errors import NovaCronError
from novacron.record import Record


class Event(Record):
    """Root of all events. ``kind`` is the stable name in JSON lines."""

    kind: ClassVar[str]
    if TYPE_CHECKING:

        @property
        def at(self) -> float:
            """A field of every event: seconds since the kernel started this process."""

    def as_json(self) -> dict[str, Any]:
        return {"event": self.kind, "at": self.at, **_plain(self._asdict())}


class BootStarted(Event):
    """The graph is sound and the data directory is ours; nothing has been entered yet.

    *components*: names by phase, in the order the phases run.
    """

    kind = "boot_started"
    boot_id: str
    at: float
    components: Mapping[str, Sequence[str]]


class PhaseStarted(Event):
    """*deadline* is seconds since process start too, not a duration."""

    kind = "phase_started"
    phase: str
    at: float
    deadline: float


class PhaseFinished(Event):
    """*outcome*: ``ready``, ``failed``, ``timeout`` or ``cancelled``."""

    kind = "phase_finished"
    phase: str
    at: float
    outcome: str


class ComponentEntered(Event):
    """Attempt number *attempt* (from 1) of a component's start begins."""

    kind = "component_entered"
    name: str
    phase: str
    attempt: int
    at: float


class ComponentReady(Event):
    """*seconds* from entering to ready, retry sleeps included; *fallback*: it serves with less."""

    kind = "component_ready"
    name: str
    at: float
    seconds: float
    fallback: bool


class ComponentRetry(Event):
    """Attempt *attempt* failed with *error*; the next one begins in *delay* seconds."""

    kind = "component_retry"
    name: str
    attempt: int
    delay: float
    error: BaseException
    at: float


class ComponentFailed(Event):
    """No attempt is left. The node goes on without the component, or rolls back."""

    kind = "component_failed"
    name: str
    at: float
    error: BaseException


class ComponentSkipped(Event):
    """Never entered, *because* of a sentence such as ``security failed``."""

    kind = "component_skipped"
    name: str
    because: str
    at: float


class ComponentProgress(Event):
    """A slow start shows that it is alive.

    *extend*: seconds until the next such event at the latest.
    """

    kind = "component_progress"
    name: str
    message: str
    at: float
    extend: float = 5.0


class ComponentStopping(Event):
    kind = "component_stopping"
    name: str
    at: float


class ComponentStopped(Event):
    """*error*: what ``shutdown`` raised, or why the engine went on without it."""

    kind = "component_stopped"
    name: str
    at: float
    error: BaseException | None = None


class ComponentLost(Event):
    """A component that was ready failed at run time."""

    kind = "component_lost"
    name: str
    at: float
    error: BaseException


class ComponentRestored(Event):
    """It serves in full again, *seconds* after it was lost or fell back."""

    kind = "component_restored"
    name: str
    at: float
    seconds: float


class CheckpointWritten(Event):
    """*took* is the seconds the durable write cost."""

    kind = "checkpoint_written"
    name: str
    at: float
    took: float


class RollbackStarted(Event):
    kind = "rollback_started"
    reason: str
    at: float


class UndoRan(Event):
    """Undo step *step_kind* of *component* ran; ``None`` as *error* means it worked."""

    kind = "undo_ran"
    component: str
    step_kind: str
    at: float
    error: BaseException | None = None


class NodeReady(Event):
    """*state* is ``ready`` or ``degraded``; *degraded* holds ``{"name", "why", …}`` objects.

    *degraded* entries: ``name``, ``why`` and, where known, ``remedy``, ``key`` and
    ``fallback`` (whether it serves with less rather than not at all).
    """

    kind = "node_ready"
    state: str
    at: float
    seconds: float
    degraded: Sequence[Mapping[str, Any]]
    addresses: Mapping[str, str]
    data_dir: str
    log_file: str | None
    warnings: Sequence[str]


class BootFailed(Event):
    """The boot is over without READY, and everything has been rolled back.

    *failure* is the report's ``failure`` object, *rollback* its ``rollback`` object; *report_path*
    names the file that holds the whole report, where it could be written.
    """

    kind = "boot_failed"
    at: float
    failure: Mapping[str, Any]
    rollback: Mapping[str, Any] | None = None
    report_path: str | None = None


class NodeStopping(Event):
    """*reason*: ``SIGTERM``, ``SIGINT``, ``critical component lost: database``, …"""

    kind = "node_stopping"
    reason: str
    at: float


class NodeStopped(Event):
    """*code* is the exit code the process will end with."""

    kind = "node_stopped"
    at: float
    code: int


def _plain(value: Any) -> Any:
    if isinstance(value, BaseException):
        return describe_error(value)
    if isinstance(value, float):
        return round(value, 6)
    if isinstance(value, Mapping):
        return {str(key): _plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_plain(item) for item in value]
    return value


def as_ours(error: BaseException) -> NovaCronError:
    """*error* in an operator's terms. A foreign exception is a bug, and the message says so: the
    operator should not search the configuration for it."""
    if isinstance(error, NovaCronError):
        return error
    return NovaCronError(
        str(error) or type(error).__name__,
        why=f"an unexpected {type(error).__name__}, which is a fault of NovaCron's own",
        remedy="report it with the boot report and the log; starting again may get past it",
    )


def describe_error(error: BaseException) -> dict[str, str]:
    """The report's error object."""
    ours = as_ours(error)
    fields = {name: str(getattr(ours, name)) for name in ("what", "why", "remedy", "key")}
    return {"error": type(error).__name__, **fields}
