"""The contract between a component and the engine that boots it, and nothing else.

A component's constructor is its dependency list. The engine reads the type hints of ``__init__``:

* ``security: Security`` (a :class:`Component` subclass) is a requirement: started first.
* ``cache: Cache | None`` is optional: ordered after it, started without it. The argument is ``None``
  only where this node has no such component; otherwise ask ``cache.available``.
* anything else (a settings class, :class:`NodeView`, :class:`UndoLog`, …) is a value that the
  composition root or the engine provides, looked up by its type.

Constructors store their arguments and do nothing else: all are called before anything starts.
"""

from __future__ import annotations

import enum
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, ClassVar, Protocol

from novacron.record import Record

if TYPE_CHECKING:
    import trio

JsonObject = dict[str, Any]


class Phase(enum.StrEnum):
    """The four boot phases, in order."""

    PRE_INIT = "pre_init"
    CORE = "core"
    SERVICES = "services"
    POST_INIT = "post_init"


class Criticality(enum.StrEnum):
    """What a component's failure means for the node."""

    CRITICAL = "critical"  # halt: roll back and exit 1
    DEGRADED = "degraded"  # retry, then use the component's fallback; restored in the background
    WARNING = "warning"  # log and continue; restored in the background


class HealthState(enum.StrEnum):
    HEALTHY = "healthy"
    DEGRADED = "degraded"
    UNHEALTHY = "unhealthy"
    UNKNOWN = "unknown"


class HealthDepth(enum.Enum):
    """How thorough a health check is. ``deadline`` is its timeout in seconds."""

    SHALLOW = 0.1
    DEEP = 1.0
    FULL = 5.0

    @property
    def deadline(self) -> float:
        """The health check's timeout, in seconds."""
        return self.value


class Health(Record):
    state: HealthState
    message: str = ""
    details: Mapping[str, Any] = MappingProxyType({})


HEALTHY = Health(HealthState.HEALTHY)


class ComponentState(enum.StrEnum):
    """A component's lifecycle state; the value of the ``state`` label in metrics."""

    PENDING = "pending"
    STARTING = "starting"
    RETRYING = "retrying"
    READY = "ready"
    DEGRADED = "degraded"  # serving on its fallback
    FAILED = "failed"  # not serving; restored in the background unless it was critical
    SKIPPED = "skipped"  # never started, because a required dependency failed
    STOPPING = "stopping"
    STOPPED = "stopped"


class NodeState(enum.StrEnum):
    STARTING = "starting"
    READY = "ready"
    DEGRADED = "degraded"  # ready, but a component serves on its fallback or is down
    STOPPING = "stopping"
    FAILED = "failed"
    STOPPED = "stopped"


UndoHandler = Callable[[Mapping[str, Any]], None]
"""Undoes one recorded effect, given its JSON arguments. Runs in a worker thread, and must be safe
in a later process, when repeated, and when the effect never happened."""


class Component(ABC):
    """One part of a node. See the module docstring for how dependencies are declared."""

    name: ClassVar[str]
    """Unique, lower case, ``[a-z][a-z0-9_]*``; the key of overrides such as ``boot.criticality``."""
    phase: ClassVar[Phase]
    criticality: ClassVar[Criticality]
    start_timeout: ClassVar[float] = 10.0
    """Seconds one attempt of :meth:`initialize` may take; extended by :class:`Progress`, capped by
    the phase's deadline."""
    stop_timeout: ClassVar[float] = 5.0  # seconds before the engine abandons `shutdown`
    undo_handlers: ClassVar[Mapping[str, UndoHandler]] = {}
    """How to undo each kind of effect this component records in :class:`UndoLog`."""

    available: bool = False  # set by the engine: it serves, in full or on its fallback

    def preflight(self) -> None:
        """Check that the component could start, without changing anything (``--check``). Blocks.

        Called on an unstarted component, after its dependencies. Raises the error of a real start.
        """
        return

    @abstractmethod
    async def initialize(self, nursery: trio.Nursery) -> None:
        """Start the component, returning only when it is ready for dependents.

        *nursery* holds all of the component's tasks and is cancelled after :meth:`shutdown`
        returns. A task that raises later means a run-time failure. May be called again after
        :meth:`shutdown`.
        """

    async def health_check(self, depth: HealthDepth) -> Health:
        """Return the component's health within ``depth.deadline`` seconds, changing nothing."""
        return HEALTHY

    async def drain(self) -> None:
        """Stop accepting new work and return when the work in flight is done.

        Called before any :meth:`shutdown`, under the node's drain deadline; may be cancelled.
        """
        return

    @abstractmethod
    async def shutdown(self) -> None:
        """Release all of the component's resources, shielded and under ``stop_timeout``.

        Called once per start attempt, also if :meth:`initialize` failed or was cancelled half-way.
        """

    async def dependency_changed(self, dependency: Component) -> None:
        """Handle a dependency going up, down, or to or from its fallback; see its ``available``."""
        return


class DegradableComponent(Component):
    """A component with a reduced fallback for when :meth:`initialize` has finally failed.

    While the fallback serves, the engine retries ``initialize`` and calls ``shutdown`` after each
    failed attempt; neither may disturb the fallback. It is shut down once ``initialize`` returns.
    """

    @abstractmethod
    async def initialize_fallback(self, nursery: trio.Nursery) -> None:
        """Start the fallback, which must not need what :meth:`initialize` failed on.

        *nursery* is the fallback's own and is cancelled after :meth:`shutdown_fallback` returns.
        """

    @abstractmethod
    async def shutdown_fallback(self) -> None:
        """Release the fallback's resources, also if its start failed half-way."""


