"""A simulated host, with its processes and clocks, and what can happen to it."""

from __future__ import annotations

import uuid

from novacron.network.members import Member
from tests.simulation.boots import Boot
from tests.simulation.clocks import MAX_SKEW_SECONDS, HostClock
from tests.simulation.machines import Machine
from tests.simulation.scheduler import Process, current_process

_HOST_FROZEN = "the host is frozen"


def current_boot():
    """Return the run of a node to which the running task belongs, or None."""
    process = current_process()
    return None if process is None else process.boot


class Host:
    def __init__(self, world, number):
        self.world, self.number, self.name = world, number, f"n{number}"
        random = world.random("hosts")
        self.id = str(uuid.UUID(int=random.getrandbits(128), version=4))
        self.root = world.root / self.name
        self.root.mkdir(mode=0o700)
        self.clock = HostClock(world.scheduler, random.uniform(-1, 1) * MAX_SKEW_SECONDS)
        self.machine = Machine(self)
        self.member = Member(self.id, self.name, f"192.0.2.{number}:7400", 0)
        """What the node last told the others about itself."""
        self.is_on = self.is_frozen = self.can_run = False
        self.boot_id = ""
        """The kernel's; empty while the host is off."""
        self.boot = None
        """The run of the node, as long as its process exists."""
        self.processes = []
        self.thread_gates = []
        """Each gets a thread's function and arguments, and may return an event for it to await."""
        self.on_power_on, self.on_power_off, self.on_freeze, self.on_thaw = [], [], [], []
        """Callbacks without arguments."""

    def __hash__(self):
        return self.number

    def __repr__(self):
        return self.name

    def new_process(self, name):
        """Return a process without tasks, which freezes with the host and dies with its power."""
        assert self.is_on, f"{self.name} is off"
        process = Process(self.world.scheduler, f"{self.name} {name}", self)
        self.processes.append(process)
        process.on_exit(lambda: self.processes.remove(process))
        if self.is_frozen:
            process.freeze(_HOST_FROZEN)
        return process

    def spawn(self, name, async_fn, *args):
        """Start a process that exits when *async_fn* returns."""
        process = self.new_process(name)
        process.start(async_fn, *args)
        return process

    def start_node_soon(self):
        """Start the node, unless it runs, and return its :class:`Boot`."""
        if self.boot is None:
            self.member = self.member._replace(since=int(self.clock.wall()))
            self.boot = Boot(self)
            self.boot.process.on_change = self.world.links.notify
            self.boot.process.on_exit(self._forget_boot)
            self._record("the node starts")
        return self.boot

    async def start_node(self):
        """Start the node and wait until it is ready. Raises ProcessEndedError if it dies first."""
        boot = self.start_node_soon()
        await boot.wait_ready()
        return boot

    def _forget_boot(self):
        self.boot = None
        self.world.links.notify()

    async def stop_node(self):
        """Stop the node as SIGTERM does, and wait for its exit. Its VMs keep running."""
        if (boot := self.boot) is not None:
            self._record("the node is asked to stop")
            boot.request_stop()
            await boot.process.wait_ended()

    def kill_node(self):
        if self.boot is not None:
            self.boot.process.kill()
            self._record("the node is killed")

    def freeze_node(self):
        if self.boot is not None:
            self.boot.process.freeze()
            self._record("the node is frozen")

    def thaw_node(self):
        if self.boot is not None and self.boot.process.is_frozen:
            self.boot.process.thaw()
            self._record("the node is thawed")

    def freeze(self):
        """Stop the kernel and all processes. The host's clocks go on."""
        if self.can_run:
            self.is_frozen, self.can_run = True, False
            for process in self.processes:
                process.freeze(_HOST_FROZEN)
            self._announce(self.on_freeze, "the host is frozen")

    def thaw(self):
        if self.is_frozen:
            self.is_frozen, self.can_run = False, True
            for process in self.processes:
                process.thaw(_HOST_FROZEN)
            self._announce(self.on_thaw, "the host is thawed")

    def power_off(self):
        """Cut the power. The host's files stay as they are, even if they were never synced."""
        if self.is_on:
            self.is_on = self.is_frozen = self.can_run = False
            self.boot_id = ""
            # First, or a file server would hear of the processes' ends and free their locks.
            for callback in self.on_power_off:
                callback()
            for process in list(self.processes):
                process.kill()
            self._announce((), "the host loses power")

    def power_on(self):
        """Boot the kernel, without starting the node."""
        if not self.is_on:
            self.is_on = self.can_run = True
            self.boot_id = str(uuid.uuid4())
            self.clock.restart()
            self._announce(self.on_power_on, "the host is powered on")

    def _announce(self, callbacks, text):
        for callback in callbacks:
            callback()
        self.world.links.notify()
        self._record(text)

    def _record(self, text):
        self.world.trace.record("host", f"{self.name}: {text}", host=self.name)
