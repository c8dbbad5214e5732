"""iperf3 as a baseline for memory-to-memory TCP throughput."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass

from bench.harness import BenchError
from bench.processes import GIB, MeasuredProcess, find_program, first_line, free_port

_START_TIMEOUT_SECONDS = 120.0
_MAX_STREAMS = 128
"""iperf3's own limit; above it, iperf3 prints its usage text."""


@dataclass(frozen=True, slots=True)
class Throughput:
    gbps: float
    """Payload rate in Gbit/s, measured by the receiver."""
    received_bytes: int
    """Excludes data still in flight when the sender stopped."""
    seconds: float
    sender_cpu_s_per_gib: float
    receiver_cpu_s_per_gib: float
    retransmits: int
    congestion: str
    """The congestion control algorithm that the sender actually used."""

    @property
    def cpu_s_per_gib(self) -> float:
        """CPU seconds per GiB of both processes, excluding interrupt time on other cores."""
        return self.sender_cpu_s_per_gib + self.receiver_cpu_s_per_gib


def version() -> str:
    return first_line([find_program("iperf3", "iperf3"), "--version"])


def measure(
    streams: int,
    *,
    total_bytes: int | None = None,
    seconds: float | None = None,
    omit_seconds: int = 0,
    congestion: str | None = None,
    address: str = "127.0.0.1",
    client_prefix: Sequence[str] = (),
    server_prefix: Sequence[str] = (),
    timeout: float = 120.0,
) -> Throughput:
    """Measure TCP throughput over *streams* connections with a temporary iperf3 client and server.

    Sends either *total_bytes* or for *seconds*. *omit_seconds* (``-O``) is a warm-up that counts
    only towards CPU time. *congestion* is passed as ``-C``; None keeps the system default. The
    prefixes run client and server elsewhere (``namespace.command([])``), with the server at
    *address*. CPU time includes process start-up, which skews short runs; elapsed time starts once
    all streams are accepted.

    Raises:
      BenchError: iperf3 is not installed, failed, or took more than *timeout* seconds.
    """
    if (total_bytes is None) == (seconds is None):
        raise BenchError("iperf3 needs exactly one of total_bytes and seconds")
    if streams > _MAX_STREAMS:
        raise BenchError(f"iperf3 opens at most {_MAX_STREAMS} streams, not {streams}")
    iperf3 = find_program("iperf3", "iperf3")
    # The port is free in this namespace, and probably in the server's too.
    port = str(free_port())
    amount = ["-n", str(total_bytes)] if total_bytes is not None else ["-t", f"{seconds:g}"]
    options = ["-C", congestion] if congestion is not None else []
    if omit_seconds:
        options += ["-O", str(omit_seconds)]
    served = [iperf3, "-s", "-1", "-B", address, "-p", port, "--forceflush"]
    sent = [iperf3, "-c", address, "-p", port, "-P", str(streams), *amount, *options, "-J"]
    with MeasuredProcess(served, prefix=server_prefix) as server:
        server.wait_output("listening", _START_TIMEOUT_SECONDS)
        with MeasuredProcess(sent, prefix=client_prefix) as client:
            sender = client.wait(timeout)
        receiver = server.wait(_START_TIMEOUT_SECONDS)
    return _parse_report(sender.output, sender.cpu_seconds, receiver.cpu_seconds)


def _parse_report(text: str, sender_cpu: float, receiver_cpu: float) -> Throughput:
    try:
        report = json.loads(text)
        end = report["end"]
        received = end["sum_received"]
        gib = received["bytes"] / GIB
        return Throughput(
            gbps=received["bits_per_second"] / 1e9,
            received_bytes=received["bytes"],
            seconds=received["seconds"],
            sender_cpu_s_per_gib=sender_cpu / gib,
            receiver_cpu_s_per_gib=receiver_cpu / gib,
            retransmits=end["sum_sent"]["retransmits"],
            congestion=end["sender_tcp_congestion"],
        )
    except (ValueError, KeyError, ZeroDivisionError) as exc:
        raise BenchError(f"iperf3 reported no result:\n{text[-2000:]}") from exc
