"""The recent samples and bandwidth forecast of each link.

The predictor uses numpy and blocks, so it is created on first use and called in a thread.
"""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, Final, TypeVar

import trio

from novacron.data_directory import DataDirectory
from novacron.dwcp.pba.history import History, Point
from novacron.errors import DatabaseError
from novacron.pacing import clock
from novacron.record import Record
from novacron.system import presence

if TYPE_CHECKING:
    from novacron import responses
    from novacron.dwcp.pba.model import LstmModel
    from novacron.dwcp.pba.predictor import BandwidthPredictor, Forecast

logger = logging.getLogger("novacron.dwcp")

T = TypeVar("T")

RECENT_SAMPLES: Final = 300
"""Samples per link held in memory."""
REPLAYED_SAMPLES: Final = 60
"""Samples replayed into the predictor after a restart."""
MAX_LINKS: Final = 1024
IDLE_SECONDS: Final = 3
"""A gap between samples of at least this long means that the link was idle."""


class Band(Record):
    """The 10, 50 and 90 % quantiles."""

    low: float
    median: float
    high: float

    def view(self) -> responses.RateBand:
        return {"low_bps": self.low, "median_bps": self.median, "high_bps": self.high}


class Prediction(Record):
    """A link's predicted bandwidth, in bytes per second."""

    next_second: Band
    ahead: Band
    """The band for the mean of the next 30 s."""
    expert: str
    why: str

    @classmethod
    def from_forecast(cls, forecast: Forecast) -> Prediction:
        first, last = (Band(forecast.q10[at], forecast.q50[at], forecast.q90[at]) for at in (0, -1))
        return cls(first, last, forecast.expert, forecast.why)

    @property
    def planning_rates(self) -> tuple[float, float]:
        """The low rate that guarantees assume, and the median rate shared in the next second."""
        return min(self.next_second.low, self.ahead.low), self.next_second.median


