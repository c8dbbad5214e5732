"""The base of the components of the VM layer; docs/internals/architecture.md shows how to add one.

A feature is a package with a light ``component`` module, which every boot imports, and a ``wiring``
module, which imports and constructs the rest. Callers have two verbs, as with a hook:
``await feature.use()`` waits for its objects, and ``feature.loaded`` takes them if they are there.
"""

from __future__ import annotations

import enum
import math
from abc import abstractmethod
from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Any, ClassVar, Final, Generic, TypeVar

import trio

from novacron.component import (
    HEALTHY,
    ComponentState,
    Criticality,
    Health,
    HealthDepth,
    HealthState,
    LoadingComponent,
    NodeState,
    ObservableComponent,
    Phase,
)
from novacron.orchestration.frame.peer_routes import serve_on_demand
from novacron.orchestration.frame.peers import PeerStartingError
from novacron.orchestration.host.hooks import Hook, Provider
from novacron.pacing.timeouts import hang_timeout
from novacron.vm.errors import VmUnavailableError

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.component import Orchestration
    from novacron.orchestration.frame.controller import BackgroundWork
    from novacron.orchestration.host import Host
    from novacron.orchestration.host.context import NodeContext
    from novacron.orchestration.host.promises import PromisePart

LOAD_DELAY_SECONDS: Final = 1.0
"""After READY. Imports hold the GIL, so they would delay the first requests."""
START_POLL_SECONDS: Final = 0.05


class Loads(enum.Enum):
    """When a feature's code and records load."""

    BEFORE_READY = enum.auto()
    AFTER_READY = enum.auto()
    """On first use, or else after LOAD_DELAY_SECONDS. It is brought forward if running VMs need
    the feature, if one that loads before READY requires it, or if a task is unfinished."""


class FeatureServices:
    """A feature's objects. Constructing them registers their tasks and peer calls.

    They last as long as the host's records, also across restarts of their component: other
    features and running tasks hold them.
    """

    async def open(self) -> None:
        """Load the feature's records. Waits for no other node; called again if it has raised."""

    def background_work(self) -> Sequence[BackgroundWork]:
        """Return the loops and controllers, which run from READY while the component is up."""
        return ()

    async def leave(self) -> None:
        """Tell the other nodes that this one stops, while it can still reach them. Idempotent."""

    @property
    def health_problem(self) -> str:
        return ""


Services = TypeVar("Services", bound=FeatureServices)
Required = TypeVar("Required", bound=FeatureServices)
T = TypeVar("T")


