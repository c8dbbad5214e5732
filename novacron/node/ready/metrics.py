"""Boot metrics that remain for the life of the process."""

from __future__ import annotations

import logging

import trio

from novacron import observe
from novacron.component import Component, ComponentState, Criticality, NodeView, Phase
from novacron.node.ready.system_health import SystemHealth

_log = logging.getLogger("novacron.readiness")

_components = observe.Gauge(
    "novacron_boot_components", "Components at the end of the boot, by state.", ("state",)
)
_attempts = observe.Gauge(
    "novacron_boot_component_attempts", "Attempts each component needed to start.", ("component",)
)
_recovered = observe.Gauge(
    "novacron_boot_recovered", "1 if this boot rolled back the leftovers of a crashed boot."
)
_started = observe.Gauge(
    "novacron_boot_process_start_timestamp_seconds", "When the kernel started the process."
)


class StartupMetrics(Component):
    name = "startup_metrics"
    phase = Phase.POST_INIT
    criticality = Criticality.WARNING

    def __init__(self, node: NodeView, system_health: SystemHealth) -> None:
        self._node = node

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Record the metrics of this boot: component states, start attempts and start time."""
        counts = dict.fromkeys(ComponentState, 0)
        for status in self._node.components():
            if status.phase is Phase.POST_INIT:
                continue
            counts[status.state] += 1
            _attempts.set(status.attempts, status.name)
        for state, count in counts.items():
            _components.set(count, str(state))
        _recovered.set(1 if self._node.report()["recovered"] else 0)
        _started.set(self._node.started_at)
        _log.info(
            "components started",
            extra={"components": {str(state): count for state, count in counts.items() if count}},
        )

    async def shutdown(self) -> None:
        """Do nothing, so that the final scrape still sees the boot metrics."""
