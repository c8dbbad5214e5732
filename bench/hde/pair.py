"""The sender and receiver processes of the encoding benchmark, and a transfer's result."""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bench.amst.pair import START_TIMEOUT_SECONDS, Worker, default_threads
from bench.harness import BenchError
from bench.hde.data import Dataset
from bench.hde.link import OpenLink

_MODULE = "bench.hde.worker"


@dataclass(frozen=True, slots=True)
class Encoding:
    """The codec settings with which a data set is sent."""

    name: str
    codec: str
    """``auto`` is the node's default; any other value forces that codec."""
    level: int = 1
    uses_base: bool = True
    """Whether to encode against the receiver's base, if there is one."""


ADAPTIVE = Encoding("adaptive", "auto")
FIXED = (
    Encoding("raw", "raw"),
    Encoding("lz4", "lz4"),
    Encoding("zstd1", "zstd", 1),
    Encoding("zstd3", "zstd", 3),
)
WITHOUT_BASE = Encoding("zstd1_alone", "zstd", 1, uses_base=False)
"""Ignores the data set's base."""


@dataclass(frozen=True, slots=True)
class TransferResult:
    seconds: float
    """From the start of sending until everything was checked, written and acknowledged."""
    wire_bytes: int
    """TCP payload delivered to the receiver."""
    cpu_seconds: float
    """User and system time of both processes."""
    coding: dict[str, Any] | None = None


class WorkerPair:
    """A sender and a receiver process at the ends of *place*. Not thread-safe."""

    def __init__(self, place: OpenLink) -> None:
        self.place = place
        self.congestion = ""
        """The congestion control algorithm of the sender's last connections."""
        self._stack = contextlib.ExitStack()
        self._start()

    def _start(self) -> None:
        place = self.place
        common = {
            "host": place.host,
            "threads": default_threads(),
            "same_host": place.kind.rate_bps is None,
        }
        with contextlib.ExitStack() as stack:
            self._receiver = stack.enter_context(Worker("receiver", place.prefix(place.b), _MODULE))
            self._sender = stack.enter_context(Worker("sender", place.prefix(place.a), _MODULE))
            self._receiver.send_request("open", role="receiver", **common)
            self._sender.send_request("open", role="sender", **common)
            self._port = self._receiver.read_response(START_TIMEOUT_SECONDS)["port"]
            codecs = self._sender.read_response(START_TIMEOUT_SECONDS)["codecs"]
            missing = {way.codec for way in FIXED} - set(codecs)
            if missing:
                raise BenchError(f"codec library is not installed: {', '.join(sorted(missing))}")
            self._stack = stack.pop_all()

    def close(self) -> None:
        self._stack.close()

    def reset(self) -> None:
        """Restart both processes, e.g. after a failure."""
        self._stack.close()
        self._start()

    def transfer(
        self, data: Dataset, encoding: Encoding, target: Path, timeout: float
    ) -> TransferResult:
        """Send *data* over a new link to the new file *target*, and verify the copy.

        Connection setup is not timed. Raises BenchError on failure, timeout or corrupt data.
        """
        keys: dict[str, Any] = {"link": secrets.token_hex(16), "secret": secrets.token_hex(32)}
        base = str(data.base) if data.base is not None and encoding.uses_base else None
        what: dict[str, Any] = {"size": data.size, "base": base}
        receiver, sender = self._receiver, self._sender
        receiver.call("link", **keys)
        sender.call("link", **keys)
        made = sender.call("connect", port=self._port, streams=self.place.kind.streams)
        self.congestion = made["congestion"]
        receiver.call("expect", path=str(target), **what)
        receiver.send_request("finish", within=timeout)
        sender.send_request(
            "send",
            path=str(data.source),
            sparse=data.sparse,
            codec=encoding.codec,
            level=encoding.level,
            within=timeout,
            **what,
        )
        sent = sender.read_response(timeout + 1)
        received = receiver.read_response(timeout + 1)
        same = receiver.call("compare", timeout, path=str(data.source))["same"]
        sender.call("close")
        receiver.call("close")
        if not same:
            raise BenchError(f"{encoding.name} corrupted {data.name}")
        return TransferResult(
            max(sent["ended"], received["ended"]) - sent["began"],
            sent["wire_bytes"],
            sent["cpu_seconds"] + received["cpu_seconds"],
            sent["coding"],
        )


@contextlib.contextmanager
def start_pair(place: OpenLink) -> Iterator[WorkerPair]:
    """Start a sender and a receiver at the ends of *place* until exit, or raise BenchError."""
    ends = WorkerPair(place)
    try:
        yield ends
    finally:
        ends.close()
