"""Steps Trio's tasks in a seeded order on the test clock, and groups them into processes.

Cancellation runs ``finally`` and shielded code, which SIGKILL and SIGSTOP do not. So the scheduler
itself withholds the steps of a frozen process, and never steps a killed one again. It uses Trio's
internals and undoes nothing, so it runs only in a child process; see :mod:`.isolation`.
"""

from __future__ import annotations

import contextvars
import gc
import heapq
import itertools
import math
from collections import deque

import outcome
import trio
from trio._core import _run
from trio.lowlevel import Abort, RunVar
from trio.testing import MockClock

WAKE_UP_SECONDS = 1e-6
"""A real timer is always a little late. An exact one would let rounding errors spin a loop."""
MAX_STEPS_AT_ONE_TIME = 100_000
STEPS_PER_COLLECTION = 50_000
"""Python's own schedule depends on what the process did before, and finalisers have effects."""

_PROCESS = contextvars.ContextVar("process", default=None)


def current_process():
    """Return the process of the running task, or None for a task or a timer of the world."""
    return _PROCESS.get()


def current_host():
    process = _PROCESS.get()
    return None if process is None else process.host


class ProcessEndedError(Exception):
    """The process ended before a call into it returned."""


class StuckError(Exception):
    """The simulated time cannot advance."""


class Process:
    """Tasks that freeze and die together. A task belongs to the process of its nursery."""

    def __init__(self, scheduler, name, host=None):
        self.scheduler, self.name, self.host = scheduler, name, host
        self.pid = next(scheduler.pids)
        self.is_alive = self.can_run = True
        self.boot = None
        """The run of a node that this process is, if it is one."""
        self.on_change = lambda: None
        """Called when the process has frozen or thawed."""
        self.tasks = {}
        """The living tasks as keys, in the order of their creation."""
        self.run_vars = {}
        self._withheld = []
        self._freezes = set()
        self._exit_callbacks = {}
        self._ended = trio.Event()

    def __hash__(self):
        return self.pid

    def __repr__(self):
        return self.name

    @property
    def is_frozen(self):
        return bool(self._freezes)

    def start(self, async_fn, *args):
        """Run the main task. When it returns, the process exits without awaiting other tasks."""

        async def main():
            await async_fn(*args)
            self.kill()

        self.start_soon(main, name=async_fn)

    def start_soon(self, async_fn, *args, name=None):
        """Add a task to the process. An exception from the task ends the simulation."""
        context = contextvars.Context()
        context.run(_PROCESS.set, self)
        trio.lowlevel.spawn_system_task(
            self.scheduler.fail_on_error, async_fn, args, name=name or async_fn, context=context
        )

    async def call(self, async_fn, *args):
        """Await *async_fn* as a task of this process. Raises ProcessEndedError if that ends first."""
        results, done, scope = [], trio.Event(), trio.CancelScope()

        async def run():
            with scope:
                try:
                    results.append(outcome.Value(await async_fn(*args)))
                except Exception as exc:
                    results.append(outcome.Error(exc))
            done.set()

        self.on_exit(done.set)
        self.start_soon(run, name=async_fn)
        try:
            await done.wait()
        finally:
            scope.cancel()
            self.forget_on_exit(done.set)
        if not results:
            raise ProcessEndedError(f"{self.name} has ended")
        return results[0].unwrap()

    def read(self, function, *args):
        """Return what the plain *function* gives in this process, with its host's clocks."""
        context = contextvars.Context()
        context.run(_PROCESS.set, self)
        return context.run(function, *args)

    def on_exit(self, callback):
        """Call *callback* when the process ends, for what a kernel does then: close and unlock."""
        if self.is_alive:
            self._exit_callbacks[callback] = None
        else:
            callback()

    def forget_on_exit(self, callback):
        self._exit_callbacks.pop(callback, None)

    async def wait_ended(self):
        await self._ended.wait()

    def freeze(self, reason="SIGSTOP"):
        """Withhold all steps until each *reason* is lifted. The process's deadlines pass meanwhile."""
        self._freezes.add(reason)
        if self.can_run:
            self.can_run = False
            self.scheduler.withhold_steps_of(self)
            self.on_change()

    def thaw(self, reason="SIGSTOP"):
        self._freezes.discard(reason)
        if self.is_alive and not self.can_run and not self._freezes:
            self.can_run = True
            withheld, self._withheld = self._withheld, []
            self.scheduler.runnable.extend(withheld)
            self.on_change()

    def kill(self):
        """End the process without running any more of its code. Idempotent.

        A task that kills its own process runs on until its next ``await``.
        """
        if not self.is_alive:
            return
        self.is_alive = self.can_run = False
        self.scheduler.withhold_steps_of(self)
        for task in list(self.tasks):
            # Leave the queues of shared locks and events, which would wake a dead task.
            abort, task._abort_func = task._abort_func, None
            if abort is not None:
                abort(_raise_ended)
        if self.tasks:
            self.scheduler.killed.append(self)
        self._ended.set()
        callbacks, self._exit_callbacks = self._exit_callbacks, {}
        for callback in callbacks:
            callback()


