"""The active version of a model: loaded on demand, replaceable, and disabled on drift."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final

import trio

from novacron.component import JsonObject
from novacron.ml.errors import ModelNotFoundError, ModelRefusedError
from novacron.ml.registry import SHIPPED, ModelRegistry, weights_sha256
from novacron.observe import Counter, Gauge
from novacron.record import Record

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.ml")

DRIFT_LOSS_RATIO: Final = 1.1
"""A model is disabled when its loss exceeds the baseline's by this factor."""

IN_USE = Gauge(
    "novacron_ml_model_usable",
    "1 if the model is used for predictions, 0 if simple rules are used instead.",
    ("model",),
)
DRIFTS = Counter(
    "novacron_ml_drifts_total", "Times that a model was disabled because of drift.", ("model",)
)
GAUGES: Final = {
    "loss": Gauge(
        "novacron_ml_loss", "Recent loss of a model on this node's own data.", ("model",)
    ),
    "simple_loss": Gauge(
        "novacron_ml_simple_loss", "Loss of the best simple rule on the same data.", ("model",)
    ),
    "coverage": Gauge(
        "novacron_ml_coverage_ratio",
        "Share of recent values within the 10 to 90 % prediction interval.",
        ("model",),
    ),
    "latency_seconds": Gauge(
        "novacron_ml_latency_seconds", "Time that a recent batch of predictions took.", ("model",)
    ),
}


class Quality(Record):
    """A model's quality on this node's data. Unknown figures are None."""

    samples: int = 0
    loss: float | None = None
    simple_loss: float | None = None
    coverage: float | None = None
    latency_seconds: float | None = None


