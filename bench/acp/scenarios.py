"""Scenarios of the congestion prevention benchmark, each with new nodes on a new path.

The relay that emulates the bottleneck measures queueing and link share. The nodes report received
bytes and the smoothed and minimum RTT, which only their kernel knows.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bench.harness import BenchError, percentile
from bench.lab.relay import WanPath, wan
from bench.nodes.lab_nodes import LabNode, NodeSpec, start_nodes
from bench.processes import MeasuredProcess, find_program, free_port

FAIRNESS = ("flow", "transfer", "greedy")
_SETTLE_SECONDS = 4.0
"""Warm-up that covers slow start and the first stream count decisions."""
_SHARED_SETTLE_SECONDS = 8.0
"""Warm-up when two senders share the path: a deep queue makes their round trips long."""
_STAGGER_SECONDS = 2.0
"""Head start that lets the first sender fill the path."""
_SAMPLE_SECONDS = 0.2
_FAST_SAMPLE_SECONDS = 0.05
_HOLD_SECONDS = 0.5
"""How long the queue must stay short to count as drained."""
_SHORT_QUEUE_RTTS = 1.5
"""Longest queueing delay that counts as short; the RTT is then 2.5 times the minimum."""
_TCP_CONGESTION = "cubic"
_START_SECONDS = 120.0


@dataclass(frozen=True, slots=True)
class Bottleneck:
    """The emulated path and the source file that all scenarios use."""

    directory: Path
    source: Path
    rate_mbps: float
    delay_ms: float
    queue_ms: float
    seconds: float

    @property
    def bits_per_second(self) -> float:
        return self.rate_mbps * 1e6

    @contextlib.contextmanager
    def open_path(self) -> Iterator[WanPath]:
        queue = int(self.bits_per_second / 8 * self.queue_ms / 1000)
        with wan(delay_ms=self.delay_ms, rate_bps=self.bits_per_second, queue_bytes=queue) as path:
            yield path

    def sites(
        self, path: WanPath, number: int = 0, settings: Mapping[str, str] | None = None
    ) -> tuple[NodeSpec, NodeSpec]:
        """Return the sender and receiver sites, with compression off (the data is random)."""
        merged = {"dwcp.hde.codec": "off", **(settings or {})}
        return (
            NodeSpec(path.a, path.address_a, number, merged),
            NodeSpec(path.b, path.address_b, number, merged),
        )


def run_one_transfer(bottleneck: Bottleneck, congestion: str, acp: str) -> dict[str, Any]:
    settings = {"dwcp.amst.congestion": congestion, "dwcp.acp.queue": acp}
    with (
        bottleneck.open_path() as path,
        start_nodes(bottleneck.directory, *bottleneck.sites(path, settings=settings)) as (a, b),
    ):
        _start_transfer(a, bottleneck.source, b, "one")
        trips = RoundTrips()
        _sample_rtts(a, trips, _SETTLE_SECONDS)
        cleared = time.monotonic()
        path.relay.clear()
        settled_at, received, began = (trips.count, b.received_bytes(), time.monotonic())
        _sample_rtts(a, trips, bottleneck.seconds)
        seconds, received = time.monotonic() - began, b.received_bytes() - received
        stats = path.relay.statistics().ab
        counted = time.monotonic() - cleared
        missed = sum(path.tun_drops())
    return {
        "goodput_mbps": round(received * 8 / 1e6 / seconds, 2),
        "link_share": round(stats.bytes_out * 8 / counted / bottleneck.bits_per_second, 4),
        "added_ms_mean": stats.queue_mean_ms,
        "added_ms_peak": stats.queue_peak_ms,
        **trips.summarize(settled_at),
        "dropped_packets": stats.drops.queue,
        "missed_packets": missed,
    }


class RoundTrips:
    """RTT samples of a node's streams, as its kernel reports them."""

    def __init__(self) -> None:
        self._min_rtt_us: int | None = None
        self._smoothed_us: list[float] = []
        self._streams: list[int] = []
        self._congestion = ""

    @property
    def count(self) -> int:
        return len(self._smoothed_us)

    def add(self, streams: Sequence[Mapping[str, Any]]) -> None:
        """Record one sample, skipping streams that have no RTT yet."""
        measured = [stream for stream in streams if stream["rtt_us"] and stream["min_rtt_us"]]
        if not measured:
            return
        # Take the minimum over all streams and samples: a stream opened behind a standing queue
        # overestimates it.
        least = min(stream["min_rtt_us"] for stream in measured)
        self._min_rtt_us = least if self._min_rtt_us is None else min(self._min_rtt_us, least)
        self._smoothed_us.append(percentile([stream["rtt_us"] for stream in measured], 0.5))
        self._streams.append(len(measured))
        self._congestion = str(measured[0]["congestion"])

    def summarize(self, first: int) -> dict[str, Any]:
        """Return RTT statistics from sample *first* on, or raise BenchError if there are none."""
        smoothed = self._smoothed_us[first:]
        if not smoothed or self._min_rtt_us is None:
            raise BenchError("the node reported no round-trip time")
        return {
            "rtt_ms": round(percentile(smoothed, 0.5) / 1000, 2),
            "min_rtt_ms": round(self._min_rtt_us / 1000, 2),
            "rtt_ratio": round(percentile(smoothed, 0.5) / self._min_rtt_us, 3),
            "rtt_ratio_p95": round(percentile(smoothed, 0.95) / self._min_rtt_us, 3),
            "streams_open": self._streams[-1],
            "congestion_used": self._congestion,
        }


