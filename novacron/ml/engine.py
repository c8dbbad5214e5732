"""Serves the models to their consumers, monitors their quality and trains new versions."""

from __future__ import annotations

import base64
import time
from collections.abc import Awaitable, Callable, Sequence
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from novacron.component import JsonObject
from novacron.ml.errors import ModelRefusedError
from novacron.ml.registry import ModelRegistry
from novacron.ml.serving import Quality, ServedModel
from novacron.ml.training import MIN_LIFETIMES, run_training

if TYPE_CHECKING:
    from novacron import responses
    from novacron.dwcp import Dwcp
    from novacron.placement.lifetimes import SurvivalCurves

POLL_INTERVAL_SECONDS: Final = 10.0
MIN_PREDICTIONS: Final = 300
REEVALUATE_SECONDS: Final = 900.0

OwnLives = Callable[[], Awaitable[Sequence[tuple[int, float, bool]]]]
"""Returns kind, age in seconds and whether it ended for each local VM, oldest first."""


class MlEngine:
    def __init__(self, root: Path, warn: Callable[[str], None], dwcp: Dwcp | None) -> None:
        self._dwcp = dwcp
        self._bandwidth = ServedModel(
            ModelRegistry(root, "bandwidth"), warn, self._apply_bandwidth_model
        )
        self._lifetimes = ServedModel(
            ModelRegistry(root, "lifetimes"), warn, self._force_lifetime_evaluation
        )
        self.models = (self._bandwidth, self._lifetimes)
        self._activated_at = self._evaluated_at = -inf

    async def open(self) -> None:
        """Select the active version of each model."""
        for served in self.models:
            await served.open()

    def model_named(self, name: str) -> ServedModel:
        """Return the machine learning model called *name*."""
        return {served.name: served for served in self.models}[name]

    def describe_problems(self) -> str:
        """Return one line that lists the ML models that have drifted or are corrupt."""
        return "; ".join(
            served.drift_or_corruption for served in self.models if served.drift_or_corruption
        )

    async def run(self) -> None:
        """Load the bandwidth model once it is needed, and monitor it for drift."""
        if self._dwcp is None:
            return
        pba, served = self._dwcp.pba, self._bandwidth
        await pba.wait_until_needed()
        await served.load()
        while True:
            before = served.model, pba.quality()
            await trio.sleep(POLL_INTERVAL_SECONDS)
            if served.model is not served.loaded:
                # A disabled model makes no predictions, so its loss cannot improve.
                if trio.current_time() - self._activated_at >= REEVALUATE_SECONDS:
                    await served.reset_drift()
            # Until the next sample, the figures are those of the previous model.
            elif served.model is before[0] and (found := pba.quality()) != before[1]:
                names = ("model_loss", "simple_loss", "coverage", "latency_seconds")
                quality = Quality(found.get("count", 0), *map(found.get, names))
                await served.check_drift(quality, MIN_PREDICTIONS)

    async def _apply_bandwidth_model(self) -> None:
        """Hand the active ML model to the bandwidth predictor of data transfers."""
        self._activated_at = trio.current_time()
        if self._dwcp is not None:
            await self._dwcp.pba.set_model(self._bandwidth.model)

    async def lifetimes(self, lives: OwnLives) -> SurvivalCurves | None:
        """Return the lifetime curves for placement, or None if they are missing or have drifted."""
        served = self._lifetimes
        await served.load()
        curves = served.loaded
        if curves is not None and trio.current_time() - self._evaluated_at >= REEVALUATE_SECONDS:
            quality = await trio.to_thread.run_sync(
                _evaluate_survival_curves, curves, await lives()
            )
            if curves is served.loaded:
                await served.check_drift(quality, MIN_LIFETIMES)
                self._evaluated_at = trio.current_time()
        found: SurvivalCurves | None = served.model
        return found

    async def _force_lifetime_evaluation(self) -> None:
        """Make the next placement re-evaluate the VM lifetime model for drift."""
        self._evaluated_at = -inf

    async def train(
        self,
        name: str,
        seed: int,
        traces: str | None,
        lives: OwnLives,
        progress: Callable[[float], None],
    ) -> responses.TrainingResult:
        """Train and store a new model version from *traces* or local data. Raises ModelError."""
        served = self.model_named(name)
        job: JsonObject = {"model": served.name, "seed": seed, "traces": traces}
        if served is self._lifetimes:
            if traces:
                raise ModelRefusedError(
                    "cannot train the lifetimes model from traces",
                    why="that model learns from this node's VMs",
                    remedy="omit --traces",
                )
            job["lives"] = await lives()
        elif not traces:
            series = await self._dwcp.pba.series() if self._dwcp else {}
            job["series"] = [series[peer] for peer in sorted(series)]
        await served.load()
        trained = await run_training(job, served.loaded, progress)
        return {
            "model": served.name,
            "version": await served.add(base64.b64decode(trained["weights"]), trained["card"]),
            "figures": trained["card"]["figures"],
            "better": trained["better"],
            "promoted": False,
        }


def _evaluate_survival_curves(curves: SurvivalCurves, rows: Sequence[Sequence[float]]) -> Quality:
    from novacron.placement.lifetimes import SurvivalCurves, VmLifetimes

    if not rows:
        return Quality()
    lives = VmLifetimes.from_rows(rows)
    began = time.perf_counter()
    loss = curves.loss(lives)
    took = time.perf_counter() - began
    return Quality(len(rows), loss, SurvivalCurves.ageless(lives).loss(lives), None, took)
