"""The PBA service: samples the links each second, forecasts them and sets rate limits."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, Final

import trio

from novacron.config.schema import DwcpSettings
from novacron.data_directory import DataDirectory
from novacron.dwcp.amst.transfers.byte_streams import ByteStream
from novacron.dwcp.amst.transfers.outgoing import OutgoingTransfer
from novacron.dwcp.amst.transfers.transfer import Transfer
from novacron.dwcp.link import Link
from novacron.dwcp.pba.allocation import Allocator, BandwidthClaim, allocate
from novacron.dwcp.pba.flows import BandwidthFlow, MigrationFlow, TransferFlow
from novacron.dwcp.pba.forecasts import Band, LinkForecasts
from novacron.dwcp.pba.history import MAX_ROWS
from novacron.dwcp.pba.samples import LinkSampler, Sample
from novacron.pacing import clock
from novacron.pacing.retry import seconds_to_tick

if TYPE_CHECKING:
    from novacron import responses
    from novacron.dwcp.pba.model import LstmModel

logger = logging.getLogger("novacron.dwcp")

POLLS_PER_SECOND: Final = 8  # for links that are sending
SAVE_INTERVAL_SECONDS: Final = 10
FRESH_SECONDS: Final = 3600
"""How long a link's samples stay valid."""
MIN_FRESH_SAMPLES: Final = 3
AT_LIMIT_FRACTION: Final = 0.8
"""Fraction of ``dwcp.amst.limit_bps`` above which that limit is the bottleneck."""
SENDING_BYTES_PER_SECOND: Final = 16 << 10
"""Rates above this are more than keep-alives."""
_NEVER_SATURATED: Final = "the link has not been saturated for a full second yet"
_IDLE_SAMPLE: Final = Sample(0.0, False)


