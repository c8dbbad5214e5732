"""The boot report's schema, parsing and validation.

Every time in it is in seconds since the kernel started the process, unless a field says otherwise.
``docs/reference/boot-report.md`` is generated from the types; :mod:`.node_view` writes the fields.
"""

import json
from collections.abc import Iterator
from types import UnionType
from typing import (
    TYPE_CHECKING,
    Any,
    Final,
    NotRequired,
    Self,
    TypedDict,
    cast,
    get_args,
    get_origin,
    is_typeddict,
)

from novacron.errors import BootError, InvalidError

if TYPE_CHECKING:
    from novacron import responses

VERSION: Final = 1
PHASES: Final = ("pre_init", "core", "services", "post_init")


class ErrorFields(TypedDict):
    """An error, as the operator sees it. Parts that are unknown are empty."""

    error: str
    """The class of the error."""
    what: str
    why: str
    remedy: str
    key: str
    """The configuration key."""


class Attempt(TypedDict):
    """One attempt to start a component."""

    number: int
    start: float
    end: float | None
    outcome: str
    """ready, failed, timeout or cancelled."""
    error: ErrorFields | None


class ComponentRecord(TypedDict):
    """One component's part in the boot."""

    name: str
    phase: str
    criticality: str
    requires: list[str]
    wants: list[str]
    """Its optional dependencies."""
    state: str
    """pending, starting, retrying, ready, degraded, failed, skipped, stopping or stopped."""
    phase_started: float | None
    eligible: float | None
    """When its dependencies were settled and a slot was free."""
    started: float | None
    ready: float | None
    """When it began to serve, in full or on its fallback."""
    loaded: NotRequired[float | None]
    """When a feature had first loaded its code and records, which may be after READY. Other
    components lack this field."""
    attempts: list[Attempt]
    fallback: bool
    retry_sleep: float
    """The time between its attempts, in all."""
    stopped: float | None
    """When its shutdown ended."""


class PhaseRecord(TypedDict):
    """A phase that the boot has entered. Its outcomes are those of an attempt."""

    name: str
    start: float
    end: float | None
    deadline: float
    outcome: str | None


class PreludeRecord(TypedDict):
    """A step before the engine ran: interpreter, imports, configuration."""

    name: str
    start: float
    end: float


class CheckpointRecord(TypedDict):
    """A checkpoint that was written to disk."""

    name: str
    at: float
    took: float


class DegradedRecord(TypedDict):
    """An impaired component. Where known, it also has ``remedy``, ``key`` and ``fallback``."""

    name: str
    why: str


class ReportFields(TypedDict):
    """The whole report. A saved one ends with ``checksum``, a CRC-32 of the preceding text."""

    version: int
    """The layout of the report. Added fields do not change it, so ignore unknown ones."""
    boot_id: str
    pid: int
    started: float
    """The start of the process, in seconds since the epoch."""
    state: str
    """starting, ready, degraded, stopping, failed or stopped."""
    schedule: str | None
    """As configured, like ``max_concurrency``; null after an early failure."""
    max_concurrency: int | None
    seconds: float | None
    """The time to READY, or to the end of the rollback."""
    all_loaded: NotRequired[float | None]
    """When the last feature had loaded; null while one has not. The report that was saved at READY
    gains this and ``loaded`` afterwards, and changes in nothing else."""
    prelude: list[PreludeRecord]
    phases: list[PhaseRecord]
    components: list[ComponentRecord]
    checkpoints: list[CheckpointRecord]
    rollback: dict[str, Any] | None
    """``reason``, ``stopped`` (names, in order), ``undone`` (steps), ``failures`` and ``took``."""
    recovered: dict[str, Any] | None
    """The cleanup after a crash: ``boot_id``, ``checkpoint``, ``undone`` and ``failures``."""
    warnings: list[str]
    degraded: list[DegradedRecord]
    failure: ErrorFields | None
    """It also has ``component``, ``phase``, ``attempt`` and ``elapsed``."""
    critical_path: list[str]
    efficiency: float | None
    """The least time that the components need, as a fraction of the time that the phases took."""
    addresses: dict[str, str]
    """``host:port`` by listener: ``rest``, ``metrics``, ``peer`` and ``dwcp``."""
    configuration_digest: NotRequired[str]
    """The SHA-256 of the validated configuration."""


class ReportError(BootError, InvalidError):
    """A boot report is corrupt, truncated, or of an unsupported version."""

    code = "boot.report"


