"""The events that the engine publishes while a node boots, runs and stops.

Listeners are called synchronously from the Trio thread, in order: they must not block or raise.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, ClassVar

from novacron.errors import NovaCronError
from novacron.record import Record


class Event(Record):
    """The base class of boot events. ``kind`` is the stable name in JSON lines."""

    kind: ClassVar[str]
    if TYPE_CHECKING:

        @property
        def at(self) -> float:
            """The event time, in seconds since process start."""

    def as_json(self) -> dict[str, Any]:
        """Return the boot event as a JSON-serializable dict."""
        return {"event": self.kind, "at": self.at, **_to_json_value(self._asdict())}


class BootStarted(Event):
    """The graph is valid, the data directory locked; *components* lists names by phase, in order."""

    kind = "boot_started"
    boot_id: str
    at: float
    components: Mapping[str, Sequence[str]]


class PhaseStarted(Event):
    """A phase has started. *deadline* is in seconds since process start."""

    kind = "phase_started"
    phase: str
    at: float
    deadline: float


class PhaseFinished(Event):
    """A phase has ended; *outcome* is ``ready``, ``failed``, ``timeout`` or ``cancelled``."""

    kind = "phase_finished"
    phase: str
    at: float
    outcome: str


class ComponentEntered(Event):
    """A component begins a start attempt; *attempt* counts from 1."""

    kind = "component_entered"
    name: str
    phase: str
    attempt: int
    at: float


class ComponentReady(Event):
    """A component is ready after *seconds*, including retries; *fallback* means degraded."""

    kind = "component_ready"
    name: str
    at: float
    seconds: float
    fallback: bool


class ComponentRetry(Event):
    """A start attempt failed with *error*; the next begins in *delay* seconds."""

    kind = "component_retry"
    name: str
    attempt: int
    delay: float
    error: BaseException
    at: float


class ComponentFailed(Event):
    """A component's last start attempt failed. The node continues without it, or rolls back."""

    kind = "component_failed"
    name: str
    at: float
    error: BaseException


class ComponentSkipped(Event):
    """A component was not started; *because* is a reason such as ``security failed``."""

    kind = "component_skipped"
    name: str
    because: str
    at: float


class ComponentProgress(Event):
    """A slow-starting component reports progress; the next report is due in *extend* seconds."""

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
    """A component has stopped; *error* is what ``shutdown`` raised, or why it was abandoned."""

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
    """A component is fully available again, *seconds* after it failed or fell back."""

    kind = "component_restored"
    name: str
    at: float
    seconds: float


class CheckpointWritten(Event):
    """A checkpoint is durable; the write took *took* seconds."""

    kind = "checkpoint_written"
    name: str
    at: float
    took: float


class RollbackStarted(Event):
    kind = "rollback_started"
    reason: str
    at: float


class UndoRan(Event):
    """An undo step of *component* has run; *error* is None on success."""

    kind = "undo_ran"
    component: str
    step_kind: str
    at: float
    error: BaseException | None = None


class NodeReady(Event):
    """The node is up; *state* is ``ready`` or ``degraded``.

    *degraded* entries have ``name``, ``why`` and, if known, ``remedy``, ``key`` and ``fallback``
    (whether the component runs with reduced function).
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
    """The boot failed and was rolled back; *report_path* is None if saving the report failed."""

    kind = "boot_failed"
    at: float
    failure: Mapping[str, Any]
    rollback: Mapping[str, Any] | None = None
    report_path: str | None = None


class NodeStopping(Event):
    """The node is stopping; *reason* is e.g. ``SIGTERM`` or ``critical component lost: api``."""

    kind = "node_stopping"
    reason: str
    at: float


class NodeStopped(Event):
    """The node has stopped, and the process will exit with *code*."""

    kind = "node_stopped"
    at: float
    code: int


def _to_json_value(value: Any) -> Any:
    if isinstance(value, BaseException):
        return describe_error(value)
    if isinstance(value, float):
        return round(value, 6)
    if isinstance(value, Mapping):
        return {str(key): _to_json_value(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_to_json_value(item) for item in value]
    return value


def as_novacron_error(error: BaseException) -> NovaCronError:
    """Return *error* as a NovaCronError, labelling any other exception as a bug."""
    if isinstance(error, NovaCronError):
        return error
    return NovaCronError(
        str(error) or type(error).__name__,
        why=f"unexpected {type(error).__name__}; this is a bug in NovaCron",
        remedy="report the bug with the boot report and the log; a restart may work around it",
    )


def describe_error(error: BaseException) -> dict[str, str]:
    """Convert an exception into the error object of a boot report."""
    ours = as_novacron_error(error)
    fields = {name: str(getattr(ours, name)) for name in ("what", "why", "remedy", "key")}
    return {"error": type(error).__name__, **fields}