class Feature(LoadingComponent, ObservableComponent, Generic[Services]):
    """*required* are the features that it builds on; they load first."""

    loads: ClassVar[Loads]
    phase: ClassVar[Phase] = Phase.SERVICES
    criticality: ClassVar[Criticality] = Criticality.DEGRADED
    start_timeout: ClassVar[float] = 20.0
    peer_calls: ClassVar[tuple[str, ...]] = ()
    """The methods that it serves to other nodes, which are answered before its code is loaded."""

    host: Host
    context: NodeContext

    def __init__(self, orchestration: Orchestration, *required: Feature[Any]) -> None:
        self.orchestration = orchestration
        self.loaded: Services | None = None
        """The feature's objects, once they are constructed and open."""
        self._required = required
        self._built: Services | None = None
        self._work: Sequence[BackgroundWork] = ()
        self._is_started = False
        self._loads_at_start = False
        self._wanted = trio.Event()
        self._changed = trio.Event()
        # Not at its start: a component that never starts must still be known to be missing.
        orchestration.features[type(self)] = self

    @abstractmethod
    def build(self) -> Services:
        """Construct the feature's objects, with the package's ``wiring`` module."""

    def _services_of(self, kind: type[Feature[Required]]) -> Required:
        """Return the objects of a required feature, for :meth:`build`."""
        [services] = [one.loaded for one in self._required if isinstance(one, kind)]
        assert services is not None
        return services

    def _provide(self, hook: Hook[T], select: Callable[[Services], T]) -> None:
        """Fill *hook* with one of the feature's objects."""

        def take() -> T | None:
            return None if self.loaded is None else select(self.loaded)

        async def wait() -> T:
            # Unlike a new request, a task that is under way goes on while the component restarts.
            await self.orchestration.wait_open()
            return select(await self._load())

        def is_down() -> bool:
            return not self.available or (self._loads_at_start and self.loaded is None)

        hook.provider = Provider(take, wait, is_down, self.unavailable_error)

    def _promise(self, select: Callable[[Services], PromisePart]) -> None:
        """Contribute the feature's part of what holds for a VM."""
        self._provide(self.orchestration.hooks.promises.setdefault(self.name, Hook()), select)

    async def is_needed_by_running_vms(self) -> bool:
        """Return whether it cannot wait until after READY. The cluster state is not readable yet."""
        return False

    def attach(self, host: Host, context: NodeContext) -> None:
        """Forget the objects of an earlier host, and register the peer calls."""
        peers = serve_on_demand(context.peers, self.peer_calls, self._prepare_peer_call)
        self.host, self.context = host, context._replace(peers=peers)
        self.loaded, self._built, self._work = None, None, ()

    async def add_pools(self) -> None:
        """Add the pools that the feature administers. VMs need them even if it never starts."""

    async def close_pools(self) -> None:
        """Disconnect from those pools."""

    async def initialize(self, nursery: trio.Nursery) -> None:
        self._is_started = True
        self._loads_at_start = (
            self.loads is Loads.BEFORE_READY
            or self._wanted.is_set()
            # Any feature may have the handler of an interrupted task, or of one of its undo steps.
            or bool(self.host.tasks.unfinished())
            or await self.is_needed_by_running_vms()
        )
        nursery.start_soon(self._run, nursery)
        if not self._loads_at_start:
            nursery.start_soon(self._request_load_after_ready)
            return
        # A start after READY delays nothing, and must not count as done before it has loaded.
        may_delay = self.criticality is Criticality.CRITICAL or self.orchestration.is_open
        with trio.move_on_at(math.inf if may_delay else self.orchestration.load_deadline()):
            await self._load()

    async def _request_load_after_ready(self) -> None:
        await self.orchestration.wait_open()
        await trio.sleep(LOAD_DELAY_SECONDS)
        # An import cannot be cancelled, and would delay the stop.
        if self.context.view.state is not NodeState.STOPPING:
            self.request_load()

    async def _run(self, nursery: trio.Nursery) -> None:
        if self.loaded is None:
            await self._wanted.wait()
            # In the component's own task, so that a failure is the component's and is retried.
            await self._build_and_open()
        await self.orchestration.wait_open()
        for work in self._work:
            nursery.start_soon(work.run)

    async def _build_and_open(self) -> None:
        if self.loaded is not None:
            return
        for feature in self._required:
            await feature._load()
        if self._built is None:
            await self._import_wiring()
            self._built = self.build()
        timeout_seconds = hang_timeout(self.start_timeout)
        with trio.move_on_after(timeout_seconds) as scope:
            await self._built.open()
        if scope.cancelled_caught:
            raise VmUnavailableError(
                f"{self.name} did not load its records",
                why=f"timed out after {timeout_seconds:g} s",
            )
        self.loaded, self._work = self._built, self._built.background_work()
        self.on_loaded()
        self._notify_waiters()
        self.host.tasks.note_new_handlers()

    async def _import_wiring(self) -> None:
        owner = next(kind for kind in type(self).__mro__ if Feature in kind.__bases__)
        module = owner.__module__.rpartition(".")[0] + ".wiring"
        if self.orchestration.is_open:
            # The event loop must go on renewing leases and answering.
            await trio.to_thread.run_sync(import_module, module, limiter=self.orchestration.imports)
        else:
            import_module(module)

    def _notify_waiters(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    def request_load(self) -> None:
        self._wanted.set()

    async def _load(self) -> Services:
        """Return the feature's objects, loading them if necessary. Raises VmUnavailableError."""
        while self.loaded is None:
            if not self._is_started and not self._is_about_to_start():
                raise self.unavailable_error()
            self.request_load()
            with trio.move_on_after(math.inf if self._is_started else START_POLL_SECONDS):
                await self._changed.wait()
        return self.loaded

    def _is_about_to_start(self) -> bool:
        """Return whether it is waiting for its turn in a restart of the whole VM layer."""
        view = self.context.view
        is_running = view.state in (NodeState.READY, NodeState.DEGRADED)
        return is_running and view.component(self.name).state is ComponentState.STOPPED

    async def use(self) -> Services:
        """Wait for READY and the feature's objects. Raises VmUnavailableError while it is down."""
        await self.orchestration.wait_open()
        if not self.available:
            raise self.unavailable_error()
        return await self._load()

    def unavailable_error(self) -> VmUnavailableError:
        failure = None if self.available else self.context.view.component(self.name).failure
        return VmUnavailableError(
            f"component {self.name} is not running on {self.context.own.name}",
            why=": ".join(filter(None, (failure["what"], failure["why"])))
            if failure
            else "it is starting or stopping",
            remedy=f"run `novacron components {self.name}` on that node",
        )

    async def _prepare_peer_call(self) -> None:
        state = self.context.view.component(self.name).state
        has_failed = state in (ComponentState.FAILED, ComponentState.SKIPPED)
        if not self.orchestration.is_open or not (self.available or has_failed):
            raise PeerStartingError(f"{self.context.own.name} is starting")
        await self.use()

    async def drain(self) -> None:
        if self.loaded is not None:
            await self.loaded.leave()

    async def shutdown(self) -> None:
        self._is_started = False
        self._notify_waiters()
        # A restart of the component, or a failed boot, has no drain.
        await self.drain()

    @property
    def health_problem(self) -> str:
        if self.loaded is None:
            return ""
        problems = (self.loaded.health_problem, *(work.health_problem() for work in self._work))
        return next(filter(None, problems), "")

    async def health_check(self, depth: HealthDepth) -> Health:
        if self.loaded is None:
            why = "still loading its records" if self._wanted.is_set() else "not loaded yet"
            return Health(HealthState.UNKNOWN, why, {"loaded": False})
        problem = self.health_problem
        return Health(HealthState.DEGRADED, problem) if problem else HEALTHY

    def statistics(self) -> Mapping[str, Any]:
        """Return whether the feature is loaded, and the state of its background work."""
        return {"loaded": self.loaded is not None, "loops": self.loops()}

    def loops(self) -> list[responses.LoopView]:
        """Return the status of each loop and controller; there are none until the feature loads."""
        return [status for work in self._work for status in work.statuses()]