def _start_transfer(sender: LabNode, source: Path, receiver: LabNode, name: str) -> None:
    """Start sending *source* and wait for the first bytes to arrive, or raise BenchError."""
    before = receiver.received_bytes()
    sender.send(source, receiver, name)
    deadline = time.monotonic() + _START_SECONDS
    while receiver.received_bytes() == before:
        if time.monotonic() > deadline:
            raise BenchError("timed out waiting for the first bytes of the transfer")
        time.sleep(_FAST_SAMPLE_SECONDS)


def _sample_rtts(node: LabNode, trips: RoundTrips, seconds: float) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for link in node.links():
            trips.add(link["streams"])
        time.sleep(_SAMPLE_SECONDS)


def run_two_transfers(
    bottleneck: Bottleneck, fairness: str, streams: tuple[int, int]
) -> dict[str, Any]:
    """Measure how two staggered transfers share the path; a stream count of 0 is adaptive."""
    with bottleneck.open_path() as path, contextlib.ExitStack() as stack:
        sites: list[NodeSpec] = []
        for number, count in enumerate(streams):
            settings = {"dwcp.acp.fairness": fairness}
            if count:
                settings |= {
                    f"dwcp.amst.streams_{bound}": str(count) for bound in ("min", "max", "start")
                }
            sites += bottleneck.sites(path, number, settings)
        a, b, c, d = stack.enter_context(start_nodes(bottleneck.directory, *sites))
        _start_transfer(a, bottleneck.source, b, "first")
        time.sleep(_STAGGER_SECONDS)
        _start_transfer(c, bottleneck.source, d, "second")
        time.sleep(_SHARED_SETTLE_SECONDS)
        return _measure_shares(path, bottleneck.seconds, (b.data_port, d.data_port))


def run_against_tcp(bottleneck: Bottleneck, fairness: str) -> dict[str, Any]:
    """Measure how a transfer shares the path with an iperf3 connection that starts later."""
    settings = {"dwcp.acp.fairness": fairness}
    iperf = find_program("iperf3", "iperf3")
    with (
        bottleneck.open_path() as path,
        start_nodes(bottleneck.directory, *bottleneck.sites(path, settings=settings)) as (a, b),
    ):
        port = free_port()
        served = [iperf, "-s", "-1", "-B", path.address_b, "-p", str(port), "--forceflush"]
        sent = [iperf, "-c", path.address_b, "-p", str(port), "-C", _TCP_CONGESTION]
        sent += ["-t", f"{_SHARED_SETTLE_SECONDS + bottleneck.seconds + 10:g}"]
        _start_transfer(a, bottleneck.source, b, "one")
        time.sleep(_STAGGER_SECONDS)
        with MeasuredProcess(served, prefix=path.b.command([])) as server:
            server.wait_output("listening", _START_SECONDS)
            with MeasuredProcess(sent, prefix=path.a.command([])) as client:
                time.sleep(_SHARED_SETTLE_SECONDS)
                result = _measure_shares(path, bottleneck.seconds, (b.data_port, port))
                if client.wait_exited():
                    raise BenchError(f"iperf3 exited early:\n{client.output()[-1000:]}")
        return result


