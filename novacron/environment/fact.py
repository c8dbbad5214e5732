"""Facts about the host, and the runner of the probes that find them.

All probes together take a few milliseconds on a healthy machine, less than starting a thread for
each and passing the interpreter's lock around among them. So one thread begins with them all, and
only when it has not come to the end within :data:`GRACE` does each probe that still waits get a
thread of its own. A probe that hangs thus holds up the others by that much, and no more.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any

import trio

from novacron.environment.machine import Machine
from novacron.errors import EnvironmentProbeError, NovaCronError, UnavailableError
from novacron.record import Record

Value = Any
"""JSON-serialisable."""


class FactUnknownError(EnvironmentProbeError, UnavailableError):
    """A probe cannot say: its fact is unknown, for the reason in this error."""

    code = "environment.fact_unknown"


class Probe(Record):
    """One question to the machine. ``ask`` runs in a worker thread and may block; whatever it
    raises makes the fact unknown."""

    name: str
    ask: Callable[[Machine], Value]
    patient: bool = False
    """May wait until the node is READY: imports something heavy that nobody needs before."""


class Fact(Record):
    state: str
    """``known``, ``unknown`` (see ``reason``) or ``pending``."""
    value: Value = None
    reason: str = ""
    took_ms: float | None = None


PENDING = Fact("pending")


GRACE = 0.02
"""Seconds. Five times what one thread needs for all probes, and a hundredth of their deadline."""


class Prober:
    """Runs probes in threads, each within *timeout* seconds, and remembers which of them still hang."""

    def __init__(self, machine: Machine, timeout: float) -> None:
        self._machine = machine
        self._timeout = timeout
        self.hanging: dict[str, float] = {}
        """The probes whose thread has not returned, with the time at which their round began."""

    async def run(self, probes: Iterable[Probe], facts: dict[str, Fact]) -> None:
        """Put a fact for each probe into *facts*; takes the timeout and :data:`GRACE` at most."""
        now = trio.current_time()
        waiting: deque[Probe] = deque()
        for probe in probes:
            if (since := self.hanging.get(probe.name)) is None:
                waiting.append(probe)
            else:
                # Another thread on the same obstacle would only hang beside the first.
                reason = f"an earlier probe has been hanging for {now - since:.0f} s"
                facts[probe.name] = Fact("unknown", reason=reason)
        unanswered = {probe.name for probe in waiting}
        lock, ended = threading.Lock(), trio.Event()
        # For this round alone: threads that hang since an earlier one must not starve it.
        limiter = trio.CapacityLimiter(len(waiting) + 1)

        def work() -> None:
            while True:
                try:
                    probe = waiting.popleft()
                except IndexError:
                    return
                self.hanging[probe.name] = now
                began = time.perf_counter()
                fact = _answer(probe, self._machine)
                took = round((time.perf_counter() - began) * 1000, 3)
                self.hanging.pop(probe.name, None)
                with lock:
                    if probe.name in unanswered:
                        unanswered.remove(probe.name)
                        facts[probe.name] = fact._replace(took_ms=took)

        async def thread() -> None:
            with trio.move_on_after(self._timeout):
                await trio.to_thread.run_sync(work, abandon_on_cancel=True, limiter=limiter)
            ended.set()

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(thread)
                with trio.move_on_after(min(GRACE, self._timeout / 2)):
                    await ended.wait()
                for _ in range(len(waiting)):
                    nursery.start_soon(thread)
        finally:
            with lock:  # threads may outlive the round; their answers are dropped from here on
                late = list(unanswered)
                unanswered.clear()
                waiting.clear()
        reason = f"no answer within {self._timeout:g} s"
        facts.update(dict.fromkeys(late, Fact("unknown", None, reason, self._timeout * 1000)))


def _answer(probe: Probe, machine: Machine) -> Fact:
    try:
        return Fact("known", probe.ask(machine))
    except NovaCronError as exc:
        return Fact("unknown", reason=str(exc))
    except OSError as exc:
        where = f": {exc.filename}" if exc.filename else ""
        return Fact("unknown", reason=f"{exc.strerror or exc}{where}")
    except Exception as exc:
        # A probe parses what a kernel of the future, or a broken container, shows it. Whatever it
        # trips over must not stop a boot; the reason shows in the fact.
        return Fact("unknown", reason=f"{type(exc).__name__}: {exc}")
