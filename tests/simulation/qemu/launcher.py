"""The fake launcher. It speaks the protocol of ``native/launcher/``, and follows its files.

It has the lease watchdog, the guards and the notices of takeovers, and feeds a watchdog device.
"""

from __future__ import annotations

import errno
import os
import signal
from collections import deque
from dataclasses import dataclass, field

import trio

from novacron.system.system_calls import memfd_create
from novacron.vm.qemu.launcher import PROGRAM
from tests.simulation.qemu.probes import AioProbe, CpuProbe
from tests.simulation.qemu.process import FakeQemu
from tests.simulation.qemu.program import Program
from tests.simulation.qemu.watchdog_device import FEED_INTERVAL_SECONDS, FENCE_MS

VERSION = 14
ARGV = (str(PROGRAM), "serve")
RECHECK_SECONDS = 0.5
"""While it holds a guarded child: for its requests to end, and for notices."""
RAM_BYTES = 4096
"""A guest has no memory but this page, whatever its size."""


class _RefusedError(Exception):
    """Has the protocol's code and text."""


@dataclass
class _Request:
    name: str
    fields: list[str]
    descriptors: list[int]
    is_read: bool = False
    response: tuple[bytes, list[int]] | None = None
    done: trio.Event = field(default_factory=trio.Event)

    def respond(self, *fields, descriptors=()):
        self.response = "\0".join(map(str, fields)).encode(), list(descriptors)
        self.close()

    def close(self):
        while self.descriptors:
            os.close(self.descriptors.pop())
        self.done.set()


@dataclass(eq=False)
class _Child:
    number: int
    id: str
    program: Program
    is_bound: bool
    deadline_ms: int
    client: _Request | None
    """The request to start it, which is answered at its exec."""
    generation: int | None = None
    """None unless it is guarded."""
    pools: tuple[str, ...] = ()
    is_frozen: bool = False
    is_ending: bool = False

    @property
    def has_ended(self):
        return not self.program.process.is_alive

    @property
    def is_held(self):
        return self.generation is not None and (self.is_frozen or self.is_ending)

    @property
    def may_write_again(self):
        return self.program.has_requests if self.has_ended else self.generation is not None

    def set_guard(self, options):
        self.generation = next(map(int, _values(options, "generation")), None)
        self.pools = tuple(_values(options, "pool"))

    def signal(self, number):
        if self.generation is not None and number == signal.SIGKILL:
            self.is_ending = True
            self.hold()
        elif not (self.is_held and number == signal.SIGCONT):
            self.program.signal(number)

    def hold(self):
        """Keep a guarded child stopped, and kill an ending one once no request is under way."""
        self.program.signal(signal.SIGSTOP)
        if self.is_ending and not self.program.has_requests:
            self.program.signal(signal.SIGKILL)

    def fields(self):
        program = self.program
        status = program.exit_status if self.has_ended else ""
        return self.number, self.id, program.pid, program.started, int(self.has_ended), status, 0


def _values(options, key):
    return [one.removeprefix(f"{key}=") for one in options if one.startswith(f"{key}=")]