class LinkForecasts:
    def __init__(self, directory: DataDirectory) -> None:
        self.recent: dict[str, deque[Point]] = {}
        self.predictions: dict[str, Prediction] = {}
        self.quality: dict[str, Any] = {}
        self.needed = trio.Event()
        self._history = History(directory.root / "dwcp" / "links.db", directory)
        self._open = self._failing = False
        self._stays_open = self._is_closed = False
        self._unsaved: list[tuple[str, Point]] = []
        self._observed_until: dict[str, float] = {}
        self._model: LstmModel | None = None
        self._predictor: BandwidthPredictor | None = None
        self._lock = trio.Lock()
        self._file_lock = trio.Lock()

    async def set_model(self, model: LstmModel | None) -> None:
        """Replace the LSTM model that predicts link bandwidth, and refresh the forecasts."""
        async with self._lock:
            self._model = model
        if self._predictor is not None:
            await self._run_predictor(lambda predictor: predictor.set_model(model))
            await self.refresh()

    async def observe(self, rates: Mapping[str, float]) -> None:
        """Record one saturated second per link and update the forecasts."""
        now = clock.wall()

        def observe_and_forecast(
            predictor: BandwidthPredictor,
        ) -> tuple[dict[str, Forecast], dict[str, Any]]:
            for peer in rates:
                self._record_idle(predictor, peer, now)
                self._observed_until[peer] = now
            began = time.perf_counter()
            forecasts = predictor.observe(rates)
            latency = {"latency_seconds": time.perf_counter() - began}
            return forecasts, asdict(predictor.quality()) | latency

        forecasts, self.quality = await self._run_predictor(observe_and_forecast)
        for peer, rate in rates.items():
            before = self.predictions.get(peer)
            low, _, high = before.next_second if before else (None, None, None)
            point = Point(round(now), rate, low, high)
            self.recent.setdefault(peer, deque(maxlen=RECENT_SAMPLES)).append(point)
            self._unsaved.append((peer, point))
            self.predictions[peer] = Prediction.from_forecast(forecasts[peer])
        if len(self.recent) > MAX_LINKS:
            oldest = min(self.recent, key=lambda peer: self.recent[peer][-1].at)
            await self._run_predictor(lambda predictor: predictor.remove_link(oldest))
            for known in (self.recent, self.predictions, self._observed_until):
                known.pop(oldest, None)

    async def refresh(self) -> None:
        """Update the forecasts of idle links."""
        peers, now = list(self.recent), clock.wall()

        def forecast_idle_links(predictor: BandwidthPredictor) -> dict[str, Prediction]:
            for peer in peers:
                self._record_idle(predictor, peer, now)
            return {
                peer: Prediction.from_forecast(one)
                for peer in peers
                if (one := predictor.forecast(peer))
            }

        if peers:
            self.predictions.update(await self._run_predictor(forecast_idle_links))

    async def transfer_seconds(self, peer: str, size: float) -> Band | None:
        """Predict the seconds that *size* bytes take on the whole link to *peer*."""
        found = await self._run_predictor(lambda predictor: predictor.transfer_time(peer, size))
        return Band(*found) if found else None

    def _record_idle(self, predictor: BandwidthPredictor, peer: str, now: float) -> None:
        """Tell the bandwidth predictor how long the link to *peer* has been idle."""
        idle_seconds = now - self._observed_until.get(peer, now)
        if idle_seconds >= IDLE_SECONDS:
            predictor.record_idle(peer, idle_seconds)
            self._observed_until[peer] = now

    async def _run_predictor(self, work: Callable[[BandwidthPredictor], T]) -> T:
        """Run *work* on the bandwidth predictor in a thread, creating the predictor if needed."""
        async with self._lock:
            if self._predictor is None:
                past = {
                    peer: list(points)[-REPLAYED_SAMPLES:] for peer, points in self.recent.items()
                }
                self._predictor = await trio.to_thread.run_sync(self._create_predictor, past)
                self.needed.set()
            return await trio.to_thread.run_sync(work, self._predictor)

    def _create_predictor(self, past: Mapping[str, list[Point]]) -> BandwidthPredictor:
        from novacron.dwcp.pba.predictor import BandwidthPredictor

        predictor = BandwidthPredictor(self._model)
        for back in range(max(map(len, past.values()), default=0), 0, -1):
            predictor.observe(
                {peer: one[-back].rate_bps for peer, one in past.items() if len(one) >= back}
            )
        self._observed_until = {peer: points[-1].at for peer, points in past.items()}
        return predictor

    async def load_history(self) -> None:
        """Read the stored samples. From now on the file stays open, until :meth:`close`."""
        self._stays_open, self._is_closed = True, False
        for peer, points in (await self.flush_and_read(RECENT_SAMPLES)).items():
            self.recent.setdefault(peer, deque(points, maxlen=RECENT_SAMPLES))

    async def save(self) -> None:
        if self._unsaved:
            await self.flush_and_read(0)

    async def flush_and_read(self, count: int) -> dict[str, list[Point]]:
        """Flush new samples and return each link's last *count*; log errors and return none."""
        async with self._file_lock:
            if self._is_closed:
                return {}
            try:
                if not self._unsaved and not await trio.to_thread.run_sync(
                    presence.exists, self._history.path
                ):
                    return {}
                points, self._unsaved = self._unsaved, []
                if not self._open:
                    for notice in await self._history.open():
                        logger.warning("%s", notice)
                    self._open = True
                if points:
                    await self._history.add(points)
                self._failing = False
                return await self._history.latest(count) if count else {}
            except (DatabaseError, OSError) as exc:
                if not self._failing:
                    logger.warning("cannot store the link bandwidth history: %s", exc)
                self._failing = True
                return {}
            finally:
                if not self._stays_open:  # The node may stop before anything would close it.
                    await self._close_file()

    async def close(self) -> None:
        """Save and close the history, which only :meth:`load_history` opens again."""
        try:
            await self.save()
        finally:
            async with self._file_lock:
                self._is_closed = True
                await self._close_file()

    async def _close_file(self) -> None:
        self._open = False
        await self._history.close()