class PatientComponent(Component):
    """A component that starts before an external dependency is available, and delays READY."""

    @property
    @abstractmethod
    def complete(self) -> trio.Event:
        """Set once nothing is missing; until then the component reports via :class:`Progress`.

        A task that raises meanwhile fails the boot.
        """


class LoadingComponent(Component):
    """A component that may count as started before it has loaded its code and records.

    Until then, its :meth:`health_check` returns the state ``unknown``.
    """

    on_loaded: Callable[[], None]
    """Set by the engine, which records the time and checks the health. Call it after each load."""


class Announcer(Component):
    """A component that announces externally that the node is READY."""

    waits_for_ready: ClassVar[bool] = True
    """If False, it also announces while READY still waits for a :class:`PatientComponent`."""

    @abstractmethod
    async def announce(self) -> None:
        """Announce that the node is ready, once the boot's last checkpoint is durable.

        An error rolls the boot back; :meth:`shutdown` withdraws the announcement. Called again
        after a component is restored, since an address may have changed.
        """


class FileChange(Record):
    """The configuration keys whose files changed, by outcome."""

    applied: Sequence[str] = ()
    need_restart: Sequence[str] = ()


class ReloadableComponent(Component):
    """A component that applies new settings at run time (SIGHUP)."""

    reloadable_keys: ClassVar[frozenset[str]]
    """Dotted configuration keys that :meth:`reload` can apply; all others need a restart."""
    file_keys: ClassVar[Sequence[str]] = ()
    """Keys that name a file whose content the component caches; see :meth:`reread`."""

    @abstractmethod
    async def reload(self, settings: Any) -> None:
        """Apply new settings, which differ only in :attr:`reloadable_keys`.

        Also called while the component is down or starting; it must then come up with them. If it
        raises, it is called again with the previous settings.
        """

    async def reread(self, key: str) -> FileChange:
        """Re-read the file of *key* after each :meth:`reload`. On error the old content stays."""
        return FileChange()


class ObservableComponent(Component):
    """A component that reports its own statistics on the API's component page."""

    @abstractmethod
    def statistics(self) -> Mapping[str, Any]:
        """Return a JSON-serialisable snapshot of statistics; cheap, never blocks."""


class UndoLog(Protocol):
    """A write-ahead log of effects that outlive the process."""

    async def record(
        self, component: str, kind: str, arguments: Mapping[str, Any], *, until_stop: bool = False
    ) -> str:
        """Durably record an undo step before its effect happens, and return the step's id.

        It is undone if the boot fails before the next checkpoint or, with *until_stop*, if the node
        dies at any time without :meth:`discharge`.
        """

    async def discharge(self, step: str) -> None:
        """Drop an undo step whose effect the component has itself undone or made permanent."""


class Progress(Protocol):
    """Lets a slow start show that it is alive."""

    def advance(self, component: str, message: str, *, extend: float = 5.0) -> None:
        """Report start-up progress and extend the attempt's deadline by *extend* seconds from now.

        Never past the phase's deadline. Also notifies systemd and the live view.
        """


class ComponentStatus(Record):
    name: str
    phase: Phase
    criticality: Criticality
    state: ComponentState
    health: Health
    requires: Sequence[str]
    wants: Sequence[str]
    attempts: int
    restorations: int
    start_seconds: float | None
    """Seconds from entering to ready, retry sleeps included; None while not ready."""
    failure: JsonObject | None
    """``{"error", "what", "why", "remedy", "key", "attempt", "elapsed"}`` of the last failure."""


class NodeView(Protocol):
    """A component's view of the node it runs in. Provided by the engine."""

    @property
    def boot_id(self) -> str:
        """The unique id of this boot of the node."""

    @property
    def state(self) -> NodeState:
        """The node's lifecycle state, such as starting or ready."""

    @property
    def started_at(self) -> float:
        """Wall-clock time of the process start, seconds since the epoch."""

    @property
    def ready_seconds(self) -> float | None:
        """Seconds from the kernel's process start to READY; None before."""

    @property
    def addresses(self) -> dict[str, str]:
        """Addresses served on: ``rest``, ``metrics``, ``peer``, ``dwcp`` → ``host:port``."""

    def publish_address(self, kind: str, address: str) -> None:
        """Publish the address of a component's listener once it is bound."""

    def components(self) -> Sequence[ComponentStatus]:
        """Return the status of every component."""

    def component(self, name: str) -> ComponentStatus:
        """Return the status of component *name*."""

    async def health(self, depth: HealthDepth = HealthDepth.SHALLOW) -> Mapping[str, Health]:
        """Return every component's health by name; shallow results may be up to 5 s old."""

    def degraded(self) -> Sequence[JsonObject]:
        """Return the components that are degraded or down; empty unless the node is degraded.

        Each has ``name``, ``why`` and, if known, ``remedy``, ``key`` and ``fallback``.
        """

    def warnings(self) -> Sequence[str]:
        """Return the node's current warning messages."""

    def warn(self, message: str) -> None:
        """Add a warning to the summary, the report and ``status``, without degrading the node."""

    def withdraw_warning(self, message: str) -> None:
        """Remove a warning added by :meth:`warn`, if present."""

    def request_stop(self, reason: str) -> None:
        """Stop the node in order, as the first SIGTERM does."""

    def report(self) -> JsonObject:
        """Return the boot report so far; see ``docs/reference/boot-report.md``."""

    def alive(self) -> bool:
        """Return whether the event loop is running and no critical component is down."""
