"""Facts about the host, and the runner of the probes that detect them.

On a healthy host all probes together take a few milliseconds, less than a thread for each would
cost. So one thread runs them all, and only if it is not done within :data:`GRACE_SECONDS` does each
remaining probe get its own thread. A hung probe delays the others by no more than that.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any

import trio

from novacron.environment.host_files import HostFiles
from novacron.errors import EnvironmentProbeError, NovaCronError, UnavailableError
from novacron.record import Record

Value = Any  # JSON-serialisable


class FactUnknownError(EnvironmentProbeError, UnavailableError):
    """A probe cannot determine its fact; this error gives the reason."""

    code = "environment.fact_unknown"


class Probe(Record):
    """A host probe. ``detect`` runs in a worker thread; any exception makes the fact unknown."""

    name: str
    detect: Callable[[HostFiles], Value]
    deferred: bool = False
    """Whether to wait until the node is READY, because the probe has a slow import."""


class Fact(Record):
    state: str
    """``known``, ``unknown`` (see ``reason``) or ``pending``."""
    value: Value = None
    reason: str = ""
    took_ms: float | None = None


PENDING = Fact("pending")


GRACE_SECONDS = 0.02
"""Five times what one thread needs for all probes, and a hundredth of their timeout."""


class Prober:
    """Runs probes in threads with a *timeout* in seconds, and tracks those that still hang."""

    def __init__(self, host: HostFiles, timeout: float) -> None:
        self._host = host
        self._timeout = timeout
        self.hanging: dict[str, float] = {}
        """Probes whose thread has not returned, with the start time of their round."""

    async def run(self, probes: Iterable[Probe], facts: dict[str, Fact]) -> None:
        """Run *probes* and store the results in *facts*, within the timeout plus the grace time."""
        now = trio.current_time()
        waiting: deque[Probe] = deque()
        for probe in probes:
            if (since := self.hanging.get(probe.name)) is None:
                waiting.append(probe)
            else:
                # Another thread would only hang in the same place.
                reason = f"an earlier probe has been hanging for {now - since:.0f} s"
                facts[probe.name] = Fact("unknown", reason=reason)
        unanswered = {probe.name for probe in waiting}
        lock, ended = threading.Lock(), trio.Event()
        # One limiter per round, so that threads hung since an earlier round do not starve it.
        limiter = trio.CapacityLimiter(len(waiting) + 1)

        def run_queued_probes() -> None:
            while True:
                try:
                    probe = waiting.popleft()
                except IndexError:
                    return
                self.hanging[probe.name] = now
                began = time.perf_counter()
                fact = _run_probe(probe, self._host)
                took = round((time.perf_counter() - began) * 1000, 3)
                self.hanging.pop(probe.name, None)
                with lock:
                    if probe.name in unanswered:
                        unanswered.remove(probe.name)
                        facts[probe.name] = fact._replace(took_ms=took)

        async def run_probe_thread() -> None:
            with trio.move_on_after(self._timeout):
                await trio.to_thread.run_sync(
                    run_queued_probes, abandon_on_cancel=True, limiter=limiter
                )
            ended.set()

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(run_probe_thread)
                with trio.move_on_after(min(GRACE_SECONDS, self._timeout / 2)):
                    await ended.wait()
                for _ in range(len(waiting)):
                    nursery.start_soon(run_probe_thread)
        finally:
            with lock:  # Threads may outlive the round; their results are dropped from now on.
                late = list(unanswered)
                unanswered.clear()
                waiting.clear()
        reason = f"timed out after {self._timeout:g} s"
        facts.update(dict.fromkeys(late, Fact("unknown", None, reason, self._timeout * 1000)))


def _run_probe(probe: Probe, host: HostFiles) -> Fact:
    """Detect one fact about the host; a failure yields an unknown fact with the reason."""
    try:
        return Fact("known", probe.detect(host))
    except NovaCronError as exc:
        return Fact("unknown", reason=str(exc))
    except OSError as exc:
        where = f": {exc.filename}" if exc.filename else ""
        return Fact("unknown", reason=f"{exc.strerror or exc}{where}")
    except Exception as exc:
        # Unexpected output from a newer kernel or a broken container must not stop the boot.
        return Fact("unknown", reason=f"{type(exc).__name__}: {exc}")
