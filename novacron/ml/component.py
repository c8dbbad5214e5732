"""The ML engine's component. It is idle until the node is READY."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

import trio

from novacron.component import (
    Announcer,
    Criticality,
    Health,
    HealthDepth,
    HealthState,
    NodeView,
    Phase,
)
from novacron.data_directory import DataDirectory
from novacron.dwcp import Dwcp

if TYPE_CHECKING:
    from novacron.ml.engine import MlEngine


class Ml(Announcer):
    """The models that predict link bandwidth and VM lifetimes."""

    name: ClassVar[str] = "ml"
    phase: ClassVar[Phase] = Phase.SERVICES
    criticality: ClassVar[Criticality] = Criticality.WARNING
    waits_for_ready: ClassVar[bool] = False

    def __init__(self, data: DataDirectory, node: NodeView, dwcp: Dwcp | None) -> None:
        self._data = data
        self._node = node
        self._warnings: set[str] = set()
        self._dwcp = dwcp
        self._ready = trio.Event()
        self._opening = trio.Lock()
        self._engine: MlEngine | None = None

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Start the background task, which waits until the node is READY."""
        nursery.start_soon(self._run_engine_when_ready)

    async def announce(self) -> None:
        """Let the ML engine start, now that the node is READY."""
        self._ready.set()

    async def engine(self) -> MlEngine:
        """Return the ML engine, creating it on first use."""
        async with self._opening:
            if self._engine is None:
                engine = await trio.to_thread.run_sync(self._create_engine)
                await engine.open()
                self._engine = engine
            return self._engine

    def _create_engine(self) -> MlEngine:
        """Create the service that loads and monitors the node's machine learning models."""
        from novacron.ml.engine import MlEngine

        return MlEngine(self._data.models, self._add_node_warning, self._dwcp)

    def _add_node_warning(self, warning: str) -> None:
        self._warnings.add(warning)
        self._node.warn(warning)

    async def _run_engine_when_ready(self) -> None:
        """Wait until the node is ready, then load and monitor its ML models."""
        await self._ready.wait()
        await (await self.engine()).run()

    async def health_check(self, depth: HealthDepth) -> Health:
        """Report model problems, but always as healthy: the node works without models."""
        problems = self._engine.describe_problems() if self._engine else ""
        # The corrupt model has been replaced.
        while self._engine and not problems and self._warnings:
            self._node.withdraw_warning(self._warnings.pop())
        return Health(HealthState.HEALTHY, problems)

    async def shutdown(self) -> None:
        """Do nothing: the component holds no resources."""
