"""The environment component: probes the host in the background and tracks the network mode."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import TYPE_CHECKING, ClassVar

import trio

from novacron._native.ffi import NativeUnavailableError, native
from novacron.component import (
    Criticality,
    Health,
    HealthDepth,
    HealthState,
    JsonObject,
    NodeState,
    NodeView,
    ObservableComponent,
    Phase,
)
from novacron.config.schema import DwcpSettings, ResourcesSettings
from novacron.data_directory import DataDirectory
from novacron.environment.fact import PENDING, Fact, FactUnknownError, Probe, Prober, Value
from novacron.environment.host_files import HostFiles
from novacron.environment.path import PathMeasure
from novacron.environment.probes import PROBES
from novacron.environment.probes.network import fastest_bps
from novacron.pacing.timeouts import hang_timeout

if TYPE_CHECKING:
    from novacron import responses
    from novacron.environment.modes.track import Mode, PathMode
    from novacron.environment.modes.watch import NetworkModeMonitor

logger = logging.getLogger("novacron.environment")

READY_WAIT_SECONDS = hang_timeout(30.0)
"""How long deferred probes wait for READY; the default of ``boot.deadlines.total``."""

READY_POLL_SECONDS = 0.1
"""Polled because there is no event for READY, and the delay is not critical."""


class Environment(ObservableComponent):
    """Provides facts about the host, and the network mode.

    ``initialize`` starts the probes and returns; :meth:`facts` returns the results so far, and
    :meth:`wait_facts` waits for the rest. A failed or late probe leaves its fact ``unknown``.

    The network mode is derived from the path measurements that DWCP passes to :meth:`observe_path`;
    until then it is estimated from the devices, and reported as unmeasured.
    """

    name: ClassVar[str] = "environment"
    phase: ClassVar[Phase] = Phase.PRE_INIT
    criticality: ClassVar[Criticality] = Criticality.WARNING
    probes: ClassVar[tuple[Probe, ...]] = PROBES

    def __init__(
        self,
        settings: ResourcesSettings,
        data_directory: DataDirectory,
        view: NodeView,
        dwcp: DwcpSettings,
    ) -> None:
        self._settings = settings
        self._dwcp = dwcp
        self._view = view
        self._host = HostFiles(data_directory=str(data_directory.root))
        self._facts: dict[str, Fact] = {}
        # Survives a component restart, because it tracks probes that still hang.
        self._prober = Prober(self._host, settings.probe_timeout)
        self._nursery: trio.Nursery | None = None
        self._warned_native = False
        # Also survives a restart, which does not change the paths.
        self._watch: NetworkModeMonitor | None = None

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Start probing the host in the background."""
        self._facts = {probe.name: PENDING for probe in self.probes}
        self._facts_requested = trio.Event()
        self._nursery = nursery
        self._start_probe_round()

    async def shutdown(self) -> None:
        self._nursery = None

    def facts(self) -> Mapping[str, JsonObject]:
        """Return the current facts by name, as ``{"state", "value", "reason", "took_ms"}``."""
        return {name: fact._asdict() for name, fact in self._facts.items()}

    async def wait_facts(self) -> Mapping[str, JsonObject]:
        """Wait for all probes and return :meth:`facts`. Raises FactUnknownError if not running."""
        self._require_nursery()
        self._facts_requested.set()
        await self._round.wait()
        return self.facts()

    async def refresh(self) -> Mapping[str, JsonObject]:
        """Run all probes again and return the facts. Old values remain until they are replaced.

        A call during a round joins that round, so callers cannot pile up threads. Raises
        FactUnknownError if the component is not running.
        """
        self._require_nursery()
        if self._round.is_set():
            self._start_probe_round()
        return await self.wait_facts()

    @property
    def mode(self) -> Mode:
        """The node's current network mode."""
        return self._mode_tracker().mode

    def observe_path(self, measure: PathMeasure) -> None:
        """Record a new path measurement, which may change the path's and the node's mode."""
        self._mode_tracker().record_path_measurement(measure, rdma=self.rdma_present())

    def forget_path(self, peer: str) -> None:
        """Stop tracking the path to *peer*, if it is tracked."""
        self._mode_tracker().forget_path(peer)

    def review_modes(self) -> None:
        """Re-evaluate the network modes; call periodically, as cool-downs end and facts arrive."""
        watch = self._mode_tracker()
        self._pass_devices_to_mode_monitor(watch)
        watch.review()

    def path_mode(self, peer: str) -> PathMode | None:
        """Return the network mode of the path to *peer*, or None if it was never observed."""
        return self._mode_tracker().path_mode(peer)

    def may_change_mode(self, peer: str, newest_us: float) -> bool:
        """Return whether a round trip of *newest_us* suggests that the path's mode may change."""
        return self._mode_tracker().path_mode_may_change(peer, newest_us)

    def mode_report(self) -> responses.ModeReport:
        """Return the node's mode, each path's measurements and scores, and recent switches."""
        self.review_modes()
        return self._mode_tracker().as_json()

    def rdma_present(self) -> bool | None:
        """Return whether this node has an RDMA device, or None if that is unknown."""
        devices = self._rdma_devices()
        return None if devices is None else bool(devices)

    def _mode_tracker(self) -> NetworkModeMonitor:
        """Return the network mode tracker, which loads on first use."""
        if self._watch is None:
            from novacron.environment.modes.watch import NetworkModeMonitor

            self._watch = NetworkModeMonitor(self._dwcp)
            self._pass_devices_to_mode_monitor(self._watch)
        return self._watch

    def _pass_devices_to_mode_monitor(self, watch: NetworkModeMonitor) -> None:
        """Give the network mode monitor the RDMA devices and the fastest link's speed."""
        if self._facts.get("rdma", PENDING) == PENDING:
            return
        interfaces = self._facts.get("interfaces", PENDING)
        fastest = (
            fastest_bps([each for each in interfaces.value if each["physical"]])
            if interfaces.state == "known"
            else None
        )
        watch.set_network_devices(self._rdma_devices(), fastest)

    def _rdma_devices(self) -> list[str] | None:
        fact = self._facts.get("rdma", PENDING)
        if fact.state != "known":
            return None
        return [str(device["name"]) for device in fact.value["devices"]]

    async def health_check(self, depth: HealthDepth) -> Health:
        """Report which host facts are unknown; the component is always healthy."""
        if depth is not HealthDepth.SHALLOW:
            self._warn_if_native_missing()
        unknown = [name for name, fact in self._facts.items() if fact.state == "unknown"]
        if not unknown:
            return Health(HealthState.HEALTHY, details={"facts": len(self._facts)})
        # Not degraded: an unknown fact does not impair any service.
        return Health(
            HealthState.HEALTHY,
            f"{len(unknown)} of {len(self._facts)} facts unknown: {', '.join(unknown)}",
            {"facts": len(self._facts), "unknown": unknown},
        )

    def statistics(self) -> Mapping[str, Value]:
        """Return the counts of known, unknown and pending facts, and each probe's duration."""
        states = [fact.state for fact in self._facts.values()]
        return {
            "facts": {state: states.count(state) for state in ("known", "unknown", "pending")},
            "hanging": sorted(self._prober.hanging),
            "took_ms": {
                name: fact.took_ms for name, fact in self._facts.items() if fact.took_ms is not None
            },
        }

    def _warn_if_native_missing(self) -> None:
        """Warn once, before READY, if the C library is missing, which would go unnoticed."""
        if self._warned_native:
            return
        try:
            native()
        except NativeUnavailableError as exc:
            self._warned_native = True
            self._view.warn(str(exc))

    def _require_nursery(self) -> trio.Nursery:
        """Return the nursery for probes; raise FactUnknownError if the component is stopped."""
        if self._nursery is None:
            raise FactUnknownError(
                "cannot probe the host",
                why="the environment component is not running",
                remedy="run `novacron status` to see why",
            )
        return self._nursery

    def _start_probe_round(self) -> None:
        nursery = self._require_nursery()
        self._round = trio.Event()
        nursery.start_soon(self._run_all_probes, self._round)

    async def _run_all_probes(self, done: trio.Event) -> None:
        async with trio.open_nursery() as nursery:
            quick = [probe for probe in self.probes if not probe.deferred]
            nursery.start_soon(self._prober.run, quick, self._facts)
            if deferred := [probe for probe in self.probes if probe.deferred]:
                await self._wait_until_node_ready()
                await self._prober.run(deferred, self._facts)
        done.set()
        for name, fact in self._facts.items():
            if fact.state == "unknown":
                logger.info(
                    "the environment fact %s is unknown",
                    name,
                    extra={"fact": name, "reason": fact.reason, "took_ms": fact.took_ms},
                )

    async def _wait_until_node_ready(self) -> None:
        """Wait until the node has booted, a caller asks for the facts, or the wait times out."""
        with trio.move_on_after(READY_WAIT_SECONDS):
            while not self._facts_requested.is_set() and self._view.state is NodeState.STARTING:
                with trio.move_on_after(READY_POLL_SECONDS):
                    await self._facts_requested.wait()