class FakeLauncher:
    def __init__(self, processes):
        self._processes, self._host = processes, processes.host
        self._scheduler = self._host.world.scheduler
        self._device = processes.watchdog
        self._children = {}
        self._last_number = 0
        self._requests = deque()
        self._readers = set()
        """The pools whose notices are being read."""
        self._idle = trio.lowlevel.ParkingLot()
        self._timer = None
        self.process = self._host.new_process("launcher")
        self.process.on_exit(self._release)
        self.process.start_soon(self._serve)

    def crash(self):
        """Its bound children die with it. The next launcher does not know the others."""
        self.process.kill()
        self._record("has crashed")

    def hang(self):
        """Requests wait, and the watchdog freezes nothing."""
        self.process.freeze()
        self._record("hangs")

    def resume(self):
        self.process.thaw()
        self._record("responds again")

    def _record(self, text):
        name = self._host.name
        self._host.world.trace.record("launcher", f"{name}: the launcher {text}", host=name)

    async def ask(self, packet, descriptors):
        """Runs in the client. The request is served even if that gives up or dies."""
        name, *fields = packet.decode().split("\0")
        request = _Request(name, fields, [os.dup(one) for one in descriptors])
        self._requests.append(request)
        self._idle.unpark_all()
        await request.done.wait()
        if request.response is not None:
            return request.response
        if request.is_read:
            raise BrokenPipeError(errno.EPIPE, "the launcher exited during the request")
        raise ConnectionResetError(errno.ECONNRESET, "the launcher exited before the request")

    def _release(self):
        for request in self._requests:
            request.close()
        for child in list(self._children.values()):
            if child.client is not None:
                child.client.close()
            if child.is_bound and self._host.is_on:
                child.program.crash()

    async def _serve(self):
        while True:
            self._check_children()
            if not self._requests:
                await self._idle.park()
                continue
            request = self._requests.popleft()
            request.is_read = True
            try:
                getattr(self, f"_serve_{request.name}")(request, *request.fields)
            except _RefusedError as exc:
                request.respond("error", *exc.args)

    def _check_children(self):
        """Do what ``watchdog_check`` and ``guards_check`` do, and set the timer for the next time."""
        now_ms, waits = int(self._host.clock.boot() * 1000), []
        for child in list(self._children.values()):
            self._finish_start(child)
            if child.has_ended:
                continue
            if child.deadline_ms and not child.is_frozen:
                if child.deadline_ms <= now_ms:
                    child.is_frozen = True
                    child.program.signal(signal.SIGSTOP)
                else:
                    waits.append((child.deadline_ms - now_ms) / 1000)
            if child.is_held:
                child.hold()
                waits.append(RECHECK_SECONDS)
            for pool in child.pools if child.is_frozen and not child.is_ending else ():
                if pool not in self._readers:
                    self._readers.add(pool)
                    self.process.start_soon(self._read_notices, pool)
        if self._device is not None:
            self._device.feed_unless_overdue(now_ms)
            waits.append(FEED_INTERVAL_SECONDS)
        if self._timer is not None:
            self._timer.cancel()
        if waits:
            self._timer = self._scheduler.call_later(min(waits), self._idle.unpark_all)

    def _finish_start(self, child):
        if child.client is not None and (child.has_ended or not child.program.is_before_exec):
            child.client.respond("ok", *child.fields())
            child.client = None
        if child.has_ended and child.id.startswith("output-"):
            del self._children[child.id]

    async def _read_notices(self, pool):
        try:
            names = await trio.to_thread.run_sync(os.listdir, f"{pool}/takeovers")
        except OSError:
            names = []
        for id, _, generation in (name.partition(".") for name in sorted(names)):
            child = self._children.get(id)
            is_awaited = child is not None and child.is_frozen and pool in child.pools
            if is_awaited and generation.isdecimal() and int(generation) > child.generation:
                child.signal(signal.SIGKILL)
        await self._scheduler.sleep(RECHECK_SECONDS)
        self._readers.remove(pool)
        self._idle.unpark_all()

    def _child(self, id):
        if id not in self._children:
            raise _RefusedError("unknown", "process not found")
        return self._children[id]

    def _running_child(self, id):
        if (child := self._child(id)).has_ended:
            raise _RefusedError("unknown", "the process has exited")
        return child

    def _serve_hello(self, request):
        request.respond("ok", VERSION, self.process.pid, os.geteuid(), os.getegid())

    def _serve_root(self, request):
        request.respond("ok", descriptors=[os.open("/", os.O_PATH)])

    def _serve_start(self, request, id, *fields):
        options, argv = fields[: fields.index("--")], fields[fields.index("--") + 1 :]
        if (earlier := self._children.get(id)) and not earlier.has_ended:
            pid = earlier.program.pid
            raise _RefusedError("exists", f"the process is already running (pid {pid})")
        self._children.pop(id, None)
        kind = FakeQemu if "-uuid" in argv else {"aio": AioProbe, "-S": CpuProbe}[argv[1]]
        descriptors, request.descriptors = request.descriptors, []
        directory = _values(options, "directory")[0]
        program = kind(self._processes, argv, directory, descriptors)
        self._last_number += 1
        deadline_ms = next(map(int, _values(options, "deadline")), 0)
        child = _Child(self._last_number, id, program, "bound=1" in options, deadline_ms, request)
        child.set_guard(options)
        self._children[id] = child
        if "cover=1" in options:
            self._cover(child)
        program.on_exec = self._idle.unpark_all
        program.process.on_exit(self._idle.unpark_all)

    def _serve_list(self, request, after):
        found = (one for one in self._children.values() if one.number > int(after))
        request.respond("ok", *(field for one in found for field in one.fields()))

    def _serve_forget(self, request, id):
        if not (child := self._child(id)).has_ended:
            raise _RefusedError("exists", f"the process is still running (pid {child.program.pid})")
        del self._children[id]
        request.respond("ok")

    def _serve_kill(self, request, id, number, pid=None, started=None):
        child = self._children.get(id)
        if pid is None or (child is not None and child.program.pid == int(pid)):
            self._running_child(id).signal(int(number))
        elif self._processes.is_running(int(pid), int(started)):
            self._processes.programs[int(pid)].signal(int(number))
        else:
            raise _RefusedError("unknown", "process not found")
        request.respond("ok")

    def _serve_watch(self, request, deadline_ms, *ids):
        for child in self._covered():
            if child.id in ids:  # A dead one's writes are within the lease, too.
                child.deadline_ms = int(deadline_ms)
        named = (self._children[id] for id in ids if id in self._children)
        watched = [child for child in named if child.is_bound and not child.has_ended]
        for child in watched:
            child.deadline_ms = int(deadline_ms)
            if child.is_frozen and not 0 < child.deadline_ms <= self._host.clock.boot() * 1000:
                child.is_frozen = False
                child.signal(signal.SIGCONT)
        request.respond("ok", *(child.id for child in watched))

    def _serve_guard(self, request, id, *options):
        if not (child := self._running_child(id)).is_bound:
            raise _RefusedError("unknown", "the process is not bound")
        if not child.is_ending:  # A kill is never called off.
            child.set_guard(options)
        request.respond("ok")

    def _serve_guard_state(self, request, id):
        child = self._child(id)
        is_waiting = child.is_ending and not child.program.exit_status
        is_covered = child in self._covered() and not child.has_ended
        pid = 0 if child.has_ended else child.program.pid
        request.respond("ok", int(is_waiting), pid, FENCE_MS * is_covered)

    def _covered(self):
        return () if self._device is None else self._device.covered

    def _cover(self, child):
        is_eligible = child.generation is not None and not (child.has_ended or child.is_held)
        if self._device is not None and is_eligible and child not in self._device.covered:
            self._device.covered.append(child)

    def _serve_cover(self, request, id):
        self._cover(self._child(id))
        self._serve_guard_state(request, id)

    def _serve_device(self, request, action):
        assert (action, self._device is not None) == ("keep", True), "no device comes or goes"
        request.respond("ok", 1, FENCE_MS, 0, len(self._device.covered))

    def _serve_limit(self, request, *fields):
        request.respond("ok")

    def _serve_proc(self, request, id, *fields):
        self._running_child(id)
        request.respond("ok", descriptors=[os.open(os.devnull, os.O_RDWR)])

    def _serve_memory(self, request, id):
        self._running_child(id)
        os.ftruncate(memory := memfd_create("ram"), RAM_BYTES)
        request.respond("ok", descriptors=[memory])

    _serve_cpu_limit = _serve_limit
