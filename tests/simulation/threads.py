"""Runs the functions of worker threads inline, each after a seeded delay."""

from __future__ import annotations

import contextvars
import sqlite3
import threading
from functools import partial

import outcome
import trio
from trio.lowlevel import Abort

from tests.simulation.scheduler import current_host, current_process

SLOW_SHARE = 0.02
SLOW_SECONDS = 0.05
USUAL_SECONDS = 0.001


class Blocked(BaseException):
    """Raised by a simulated system call that hangs, as on a dead mount, before it has any effect.

    The thread awaits :meth:`over` and then runs its function again.
    """

    async def over(self):
        """Wait until the call would no longer hang."""


class _Call:
    """One function in a thread. The thread freezes and dies with its process."""

    def __init__(self, threads, function, args, limiter, abandon_on_cancel):
        self._threads, self.function, self.args = threads, function, args
        self._limiter, self._abandon_on_cancel = limiter, abandon_on_cancel
        self._task = trio.lowlevel.current_task()
        self._context = contextvars.copy_context()
        self._process = current_process()
        self.raise_cancel = None
        self.has_waited = False

    @property
    def task(self):
        """The task that waits for the call; None once it has abandoned the thread."""
        return self._task

    def holds_task_in(self, process):
        """Return whether a task of *process* cannot end before this call has."""
        return self._process is process and not self._abandon_on_cancel

    def abort(self, raise_cancel):
        self.raise_cancel = raise_cancel
        if not self._abandon_on_cancel:
            return Abort.FAILED
        self._task = None
        return Abort.SUCCEEDED

    def attempt(self):
        process = self._process
        if process is not None and not process.can_run:
            if process.is_alive:
                self._attempt_after(trio.lowlevel.checkpoint)
            return
        self._threads.running = self
        self._threads.blocked.pop(self, None)
        try:
            result = outcome.Value(self._context.run(self._pass_gates_and_call))
        except Blocked as blocked:
            self._threads.blocked[self] = blocked
            self._attempt_after(blocked.over)
            return
        except BaseException as exc:
            result = outcome.Error(exc)
        finally:
            self._threads.running = None
        self._limiter.release_on_behalf_of(self)
        if self._task is not None:
            trio.lowlevel.reschedule(self._task, result)
            # The function's effect is a step too: a fault may strike before its caller learns of it.
            self._threads.scheduler.count_step(self._task)

    def _pass_gates_and_call(self):
        host = current_host()
        for gate in () if host is None else host.thread_gates:
            if (event := gate(self.function, self.args)) is not None and not event.is_set():
                raise _Held(event.wait)
        return self.function(*self.args)

    def _attempt_after(self, wait):
        async def wait_and_attempt():
            await wait()
            self._threads.scheduler.call_later(self._threads.delay(), self.attempt)

        if self._process is None:
            trio.lowlevel.spawn_system_task(wait_and_attempt)
        else:
            self._process.start_soon(wait_and_attempt, name="hung thread")


class _Held(Blocked):
    def __init__(self, wait):
        self.over = wait


class Threads:
    def __init__(self, scheduler, random):
        self.scheduler, self._random = scheduler, random
        self.running = None
        """The call whose function is running now."""
        self.blocked = {}
        """By call, what it waits for."""

    def install(self):
        trio.to_thread.run_sync = trio._path.run_sync = self.run_sync
        trio.from_thread.run_sync = lambda function, *args, trio_token=None: function(*args)
        trio.from_thread.check_cancelled = self._check_cancelled
        threading.Event.wait = lambda event, timeout: self._wait(event, timeout)
        _close_databases_at_exit()

    def delay(self):
        draw = self._random.random()
        return draw / SLOW_SHARE * SLOW_SECONDS if draw < SLOW_SHARE else draw * USUAL_SECONDS

    async def run_sync(
        self, function, *args, thread_name=None, abandon_on_cancel=False, limiter=None
    ):
        await trio.lowlevel.checkpoint_if_cancelled()
        limiter = limiter or trio.to_thread.current_default_thread_limiter()
        call = _Call(self, function, args, limiter, abandon_on_cancel)
        try:
            limiter.acquire_on_behalf_of_nowait(call)
        except trio.WouldBlock:
            await limiter.acquire_on_behalf_of(call)
        self.scheduler.call_later(self.delay(), call.attempt)
        return await trio.lowlevel.wait_task_rescheduled(call.abort)

    def _wait(self, event, seconds):
        """Serve a thread that is a loop around ``Event.wait``, by running it anew after each wait."""
        call = self.running
        if event.is_set() or call.has_waited:
            call.has_waited = False
            return event.is_set()
        call.has_waited = True
        raise _Held(partial(self.scheduler.sleep, seconds))

    def _check_cancelled(self):
        if self.running.raise_cancel is not None:
            self.running.raise_cancel()


def _close_databases_at_exit():
    """No thread is halfway through a transaction when its process dies, so closing loses nothing."""
    connect = sqlite3.connect

    def connect_for_process(*args, **keywords):
        connection = connect(*args, **keywords)
        if (process := current_process()) is not None:
            process.on_exit(connection.close)
        return connection

    sqlite3.connect = connect_for_process