def _raise_ended():
    raise ProcessEndedError


class Timer:
    __slots__ = ("args", "function")

    def __init__(self, function, args):
        self.function, self.args = function, args

    def cancel(self):
        self.function = self.args = None


class Strike:
    """An action that waits for a number of steps; see :meth:`Scheduler.strike`."""

    def __init__(self, scheduler, action, steps_left, where):
        self._scheduler, self._action, self._where = scheduler, action, where
        self.steps_left = steps_left
        self.has_struck = False
        self.task = None
        """The task after whose step it struck."""

    def cancel(self):
        self._scheduler.strikes = [one for one in self._scheduler.strikes if one is not self]
        if not self._scheduler.strikes:
            self._scheduler.watch_steps(False)

    def count(self, process, task):
        if self._where is None or self._where(process, task):
            self.steps_left -= 1
            if self.steps_left <= 0:
                self.cancel()
                self.has_struck, self.task = True, task
                self._action()


class _RunQueue(deque):
    def append(self, task):
        process = task.context.get(_PROCESS)
        if process is None or process.can_run:
            deque.append(self, task)
        else:
            process._withheld.append(task)


class _StepCounter(trio.abc.Instrument):
    """An instrument of its own, so that steps cost nothing while no strike waits."""

    def __init__(self, scheduler):
        self._scheduler = scheduler

    def after_task_step(self, task):
        self._scheduler.count_step(task)