class BootReport:
    """A boot report. ``data`` is the JSON object; the other attributes are its most used fields."""

    def __init__(self, data: dict[str, Any]) -> None:
        self.data: Final = data
        self.boot_id: str = data["boot_id"]
        self.started: float = data["started"]  # the process start, in seconds since the epoch
        self.state: str = data["state"]
        self.seconds: float | None = data["seconds"]  # to READY or failure; None while booting
        self.all_loaded: float | None = data.get("all_loaded")
        self.prelude: list[PreludeRecord] = data["prelude"]
        self.phases: list[PhaseRecord] = data["phases"]
        self.components: list[ComponentRecord] = data["components"]
        self.checkpoints: list[CheckpointRecord] = data["checkpoints"]
        self.failure: dict[str, Any] | None = data["failure"]

    @classmethod
    def from_json(cls, value: Any) -> Self:
        """Validate and wrap a JSON boot report, preserving unknown fields. Raises ReportError."""
        version = isinstance(value, dict) and value.get("version")
        if type(version) is int and version != VERSION:
            raise ReportError(
                "cannot read the boot report",
                why=f"unsupported report version {version}, expected {VERSION}",
                remedy="analyze the report with the release that wrote it",
            )
        for why in _type_errors(value, ReportFields, "report"):
            raise ReportError("cannot read the boot report", why=why)
        return cls(value)

    @classmethod
    def loads(cls, text: str | bytes) -> Self:
        """Parse a boot report from JSON text. Raises ReportError if it is invalid."""
        try:
            value = json.loads(text)
        # Deep nesting in a corrupt file raises RecursionError.
        except (ValueError, RecursionError) as exc:
            raise ReportError("cannot read the boot report", why=f"invalid JSON ({exc})") from exc
        return cls.from_json(value)

    def dumps(self, *, indent: int | None = None) -> str:
        """Serialize the boot report as JSON text."""
        return json.dumps(self.data, indent=indent, ensure_ascii=False, allow_nan=False)

    def view(self) -> "responses.BootReport":
        """Return the report for the API, with the fields that only its own release knows."""
        return cast("responses.BootReport", self.data)

    def summary(self) -> "responses.BootSummary":
        """Return the boot's id, outcome, duration and failed components."""
        return {
            "boot_id": self.boot_id,
            "started": self.started,
            "state": self.state,
            "seconds": self.seconds,
            "degraded": [entry["name"] for entry in self.data["degraded"]],
            "failure": (self.failure or {}).get("component"),
        }

    def load_times(self) -> dict[str, float | None]:
        """Return when each feature loaded, earliest first; those that did not come last."""
        times = [(one["name"], one["loaded"]) for one in self.components if "loaded" in one]
        return dict(sorted(times, key=lambda item: (item[1] is None, item[1] or 0.0)))

    @property
    def end_time(self) -> float:
        """Where the report's time axis ends; features may load later."""
        moments = [0.0, self.seconds or 0.0]
        moments += [record["end"] for record in self.prelude]
        moments += [phase["end"] or phase["start"] for phase in self.phases]
        moments += [end for component in self.components if (end := finish_time(component))]
        moments += [checkpoint["at"] for checkpoint in self.checkpoints]
        return float(max(moments))


def finish_time(component: ComponentRecord) -> float | None:
    """Return when a component's startup succeeded or failed; None if unfinished or not begun."""
    if component["ready"] is not None:
        return component["ready"]
    if component["attempts"]:
        return component["attempts"][-1]["end"]
    return None


def _type_errors(value: Any, kind: Any, where: str) -> Iterator[str]:
    """Yield a message for each part of *value* that does not match the type *kind*."""
    if get_origin(kind) is NotRequired:
        kind = get_args(kind)[0]
    if isinstance(kind, UnionType):  # Always `X | None`.
        if value is None:
            return
        kind = get_args(kind)[0]
    expected = dict if is_typeddict(kind) else get_origin(kind) or kind
    # Compare exact types: isinstance would accept a bool as an int.
    if type(value) is not expected and (type(value), expected) != (int, float):
        yield f"{where} is {type(value).__name__}, not {expected.__name__}"
    elif expected is float and not abs(value) < 1e300:
        yield f"{where} is not a finite number"
    elif expected is list:
        for index, item in enumerate(value):
            yield from _type_errors(item, get_args(kind)[0], f"{where}[{index}]")
    elif is_typeddict(kind):
        for field, inner in kind.__annotations__.items():
            if field in value:
                yield from _type_errors(value[field], inner, f"{where}.{field}")
            elif field in kind.__required_keys__:
                yield f"{where} has no {field}"
