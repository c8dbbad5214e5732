"""The component that opens this host's VM records and tasks, on which every feature builds."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, ClassVar, Protocol, TypeVar

import trio

from novacron.cluster.state.component import StateComponent
from novacron.component import (
    HEALTHY,
    Announcer,
    Criticality,
    Health,
    HealthDepth,
    HealthState,
    NodeView,
    ObservableComponent,
    Phase,
)
from novacron.config.schema import OrchestrationSettings, VmSettings
from novacron.data_directory import DataDirectory
from novacron.orchestration.frame.peer_access import PeerAccess
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.hooks import Hooks

if TYPE_CHECKING:
    from novacron.orchestration.host import Host
    from novacron.vm.qemu.processes import Processes

log = logging.getLogger("novacron.orchestration")

LOAD_WAIT_SECONDS = 3.0

F = TypeVar("F")


class _Feature(Protocol):
    """See :class:`novacron.orchestration.feature.Feature`."""

    name: ClassVar[str]
    available: bool

    @property
    def loaded(self) -> object | None: ...

    @property
    def health_problem(self) -> str: ...

    def attach(self, host: Host, context: NodeContext) -> None: ...

    async def add_pools(self) -> None: ...

    async def close_pools(self) -> None: ...

    def request_load(self) -> None: ...


class Orchestration(Announcer, ObservableComponent):
    """Holds the :class:`Host`, and opens the VM layer to requests and tasks at READY."""

    name: ClassVar[str] = "orchestration"
    phase: ClassVar[Phase] = Phase.SERVICES
    criticality: ClassVar[Criticality] = Criticality.CRITICAL
    start_timeout: ClassVar[float] = 20.0
    waits_for_ready: ClassVar[bool] = False

    host: Host
    context: NodeContext
    nursery: trio.Nursery
    """For what lasts as long as the host: running tasks, and the supervision of VMs. If that
    fails, the records are opened anew and every feature restarts."""

    def __init__(
        self,
        settings: OrchestrationSettings,
        vm_settings: VmSettings,
        data: DataDirectory,
        node: NodeView,
        peer_access: PeerAccess,
        state: StateComponent | None,
    ) -> None:
        self._settings = settings
        self._vm_settings = vm_settings
        self._data = data
        self._node = node
        self._state = state
        self.peer_access = peer_access
        self.hooks = Hooks()
        self.features: dict[type, _Feature] = {}
        """Each feature enters itself when it is constructed."""
        self.imports = trio.CapacityLimiter(1)
        """Threads that import at the same time can see each other's half-initialised modules."""
        self._opened = trio.Event()
        self._has_host = False
        self._load_deadline: float | None = None

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Open the records. Raises DatabaseError."""
        from novacron.orchestration.frame.cluster_records import ClusterRecords
        from novacron.orchestration.host.wiring import build_host, open_host

        # Not at the shutdown: a task that fails then must not wait in its rollback.
        if self._opened.is_set():
            self._opened = trio.Event()
        self.nursery = nursery
        self.context = NodeContext(
            self.peer_access.own,
            self._settings,
            self._vm_settings,
            self._data,
            self._node,
            self.peer_access.peers,
            self._state,
            ClusterRecords(self._state),
            self.hooks,
        )
        self.peer_access.follow_data_network(self._data_network)
        self.host = build_host(self.context, self.host_processes(), self.request_missing_handlers)
        self._has_host, self._load_deadline = True, None
        for feature in self.features.values():
            feature.attach(self.host, self.context)
        for feature in self.features.values():
            await feature.add_pools()
        self.warn(await open_host(self.host, self.context.own.id))

    def host_processes(self) -> Processes:
        """Return the way to this host's launcher and QEMUs, which every feature uses."""
        from novacron.vm.qemu import local_processes

        return local_processes

    def _data_network(self) -> str:
        from novacron.orchestration.frame.records.data_network import named_network

        return named_network(self.context.cluster)

    def warn(self, notices: Iterable[str]) -> None:
        """Show *notices* in the node's status, and log them."""
        for notice in notices:
            self._node.warn(notice)
            log.warning("%s", notice)

    def load_deadline(self) -> float:
        """Return until when READY waits for degradable features to load, counted from the first.

        The lease is renewed only after READY, so one that hangs must not use it up.
        """
        if self._load_deadline is None:
            self._load_deadline = trio.current_time() + LOAD_WAIT_SECONDS
        return self._load_deadline

    def feature(self, kind: type[F]) -> F:
        found = self.features[kind]
        assert isinstance(found, kind)
        return found

    def request_missing_handlers(self, prefix: str = "") -> str:
        """Load the features whose names have *prefix*; return why handlers are missing until then."""
        features = (one for one in self.features.values() if one.name.startswith(prefix))
        missing = [one for one in features if one.loaded is None]
        for feature in missing:
            feature.request_load()
        names = ", ".join(one.name for one in missing)
        return names and f"these components are not running: {names}"

    async def announce(self) -> None:
        """Let requests, tasks and loops begin. Not before READY, so a failed boot starts no VM."""
        # After a restart of this component, its dependents come back one by one.
        if all(
            one.available or self._node.component(one.name).criticality is not Criticality.CRITICAL
            for one in self.features.values()
        ):
            self._opened.set()

    @property
    def is_open(self) -> bool:
        return self._has_host and self._opened.is_set()

    async def wait_open(self) -> None:
        """Wait until the records are open, running VMs are adopted and the fence is up."""
        if not self._opened.is_set():
            await self._opened.wait()

    async def shutdown(self) -> None:
        """Close the records. VMs keep running, and the node adopts them at its next start."""
        if self._has_host:
            self._has_host = False
            self.host.tasks.close()
            # In reverse order, and each even after another has failed or timed out.
            async with contextlib.AsyncExitStack() as closing:
                closing.push_async_callback(self.host.records.close)
                for feature in reversed(self.features.values()):
                    closing.push_async_callback(feature.close_pools)

    async def health_check(self, depth: HealthDepth) -> Health:
        """Report degraded health for an unavailable pool, or for a running feature's problem.

        Released alert rules watch this component for networks and gateways too.
        """
        pools = self.host.pools
        if absent := pools.absence_error(pool.name for pool in pools.all()):
            return Health(HealthState.DEGRADED, f"{absent.what}: {absent.why}")
        problem = next(filter(None, (one.health_problem for one in self.features.values())), "")
        return Health(HealthState.DEGRADED, problem) if problem else HEALTHY

    def statistics(self) -> Mapping[str, Any]:
        """Return the numbers of VMs, running VMs and images."""
        if not self._has_host:
            return {}
        inventory = self.host.inventory
        return {
            "machines": len(inventory.vms),
            "running": len(self.host.power.all_guests()),
            "images": len(inventory.images),
        }
