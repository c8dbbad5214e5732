"""Background work with a name, a last run and a last error.

A :class:`Controller` reconciles keys as they change. A :class:`Loop` runs a function that keeps its
own timing, such as a heartbeat. Both survive every exception.
"""

from __future__ import annotations

import contextlib
import logging
import math
import random
import sys
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import trio

from novacron.errors import NovaCronError
from novacron.pacing import clock
from novacron.pacing.retry import Backoff, RetryPolicy

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.orchestration")

DEFAULT_RETRY: Final = RetryPolicy(delay=1.0, max_delay=60.0)
UNLIMITED: Final = sys.maxsize
"""As *workers*: no key waits for another."""
WHOLE: Final = ""
"""The only key of a controller that reconciles everything in one pass."""

Key = TypeVar("Key", bound=str)
"""What a controller's keys are, such as the ids of VMs."""
Watch = Callable[["Controller"], Awaitable[object]]
"""Enqueues keys until it is cancelled. Everything is listed after its first ``await``, so a watch
that subscribes later than that calls :meth:`Controller.enqueue_all` itself."""

_current: ContextVar[BackgroundWork | None] = ContextVar("background_work", default=None)


class BackgroundWork(ABC):
    """Work that a component runs and reports. *name* completes "cannot ...", as in "sample usage"."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._state: responses.LoopState = "stopped"
        self._inner: dict[str, BackgroundWork] = {}
        self._runs = 0
        self._errors = 0
        self._last_run: float | None = None
        self._last_error_at: float | None = None
        self._error: str | None = None
        self._last_pass_failed = False
        self._restarting = 0
        self._error_is_bug = False
        self._escaping: BaseException | None = None
        """The exception that is leaving a pass, which whoever catches it must not count again."""

    @abstractmethod
    async def run(self) -> None:
        """Work until cancelled. Never raises an Exception, and may be run again afterwards."""

    def status(self) -> responses.LoopView:
        """Return the state, the counts, and the last run and error in seconds since the epoch.

        The last error stays after the work has recovered; only the state ``failing`` is current.
        """
        failing = self._state not in ("stopped", "finished") and self._is_failing()
        return {
            "name": self.name,
            "state": "failing" if failing else self._state,
            "last_run": self._last_run,
            "last_error_at": self._last_error_at,
            "error": self._error,
            "runs": self._runs,
            "errors": self._errors,
        }

    def statuses(self) -> list[responses.LoopView]:
        """Return the status of this work, and then of the work that it has started."""
        return [self.status(), *(one for work in self._inner.values() for one in work.statuses())]

    def health_problem(self) -> str:
        """Describe a bug that keeps this work, or work that it has started, from running.

        Other failures, such as a lost quorum or an absent pool, are reported where they are.
        """
        if self._error_is_bug and self.status()["state"] == "failing":
            return f"cannot {self.name}: {self._error}"
        return next(filter(None, (work.health_problem() for work in self._inner.values())), "")

    def _is_failing(self) -> bool:
        return self._restarting > 0 or self._last_pass_failed

    @contextlib.contextmanager
    def _running(self) -> Iterator[None]:
        if (outer := _current.get()) is not None:
            outer._inner[self.name] = self
        self._state, self._last_pass_failed = "running", False
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)
            self._state = "stopped"

    def _record_run(self) -> None:
        self._runs += 1
        self._last_run = clock.wall()

    def _record_error(self, text: str, exc: BaseException | None = None) -> None:
        if exc is None or exc is not self._escaping:
            self._errors += 1
        self._escaping = None
        self._error, self._last_error_at = text, clock.wall()
        self._error_is_bug = exc is not None and not _is_expected(exc)

    async def _run_until_it_returns(self, function: Callable[[], Awaitable[object]]) -> None:
        """Call *function*, and again with back-off after each exception."""
        backoff = Backoff(DEFAULT_RETRY, random.random)
        while True:
            backoff.note_ready(trio.current_time())
            if (exc := await _exception_of(function)) is None:
                return
            self._record_error(describe_error(exc), exc)
            log_error(self.name, exc)
            self._restarting += 1
            try:
                await trio.sleep(backoff.next_delay(trio.current_time()))
            finally:
                self._restarting -= 1


class Loop(BackgroundWork):
    """Runs *function* until it returns, and restarts it with back-off after an exception.

    The function marks each of its passes with :func:`loop_pass`; its return counts as one too.
    A server, or a loop that has had nothing to do, has no last run.
    """

    def __init__(self, name: str, function: Callable[[], Awaitable[object]]) -> None:
        super().__init__(name)
        self._function = function

    async def run(self) -> None:
        with self._running():
            await self._run_until_it_returns(self._start)
            self._record_run()
        self._state = "finished"

    async def _start(self) -> None:
        self._last_pass_failed = False
        await self._function()


class Controller(BackgroundWork):
    """Calls ``reconcile(key)`` for each key that is enqueued, never twice at once for one key.

    Repeats of a queued key merge, and a key that is enqueued while it is being reconciled runs
    again. If *reconcile* raises, that key alone is retried with back-off; if it returns a number,
    the key runs again after that many seconds. Enqueuing a key ends either wait.

    Args:
      keys: Lists everything; at the start, on :meth:`enqueue_all` and every *resync* seconds.
      watches: Run beside the controller, and enqueue what changes.
      after: Awaited before anything else. It may never return, so keys are not kept meanwhile.
      workers: How many keys are reconciled at once.
      expected: Exceptions that are retried and reported, but logged only for debugging.
    """

    def __init__(
        self,
        name: str,
        reconcile: Callable[[Key], Awaitable[float | None]],
        *,
        keys: Callable[[], Iterable[str]] = lambda: (WHOLE,),
        watches: Sequence[Watch] = (),
        resync: float | None = None,
        after: Callable[[], Awaitable[object]] | None = None,
        workers: int = 1,
        retry: RetryPolicy = DEFAULT_RETRY,
        expected: tuple[type[Exception], ...] = (),
    ) -> None:
        super().__init__(name)
        self._reconcile: Callable[[Any], Awaitable[float | None]] = reconcile
        self._keys = keys
        self._watches = watches
        self._resync = math.inf if resync is None else resync
        self._after = after
        self._max_workers = workers
        self._retry = retry
        self._expected = expected
        self._queued: dict[str, None] = {}
        """An ordered set: the key that has waited longest runs first."""
        self._active: dict[str, bool] = {}
        """The keys being reconciled, and whether each was enqueued again meanwhile."""
        self._delayed: dict[str, float] = {}
        self._failing: dict[str | None, tuple[Backoff, str]] = {}
        """The back-off and last error by key; None stands for the listing."""
        self._next_delayed_at = math.inf
        self._list_requested = False
        self._list_at = math.inf
        self._workers = 0
        self._wakeup = trio.Event()

    def enqueue(self, *keys: str) -> None:
        """Have these keys reconciled soon."""
        if self._state == "waiting":
            return
        for key in keys:
            self._delayed.pop(key, None)
            if key in self._active:
                self._active[key] = True
            else:
                self._queued[key] = None
                self._wakeup.set()

    def enqueue_all(self) -> None:
        """Have everything listed and reconciled soon."""
        self._list_requested = True
        self._wakeup.set()

    @property
    def is_active(self) -> bool:
        """Whether the controller is running, and no longer waits for *after*."""
        return self._state == "running"

    def pending(self) -> set[str]:
        """Return the keys that are queued, being reconciled, or waiting to run again."""
        return {*self._queued, *self._active, *self._delayed}

    def status(self) -> responses.LoopView:
        found = super().status()
        if found["state"] == "running" and not (self._queued or self._active):
            found["state"] = "idle"
        return found | {"queued": len(self._queued), "retrying": len(self._failing)}

    def _is_failing(self) -> bool:
        return self._restarting > 0 or bool(self._failing)

    async def run(self) -> None:
        with self._running():
            if self._after is not None:
                self._state = "waiting"
                await self._run_until_it_returns(self._after)
                self._state = "running"
            self.enqueue(*self._delayed)
            if not self._watches:
                self.enqueue_all()
            async with trio.open_nursery() as nursery:
                for watch in self._watches:
                    nursery.start_soon(self._run_until_it_returns, partial(self._watch, watch))
                while True:
                    self._enqueue_due(trio.current_time())
                    for _ in range(min(len(self._queued), self._max_workers - self._workers)):
                        self._workers += 1
                        nursery.start_soon(self._work)
                    self._wakeup = trio.Event()
                    with trio.move_on_at(min(self._list_at, self._next_delayed_at)):
                        await self._wakeup.wait()

    async def _watch(self, watch: Watch) -> None:
        # Whatever changed before the watch began, or while it was broken, is in this listing.
        self.enqueue_all()
        await watch(self)

    def _enqueue_due(self, now: float) -> None:
        if self._list_requested or self._list_at <= now:
            self._list(now)
        if self._next_delayed_at <= now:
            self.enqueue(*[key for key, due in self._delayed.items() if due <= now])
            self._next_delayed_at = min(self._delayed.values(), default=math.inf)

    def _list(self, now: float) -> None:
        requested, self._list_requested = self._list_requested, False
        try:
            keys = list(self._keys())
        except Exception as exc:
            self._list_requested = requested
            self._list_at = now + self._record_failure(None, exc)
            return
        self._failing.pop(None, None)
        self._list_at = now + self._resync
        # The interval alone must not make a slow key run without a pause.
        self.enqueue(*(key for key in keys if requested or key not in self._active))
        if not keys:
            self._record_run()

    async def _work(self) -> None:
        try:
            while self._queued:
                await self._reconcile_key(next(iter(self._queued)))
                await trio.lowlevel.checkpoint()
        finally:
            self._workers -= 1
            self._wakeup.set()

    async def _reconcile_key(self, key: str) -> None:
        delay: float | None = None

        async def reconcile() -> None:
            nonlocal delay
            delay = await self._reconcile(key)

        del self._queued[key]
        self._active[key] = False
        try:
            exc = await _exception_of(reconcile)
        except BaseException:
            self._active[key] = True  # The next run takes it up, even if it is no longer listed.
            raise
        finally:
            if self._active.pop(key):
                self._queued[key] = None
        self._record_run()
        if exc is None:
            self._failing.pop(key, None)
        else:
            delay = self._record_failure(key, exc)
        if delay is not None and delay < math.inf and key not in self._queued:
            due = self._delayed[key] = trio.current_time() + delay
            if due < self._next_delayed_at:
                self._next_delayed_at = due
                self._wakeup.set()

    def _record_failure(self, key: str | None, exc: Exception) -> float:
        """Report a failure, and return the seconds until the next try. A repeat is not logged."""
        text = describe_error(exc)
        backoff, previous = self._failing.get(key) or (Backoff(self._retry, random.random), None)
        self._failing[key] = backoff, text
        self._record_error(f"{key}: {text}" if key else text, exc)
        action = f"{self.name} ({key})" if key else self.name
        if text == previous or isinstance(exc, self._expected):
            log.debug("cannot %s, will retry: %s", action, text)
        elif isinstance(exc, NovaCronError | OSError):
            log.warning("cannot %s, will retry: %s", action, text)
        else:
            log_error(action, exc)
        return backoff.next_delay(trio.current_time())


@contextlib.contextmanager
def loop_pass() -> Iterator[None]:
    """Report the block as one pass of the loop that runs it, if any. Exceptions pass through."""
    if (work := _current.get()) is None:
        yield
        return
    errors = work._errors
    try:
        yield
    except Exception as exc:
        work._record_error(describe_error(exc), exc)
        work._escaping = exc
        raise
    finally:
        work._last_pass_failed = work._errors > errors
        work._record_run()


def leave_loop() -> None:
    """Stop charging errors to the loop whose context this Trio task has inherited."""
    _current.set(None)


def report_error(error: Exception | str, action: str = "") -> None:
    """Make an error that the caller handles the last error of the work that runs it, if any."""
    if (work := _current.get()) is not None:
        exc, text = (None, error) if isinstance(error, str) else (error, describe_error(error))
        work._record_error(f"cannot {action}: {text}" if action else text, exc)


def _is_expected(exc: BaseException) -> bool:
    if isinstance(exc, BaseExceptionGroup):
        return all(map(_is_expected, exc.exceptions))
    return isinstance(exc, NovaCronError | OSError | trio.BrokenResourceError | trio.TooSlowError)


def describe_error(exc: BaseException) -> str:
    """Return an exception as one line, with its type if it is a bug."""
    if isinstance(exc, BaseExceptionGroup):
        return "; ".join(dict.fromkeys(describe_error(one) for one in exc.exceptions))
    if isinstance(exc, NovaCronError | OSError) and str(exc):
        return str(exc)
    return f"{type(exc).__name__}: {exc}".removesuffix(": ")


def log_error(action: str, exc: Exception, vm: str = "") -> None:
    """Log "cannot *action*", with a traceback if the exception is a bug."""
    trace = None if isinstance(exc, NovaCronError | OSError) else exc
    log.error("cannot %s: %s", action, exc, exc_info=trace, extra={"vm": vm} if vm else {})


async def _exception_of(function: Callable[[], Awaitable[object]]) -> Exception | None:
    """Call *function* and return what it raises. A cancellation passes, without its company."""
    try:
        await function()
    except Exception as exc:
        while isinstance(exc, ExceptionGroup) and len(exc.exceptions) == 1:
            exc = exc.exceptions[0]
        return exc
    except BaseExceptionGroup as group:
        errors, others = group.split(Exception)
        if errors is None or others is None:
            raise
        log.error("background work failed while it stopped", exc_info=errors)
        raise others from None
    return None