class BandwidthService:
    """Predicts and allocates link bandwidth in :meth:`run`; may be queried at any time."""

    def __init__(
        self,
        directory: DataDirectory,
        settings: Callable[[], DwcpSettings],
        links: Callable[[], Iterable[Link]],
        transfers: Callable[[], Iterable[Transfer]],
    ) -> None:
        self._settings = settings
        self._links = links
        self._transfers = transfers
        self._forecasts = LinkForecasts(directory)
        self._samplers: dict[Link, LinkSampler] = {}
        self._samples: dict[str, Sample] = {}
        self._allocators: dict[str, Allocator] = {}
        self._transfer_flows: dict[OutgoingTransfer, BandwidthFlow] = {}
        self._migrations: dict[str, MigrationFlow] = {}
        self._running = trio.Lock()

    async def set_model(self, model: LstmModel | None) -> None:
        """Switch the prediction model; None uses only the simple experts."""
        await self._forecasts.set_model(model)

    def quality(self) -> dict[str, Any]:
        """Return the predictor's accuracy and last latency; empty before the first sample."""
        return self._forecasts.quality

    async def series(self) -> dict[str, list[float]]:
        """Return the stored rates of saturated seconds by peer, oldest first."""
        stored = await self._forecasts.flush_and_read(MAX_ROWS)
        return {peer: [point.rate_bps for point in points] for peer, points in stored.items()}

    async def wait_until_needed(self) -> None:
        """Wait until a link first needs a bandwidth prediction."""
        await self._forecasts.needed.wait()

    @contextlib.contextmanager
    def register_migration(self, id: str, flow: MigrationFlow) -> Iterator[None]:
        """Give a migration's *flow* a share of its link for the duration of the context."""
        self._migrations[id] = flow
        try:
            yield
        finally:
            del self._migrations[id]

    def attach_stream(self, stream: ByteStream) -> None:
        """Add *stream* to the migration whose id ends its service name, if any."""
        flow = self._migrations.get(stream.service.rpartition(".")[2])
        if flow is not None and stream.sending is not None:
            flow.add_stream(stream.sending)

    async def predict_rate(self, peer: str, size: float) -> Band | None:
        """Predict the link's bytes per second for sending *size* bytes; None without fresh data."""
        # Samples that end in an outage do not describe a link that has recovered.
        if (
            not self._has_recent_samples(peer, MIN_FRESH_SAMPLES)
            or not self._forecasts.recent[peer][-1].rate_bps
        ):
            return None
        await self._forecasts.refresh()
        size = max(size, 1.0)
        took = await self._forecasts.transfer_seconds(peer, size)
        if took is None:
            return None
        return Band(*(max(1.0, size / max(seconds, 1e-12)) for seconds in reversed(took)))

    def expected_share(self, peer: str, claim: BandwidthClaim, rate: Band) -> float:
        """Return the fraction of the link that a new *claim* would get beside current flows."""
        claims = [flow.bandwidth_claim() for flow in self._flows_by_peer().get(peer, ())]
        return allocate([*claims, claim], rate.low, rate.median)[-1] / rate.median

    def is_link_full(self, peer: str) -> bool:
        """Return whether data waited for the link to *peer* throughout its last sample."""
        return self._samples.get(peer, _IDLE_SAMPLE).loaded

    def in_flight_bytes(self, peer: str) -> int:
        """Return the bytes in flight to *peer*, which new data must wait behind."""
        return self._samples.get(peer, _IDLE_SAMPLE).in_flight

    async def view(self, history: int, names: dict[str, str]) -> list[responses.PredictedLink]:
        """Return the status of each open or measured link, with its last *history* samples."""
        await self._forecasts.refresh()
        flows = self._flows_by_peer()
        present = {link.peer for link in self._links()}
        found: list[responses.PredictedLink] = []
        for peer in sorted(present | self._forecasts.recent.keys()):
            sample = self._samples.get(peer, _IDLE_SAMPLE)
            points = list(self._forecasts.recent.get(peer, ()))
            is_sending = sample.rate > SENDING_BYTES_PER_SECOND
            known = self._forecasts.predictions.get(peer)
            found.append(
                {
                    "peer": peer,
                    "state": "full" if sample.loaded else "sending" if is_sending else "idle",
                    "rate_bps": sample.rate,
                    "measured_at": points[-1].at if points else None,
                    "band": known.ahead.view() if known else None,
                    "expert": known.expert if known else None,
                    "why": known.why if known else _NEVER_SATURATED,
                    "flows": [flow.view() for flow in flows.get(peer, ())],
                    "history": [one.view() for one in points[max(0, len(points) - history) :]],
                    "name": names.get(peer) or peer[:8],
                }
            )
        return found

    async def run(self) -> None:
        """Sample, forecast and allocate until cancelled; transfers do not depend on it."""
        async with self._running:  # the fallback's call may still be running
            try:
                await self._forecasts.load_history()
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._save_history_loop)
                    await self._forecast_and_allocate_loop()
            finally:
                with trio.CancelScope(shield=True):
                    await self._forecasts.close()

    async def _save_history_loop(self) -> None:
        await self.wait_until_needed()
        while True:
            await trio.sleep(SAVE_INTERVAL_SECONDS)
            await self._forecasts.save()

    async def _forecast_and_allocate_loop(self) -> None:
        failing = False
        began = trio.current_time()
        while True:
            try:
                await self._sample_links(began)
                began = trio.current_time()
                rates = {peer: one.rate for peer, one in self._samples.items() if one.loaded}
                if rates:
                    await self._forecasts.observe(rates)
                self._allocate_rates(began)
                failing = False
            except Exception:
                if not failing:
                    logger.exception("bandwidth prediction failed; sharing links by weight")
                failing = True
                for flow in (*self._transfer_flows.values(), *self._migrations.values()):
                    flow.set_rate_cap(0)
                await trio.sleep(1)

    async def _sample_links(self, began: float) -> None:
        """Poll the links until one second after *began*, then take their samples."""
        samplers = self._samplers = {
            link: self._samplers.get(link) or LinkSampler(trio.current_time(), link.statistics())
            for link in self._links()
        }
        busy = {
            *self._flows_by_peer(),
            *(peer for peer, one in self._samples.items() if one.rate > SENDING_BYTES_PER_SECOND),
        }
        sending = [link for link in samplers if link.peer in busy]
        if not samplers:
            began += seconds_to_tick(began, 1.0) - 1.0
        for poll in range(1 if sending else POLLS_PER_SECOND, POLLS_PER_SECOND + 1):
            await trio.sleep_until(began + poll / POLLS_PER_SECOND)
            for link in sending if poll < POLLS_PER_SECOND else samplers:
                samplers[link].poll(link.statistics())
                await trio.lowlevel.checkpoint()
        samples = {
            link.peer: sampler.take_sample(trio.current_time())
            for link, sampler in samplers.items()
        }
        limit = self._settings().amst.limit_bps
        if limit and sum(one.rate for one in samples.values()) >= AT_LIMIT_FRACTION * limit:
            # The node's limit is the bottleneck: links that use their share count as saturated.
            for peer, one in samples.items():
                if one.rate >= AT_LIMIT_FRACTION * limit / max(1, len(sending)):
                    samples[peer] = one._replace(loaded=True)
        self._samples = samples

    def _allocate_rates(self, now: float) -> None:
        by_peer = self._flows_by_peer()
        self._allocators = {peer: self._allocators.get(peer) or Allocator() for peer in by_peer}
        for peer, flows in by_peer.items():
            sample = self._samples.get(peer, _IDLE_SAMPLE)
            low, median = sample.rate / 2, sample.rate
            known = self._forecasts.predictions.get(peer)
            if known is not None and self._has_recent_samples(peer, 1):
                low, median = known.planning_rates
            claims = [flow.bandwidth_claim() for flow in flows]
            claims = [one._replace(left_bytes=one.left_bytes + sample.in_flight) for one in claims]
            limits = self._allocators[peer].limits(
                claims, low, median, used=sample.rate, loaded=sample.loaded
            )
            for flow, limit in zip(flows, limits, strict=True):
                flow.update_send_rate(now)
                flow.set_rate_cap(limit)

    def _flows_by_peer(self) -> dict[str, list[BandwidthFlow]]:
        """Return the active flows by peer, oldest first."""
        weights = self._settings().acp.weights
        before, self._transfer_flows = self._transfer_flows, {}
        for one in self._transfers():
            if isinstance(one, OutgoingTransfer) and one.state == "moving":
                weight = getattr(weights, one.options.traffic.name.lower())
                self._transfer_flows[one] = (
                    before.pop(one) if one in before else TransferFlow(one, weight)
                )
        for flow in before.values():
            flow.set_rate_cap(0)
        found: dict[str, list[BandwidthFlow]] = {}
        for flow in sorted(
            (*self._transfer_flows.values(), *self._migrations.values()), key=lambda one: one.since
        ):
            found.setdefault(flow.peer, []).append(flow)
        return found

    def _has_recent_samples(self, peer: str, count: int) -> bool:
        points = self._forecasts.recent.get(peer)
        return (
            points is not None
            and len(points) >= count
            and clock.wall() - points[-count].at < FRESH_SECONDS
        )
