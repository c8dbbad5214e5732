"""The boot report as it is read back: its fields, checked against their types.

Every time in it is in seconds since the kernel started the process, unless a field says otherwise.
``docs/reference/boot-report.md`` describes the fields; :mod:`novacron.boot.node_view` writes them.
"""

import json
from collections.abc import Iterator
from types import UnionType
from typing import Any, Final, Self, TypedDict, get_args, get_origin, is_typeddict

from novacron.errors import BootError, InvalidError

VERSION: Final = 1
PHASES: Final = ("pre_init", "core", "services", "post_init")


class ErrorFields(TypedDict):
    """An error as an operator reads it."""

    error: str
    what: str
    why: str
    remedy: str
    key: str


class Attempt(TypedDict):
    """One call of ``initialize``; *outcome* is ready, failed, timeout or cancelled."""

    number: int
    start: float
    end: float | None
    outcome: str
    error: ErrorFields | None


class ComponentRecord(TypedDict):
    """One component's boot. *stopped* is when its shutdown was over, null while it serves."""

    name: str
    phase: str
    criticality: str
    requires: list[str]
    wants: list[str]
    state: str
    phase_started: float | None
    eligible: float | None
    started: float | None
    ready: float | None
    attempts: list[Attempt]
    fallback: bool
    retry_sleep: float
    stopped: float | None


class PhaseRecord(TypedDict):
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
    name: str
    at: float
    took: float


class DegradedRecord(TypedDict):
    name: str
    why: str


class ReportFields(TypedDict):
    version: int
    boot_id: str
    pid: int
    started: float
    state: str
    schedule: str | None
    max_concurrency: int | None
    seconds: float | None
    prelude: list[PreludeRecord]
    phases: list[PhaseRecord]
    components: list[ComponentRecord]
    checkpoints: list[CheckpointRecord]
    rollback: dict[str, Any] | None
    recovered: dict[str, Any] | None
    warnings: list[str]
    degraded: list[DegradedRecord]
    failure: ErrorFields | None
    critical_path: list[str]
    efficiency: float | None
    addresses: dict[str, str]


class ReportError(BootError, InvalidError):
    """A boot report cannot be read: damaged, cut short, or of a version this code does not know."""

    code = "boot.report"


class Report:
    """A boot report. ``data`` is the JSON object; the other attributes are its most used fields."""

    def __init__(self, data: dict[str, Any]) -> None:
        self.data: Final = data
        self.boot_id: str = data["boot_id"]
        self.started: float = data["started"]
        """Epoch seconds of the process start."""
        self.state: str = data["state"]
        self.seconds: float | None = data["seconds"]
        """Seconds to READY or to failure; None while booting."""
        self.prelude: list[PreludeRecord] = data["prelude"]
        self.phases: list[PhaseRecord] = data["phases"]
        self.components: list[ComponentRecord] = data["components"]
        self.checkpoints: list[CheckpointRecord] = data["checkpoints"]
        self.failure: dict[str, Any] | None = data["failure"]

    @classmethod
    def from_json(cls, value: Any) -> Self:
        """Check *value*'s shape and wrap it; unknown fields are kept, so newer reports read.

        Raises:
          ReportError: *value* is not a boot report this code understands.
        """
        version = isinstance(value, dict) and value.get("version")
        if type(version) is int and version != VERSION:
            raise ReportError(
                "cannot read the boot report",
                why=f"it has version {version}, this code reads version {VERSION}",
                remedy="analyse it with the release that wrote it",
            )
        for why in _mismatches(value, ReportFields, "report"):
            raise ReportError("cannot read the boot report", why=why)
        return cls(value)

    @classmethod
    def loads(cls, text: str | bytes) -> Self:
        """Parse JSON text.

        Raises:
          ReportError: it is not JSON, or not a boot report.
        """
        try:
            value = json.loads(text)
        # RecursionError: "[[[[…" from a damaged file; the parser gives up, the reader must not.
        except (ValueError, RecursionError) as exc:
            raise ReportError("cannot read the boot report", why=f"it is not JSON ({exc})") from exc
        return cls.from_json(value)

    def dumps(self, *, indent: int | None = None) -> str:
        return json.dumps(self.data, indent=indent, ensure_ascii=False, allow_nan=False)

    @property
    def last_moment(self) -> float:
        """The greatest time in the report: where its time axis ends."""
        moments = [0.0, self.seconds or 0.0]
        moments += [record["end"] for record in self.prelude]
        moments += [phase["end"] or phase["start"] for phase in self.phases]
        moments += [end for component in self.components if (end := finished(component))]
        moments += [checkpoint["at"] for checkpoint in self.checkpoints]
        return float(max(moments))


def finished(component: ComponentRecord) -> float | None:
    """When the component's start was over, well or badly; None while it runs or never began."""
    if component["ready"] is not None:
        return component["ready"]
    if component["attempts"]:
        return component["attempts"][-1]["end"]
    return None


def _mismatches(value: Any, kind: Any, where: str) -> Iterator[str]:
    """A sentence for each place in *value* that is not of the type *kind*."""
    if isinstance(kind, UnionType):  # Always `X | None`.
        if value is None:
            return
        kind = get_args(kind)[0]
    expected = dict if is_typeddict(kind) else get_origin(kind) or kind
    # Exact types: bool is an int to isinstance, but `true` is no time.
    if type(value) is not expected and (type(value), expected) != (int, float):
        yield f"{where} is {type(value).__name__}, not {expected.__name__}"
    elif expected is float and not abs(value) < 1e300:
        yield f"{where} is not a finite number"
    elif expected is list:
        for index, item in enumerate(value):
            yield from _mismatches(item, get_args(kind)[0], f"{where}[{index}]")
    elif is_typeddict(kind):
        for field, inner in kind.__annotations__.items():
            if field in value:
                yield from _mismatches(value[field], inner, f"{where}.{field}")
            else:
                yield f"{where} has no {field}"
