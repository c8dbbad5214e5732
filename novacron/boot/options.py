"""The engine's options; the composition root fills them from the ``boot`` section."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from novacron.component import Component, Phase
from novacron.pacing.retry import RetryPolicy
from novacron.record import Record

DEFAULT_DEADLINES_SECONDS: Mapping[Phase, float] = MappingProxyType(
    {Phase.PRE_INIT: 10.0, Phase.CORE: 20.0, Phase.SERVICES: 20.0, Phase.POST_INIT: 10.0}
)


class StopBudget(Record):
    """Timeouts in seconds for the three steps of a stop."""

    drain: float = 30.0
    cleanup: float = 10.0
    force: float = 5.0


class HealthOptions(Record):
    """Health check intervals and cache lifetime in seconds, and the failure threshold."""

    interval: float = 10.0
    deep_interval: float = 30.0
    cache: float = 5.0
    failures: int = 3


class EngineOptions(Record):
    schedule: str = "dataflow"
    max_concurrency: int = 64
    retry: RetryPolicy = RetryPolicy()
    deadlines: Mapping[Phase, float] = DEFAULT_DEADLINES_SECONDS
    total: float = 30.0
    stop: StopBudget = StopBudget()
    health: HealthOptions | None = HealthOptions()  # None disables periodic health checks
    start_timeouts: Mapping[str, float] = MappingProxyType({})  # override seconds, by component
    timeout_factor: float = 1.0  # stretches the components' own start and stop timeouts

    def start_timeout(self, name: str, component: Component) -> float:
        """Return the seconds that one start attempt of *component* may take."""
        return self.start_timeouts.get(name, component.start_timeout * self.timeout_factor)

    def stop_timeout(self, component: Component) -> float:
        """Return the seconds that the shutdown of *component* may take."""
        return component.stop_timeout * self.timeout_factor