class ServedModel:
    """The active version of one model. *swapped* is awaited when :attr:`model` may change."""

    def __init__(
        self,
        registry: ModelRegistry,
        warn: Callable[[str], None],
        swapped: Callable[[], Awaitable[None]],
    ) -> None:
        self.name = registry.name
        self._registry = registry
        self._warn = warn
        self._swapped = swapped
        self._lock = trio.Lock()
        self._promoted = [SHIPPED]
        self._damage = ""
        self._drift = ""
        self.version: str | None = None
        self.loaded: Any = None
        self.quality = Quality()

    @property
    def model(self) -> Any:
        """The model to predict with, or None to use simple rules."""
        return None if self._drift else self.loaded

    @property
    def drift_or_corruption(self) -> str:
        """Why the ML model is disabled for drift or has a corrupt version; empty if neither."""
        return self._drift or self._damage

    async def open(self) -> None:
        """Select the active version by digest alone, so that numpy is not imported yet."""
        try:
            self._promoted = await trio.to_thread.run_sync(self._registry.promoted)
        except ModelRefusedError as exc:
            self._report_corrupt(exc)
        self.version, _ = await self._read_newest(self._registry.weights)
        self._update_metrics()

    async def load(self) -> None:
        """Load the most recently promoted valid version, if there is one."""
        async with self._lock:
            if self.loaded is None and self.version is not None:
                self.version, self.loaded = await self._read_newest(self._read_model)
                await self.reset_drift()

    async def promote(self, version: str | None) -> None:
        """Activate *version*, by default the newest. A ModelError changes nothing."""
        async with self._lock:
            version = await self._resolve_version(version)
            model = await trio.to_thread.run_sync(self._read_model, version)
            again = self._promoted[-1] == version
            await self._activate_version(
                self._promoted if again else [*self._promoted, version], model
            )

    async def rollback(self) -> None:
        """Activate the last valid version before the latest promotion. Raises ModelError."""
        async with self._lock:
            for count in range(len(self._promoted) - 1, 0, -1):
                with contextlib.suppress(ModelRefusedError):
                    model = await trio.to_thread.run_sync(
                        self._read_model, self._promoted[count - 1]
                    )
                    return await self._activate_version(self._promoted[:count], model)
        raise ModelRefusedError(
            f"cannot roll back model {self.name}",
            why="no valid earlier version was promoted",
            remedy="choose a version with `novacron ml promote`",
        )

    async def add(self, weights: bytes, card: JsonObject) -> str:
        """Store a new model version without activating it. Raises ModelError."""
        async with self._lock:
            return await trio.to_thread.run_sync(self._registry.add, weights, card, self._promoted)

    async def _activate_version(self, promoted: list[str], model: Any) -> None:
        # A cancellation must not leave the stored and the active version different.
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(self._registry.save_promotions, promoted)
            self._promoted, self.version, self.loaded = promoted, promoted[-1], model
            self._damage = ""
            await self.reset_drift()
        log.info("activated version %s of model %s", self.version, self.name)

    async def _read_newest(self, read: Callable[[str], Any]) -> tuple[str | None, Any]:
        """Return the most recently promoted version that *read* accepts, with the result."""
        for version in reversed(self._promoted):
            try:
                return version, await trio.to_thread.run_sync(read, version)
            except ModelRefusedError as exc:
                self._report_corrupt(exc)
        return None, None

    def _read_model(self, version: str) -> Any:
        from novacron.ml.weights import unpack

        with self._registry.reading(version):
            return unpack(self.name, self._registry.weights(version))

    def _report_corrupt(self, exc: ModelRefusedError) -> None:
        """Log that an ML model's files are unusable, and raise a node warning."""
        self._damage = str(exc)
        self._warn(self._damage)
        log.warning("%s", exc)

    async def _resolve_version(self, typed: str | None) -> str:
        """Return the model version that the user typed, or the newest. Raises ModelNotFoundError."""
        versions = await trio.to_thread.run_sync(self._registry.versions)
        version = typed.lower().removeprefix("v") if typed else versions[-1]
        if version not in versions:
            raise ModelNotFoundError(
                f"model {self.name} has no version {typed}",
                remedy=f"choose one of {', '.join(versions)}",
            )
        return version

    async def check_drift(self, quality: Quality, min_samples: int) -> None:
        """Disable or re-enable the model based on its *quality*, given enough samples."""
        self.quality = quality
        loss, simple = quality.loss, quality.simple_loss
        if quality.samples >= min_samples and loss is not None and simple is not None:
            if loss > DRIFT_LOSS_RATIO * simple and not self._drift:
                self._drift = f"model {self.name} has drifted: its loss is {loss:.3g}, against {simple:.3g} for a simple rule; retrain it with `novacron ml train {self.name}`"
                log.warning("%s", self._drift)
                DRIFTS.inc(self.name)
                await self._swapped()
            elif loss <= simple and self._drift:
                self._drift = ""
                await self._swapped()
        self._update_metrics()

    async def reset_drift(self) -> None:
        """Re-enable the model and clear its quality figures."""
        self._drift, self.quality = "", Quality()
        self._update_metrics()
        await self._swapped()

    def _update_metrics(self) -> None:
        IN_USE.set(float(self.version is not None and not self._drift), self.name)
        for field, gauge in GAUGES.items():
            if (value := getattr(self.quality, field)) is None:
                gauge.remove(self.name)
            else:
                gauge.set(value, self.name)

    async def view(self, version: str | None = None) -> responses.MlModel:
        """Describe the model with all versions, or only *version*. Raises ModelNotFoundError."""
        only = [await self._resolve_version(version)] if version else None
        versions = await trio.to_thread.run_sync(
            lambda: [self._describe_version(one) for one in only or self._registry.versions()]
        )
        return {
            "name": self.name,
            "version": self.version,
            "state": "missing" if self.version is None else "drifted" if self._drift else "active",
            "why": self.drift_or_corruption,
            "quality": {
                "samples": self.quality.samples,
                "loss": self.quality.loss,
                "simple_loss": self.quality.simple_loss,
                "coverage": self.quality.coverage,
                "latency_seconds": self.quality.latency_seconds,
            },
            "versions": versions,
        }

    def _describe_version(self, version: str) -> responses.MlVersion:
        """Return an ML model version's metadata and checksum, or why they are unreadable."""
        found: responses.MlVersion = {"version": version, "card": {}, "problem": ""}
        try:
            found["card"] = self._registry.card(version)
            found["card"]["sha256"] = weights_sha256(self._registry.weights(version))
        except ModelRefusedError as exc:
            found["problem"] = exc.why
        return found