class Scheduler(trio.abc.Instrument):
    """*fail* is called with an exception that nobody else can get, and does not return."""

    def __init__(self, random, fail):
        self.fail = fail
        self.clock = MockClock()
        self.now = 0.0
        self.steps = 0
        self.pids = itertools.count(1000)
        self.runnable = _RunQueue()
        self.strikes = []
        self.killed = []
        """Kept to the end, because Python runs the ``finally`` of a coroutine that it frees."""
        self._random = random
        self._batch = []
        self._timers = []
        self._timer_numbers = itertools.count()
        self._steps_at_last_jump = self._steps_at_last_collection = 0
        self._step_counter = _StepCounter(self)

    def run(self, async_fn, *args):
        """Like ``trio.run``. Killed tasks never end, so *async_fn* must exit the real process."""
        _run._ALLOW_DETERMINISTIC_SCHEDULING = True
        _run._r = self
        self._poll = _run.TheIOManager.get_events
        _run.TheIOManager.get_events = lambda _, timeout: self._advance(timeout)
        # At its rate of 0 the clock would still read the real one, for each cancel scope.
        MockClock.current_time = lambda clock: clock._virtual_base
        _give_each_process_its_run_vars()
        gc.disable()
        gc.freeze()
        trio.run(self.fail_on_error, async_fn, args, clock=self.clock, instruments=[self])

    async def fail_on_error(self, async_fn, args):
        try:
            await async_fn(*args)
        except BaseException as exc:
            self.fail(exc)

    def call(self, function, args):
        try:
            function(*args)
        except Exception as exc:
            self.fail(exc)

    def call_later(self, seconds, function, *args):
        """Call *function* outside all tasks and processes; return a :class:`Timer`."""
        timer = Timer(function, args)
        heapq.heappush(self._timers, (self.now + seconds, next(self._timer_numbers), timer))
        return timer

    async def sleep(self, seconds):
        """Like ``trio.sleep``, without the cost of a cancel scope."""
        task = trio.lowlevel.current_task()
        timer = self.call_later(seconds, trio.lowlevel.reschedule, task)

        def abort(_):
            timer.cancel()
            return Abort.SUCCEEDED

        await trio.lowlevel.wait_task_rescheduled(abort)

    def strike(self, action, after_steps=1, where=None):
        """Call *action* between two steps, once *where(process, task)* has held for *after_steps*."""
        strike = Strike(self, action, after_steps, where)
        self.strikes = [*self.strikes, strike]
        self.watch_steps(True)
        return strike

    def count_step(self, task):
        for strike in self.strikes:
            if strike in self.strikes:  # An earlier one may have cancelled it.
                self.call(strike.count, (task.context.get(_PROCESS), task))

    def watch_steps(self, wanted):
        instruments = self._runner.instruments
        if wanted:
            instruments.add_instrument(self._step_counter)
        elif self._step_counter in instruments["_all"]:
            instruments.remove_instrument(self._step_counter)

    def withhold_steps_of(self, process):
        for queue in (self._batch, self.runnable):
            for task in [one for one in queue if one in process.tasks]:
                queue.remove(task)
                process._withheld.append(task)

    def before_run(self):
        self._runner = _run.GLOBAL_RUN_CONTEXT.runner
        self._runner.runq = self.runnable

    def task_spawned(self, task):
        nursery = task.parent_nursery
        if nursery is None:
            return
        if nursery is self._runner.system_nursery:
            process = task.context.get(_PROCESS) or _PROCESS.get()
        else:
            process = nursery.parent_task.context.get(_PROCESS)
        if task.context.get(_PROCESS) is not process:
            task.context.run(_PROCESS.set, process)
        if process is not None:
            process.tasks[task] = None

    def task_exited(self, task):
        if (process := task.context.get(_PROCESS)) is not None:
            process.tasks.pop(task, None)

    def shuffle(self, batch):
        """Trio passes the list from which it then takes the tasks of one turn."""
        self._batch = batch
        self.steps += len(batch)
        if len(batch) > 1:
            self._random.shuffle(batch)

    def _advance(self, timeout):
        """Stand in for the wait for I/O: run the timers up to the next step of a task."""
        if self.steps - self._steps_at_last_collection > STEPS_PER_COLLECTION:
            self._steps_at_last_collection = self.steps
            gc.collect()
            gc.freeze()
        if self._runner.entry_queue.size():
            self._run_finalisers()
        if self.steps - self._steps_at_last_jump > MAX_STEPS_AT_ONE_TIME:
            names = sorted({task.name for task in self.runnable})
            self.fail(StuckError(f"tasks run in a loop without waiting: {', '.join(names)}"))
        timers = self._timers
        sockets = self._runner.io_manager
        while not self.runnable:
            # The disks' Unix sockets, beside Trio's own. The kernel delivers to them at once.
            if len(sockets._registered) > 1 and (events := self._poll(sockets, 0)):
                return events
            deadline = self._runner.deadlines.next_deadline()
            if not timers or deadline < timers[0][0]:
                if deadline == math.inf:
                    self.fail(StuckError("every task waits, and none has a deadline"))
                self._jump_to(deadline + WAKE_UP_SECONDS if deadline > self.now else self.now)
                break
            due, _, timer = heapq.heappop(timers)
            if timer.function is not None:
                self._jump_to(due)
                self.call(timer.function, timer.args)
        return []

    def _jump_to(self, time):
        if time > self.now:
            self.clock.jump(time - self.now)
            self.now = self.clock.current_time()
            self._steps_at_last_jump = self.steps

    def _run_finalisers(self):
        """Run what ``run_sync_soon`` has queued; its wake-up socket is never polled."""
        queue = self._runner.entry_queue
        jobs = [*queue.queue, *queue.idempotent_queue]
        queue.queue.clear()
        queue.idempotent_queue.clear()
        for function, args in jobs:
            self.call(function, args)


def _give_each_process_its_run_vars():
    """Each real process has a Trio run of its own, with its own thread limiter and stall clock."""
    get, set_ = RunVar.get, RunVar.set

    def get_of_process(variable, *default):
        if (process := _PROCESS.get()) is None:
            return get(variable, *default)
        return process.run_vars[variable] if variable in process.run_vars else _default(default)

    def set_of_process(variable, value):
        if (process := _PROCESS.get()) is None:
            return set_(variable, value)
        process.run_vars[variable] = value
        return None

    RunVar.get, RunVar.set = get_of_process, set_of_process


def _default(given):
    if not given:
        raise LookupError
    return given[0]