def _measure_shares(path: WanPath, seconds: float, ports: Sequence[int]) -> dict[str, Any]:
    """Measure the bandwidth share of the connections to each of *ports* in namespace b."""
    path.relay.clear()
    before, began = bytes_by_port(path, ports), time.monotonic()
    time.sleep(seconds)
    after, seconds = bytes_by_port(path, ports), time.monotonic() - began
    stats = path.relay.statistics().ab
    rates = [(end - start) * 8 / 1e6 / seconds for start, end in zip(before, after, strict=True)]
    return {
        "mbps": [round(rate, 2) for rate in rates],
        "jain": round(jain_index(rates), 4),
        "link_share": round(sum(rates) * 1e6 / (path.relay.settings["ab"].rate_bps or 1), 4),
        "added_ms_mean": stats.queue_mean_ms,
        "added_ms_peak": stats.queue_peak_ms,
        "dropped_packets": stats.drops.queue,
        "missed_packets": sum(path.tun_drops()),
    }


def bytes_by_port(path: WanPath, ports: Sequence[int]) -> list[int]:
    """Return the bytes sent so far from namespace a to each of *ports* in namespace b."""
    flows = path.relay.flows()
    return [sum(flow.ab.bytes for flow in flows if flow.ba.port == port) for port in ports]


def jain_index(values: Sequence[float]) -> float:
    """Return Jain's fairness index: 1 if all values are equal or zero, 1/n if one has all."""
    squares = sum(value * value for value in values)
    return sum(values) ** 2 / (len(values) * squares) if squares else 1.0


def run_halved_rate(bottleneck: Bottleneck, acp: str) -> dict[str, Any]:
    """Halve the path's rate mid-transfer; measure the queue's drain time and the later goodput."""
    with (
        bottleneck.open_path() as path,
        start_nodes(
            bottleneck.directory, *bottleneck.sites(path, settings={"dwcp.acp.queue": acp})
        ) as (a, b),
    ):
        _start_transfer(a, bottleneck.source, b, "one")
        time.sleep(_SETTLE_SECONDS + _STAGGER_SECONDS)
        rate = bottleneck.bits_per_second / 2
        path.relay.clear()
        path.relay.change(rate_bps=rate)
        began = time.monotonic()
        moments: list[tuple[float, float]] = []
        half: tuple[float, int] | None = None
        end = bottleneck.seconds
        while (at := time.monotonic() - began) < end or half is None:
            stats = path.relay.statistics().ab
            moments.append((at, stats.queue_bytes * 8 / rate * 1000))
            if half is None and at >= bottleneck.seconds / 2:
                half = at, stats.bytes_out
                end = at + bottleneck.seconds / 2
            time.sleep(_FAST_SAMPLE_SECONDS)
        stats, at = path.relay.statistics().ab, time.monotonic() - began
        since, before = half
    return {
        "seconds_to_react": settling_time(
            moments, _SHORT_QUEUE_RTTS * 2 * bottleneck.delay_ms, _HOLD_SECONDS
        ),
        "added_ms_peak": stats.queue_peak_ms,
        "added_ms_at_end": round(percentile([ms for _, ms in moments[-20:]], 0.5), 2),
        "link_share": round((stats.bytes_out - before) * 8 / (at - since) / rate, 4),
        "dropped_packets": stats.drops.queue,
    }


def settling_time(
    moments: Sequence[tuple[float, float]], limit: float, hold: float
) -> float | None:
    """Return when the (time, value) samples first stay within *limit* for *hold* s, or None."""
    since: float | None = None
    for at, value in moments:
        if value > limit:
            since = None
        elif since is None:
            since = at
        if since is not None and at - since >= hold:
            return round(since, 2)
    return None
